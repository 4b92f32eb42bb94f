//! Measures outages: from the last evidence that an address was served to the next. See
//! `docs/guides/status.md`.
//!
//! Evidence is dated by this host's `BootTime`, and records by the cluster's time.

mod route_meter;

use crate::evidence::routes::{self, RouteState};
use crate::evidence::service::{self, Failure, Service};
use crate::evidence::view::View;
use crate::feedback::alarms;
use crate::moves::provider_calls;
use crate::report::report_interval;
use route_meter::{OUTAGE_MIN, RouteMeter, start_before_detection};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{
    BootTime, Command, FloatingIpName, NodeId, Outage, RouteId, Step, Token, WallTime,
};

/// Shortest time of service that separates two outages.
const SERVICE_MIN: Duration = Duration::from_secs(1);
/// Longest time until the probes confirm an owner that has begun to serve.
const PROBE_DELAY_MAX: Duration = Duration::from_millis(2_500);
/// Shortest interval between two judgements of an address that is served.
const INTERVAL_MIN: Duration = Duration::from_millis(250);

/// The leader's measurements in one term.
#[derive(Debug, Clone, Default)]
pub(crate) struct OutageMeter {
    addresses: BTreeMap<FloatingIpName, AddressMeter>,
    /// Time at which all addresses are judged again.
    next_round: BootTime,
    /// The number of corrections of the cluster's time that the measurements assume.
    clock_corrections: u64,
    /// Outages that the state lacks, and how many of them the pending proposal has.
    unrecorded: Vec<Outage>,
    proposed: usize,
}

#[derive(Debug, Clone, Default)]
struct AddressMeter {
    /// Whether the address has not been served since its first placement.
    awaits_first_service: bool,
    /// The last evidence of service. `None` until this meter has seen any, as after an election.
    served_at: Option<BootTime>,
    /// Whether the last judgement found the address served.
    was_served: bool,
    /// `None` while no owner holds the address and gets its packets.
    arrival: Option<Arrival>,
    running: Option<RunningOutage>,
    routes: RouteMeter,
}

/// The first judgement at which the owner with this token held the address and got its packets.
#[derive(Debug, Clone, Copy)]
struct Arrival {
    token: Token,
    at: BootTime,
}

#[derive(Debug, Clone)]
struct RunningOutage {
    outage: Outage,
    /// Whether it counts at any length.
    has_failover: bool,
    /// Whether the address was served until a move took it from its owner.
    is_gap_of_move: bool,
    /// Whether its start is proposed or recorded.
    is_recorded: bool,
}

/// The best estimate of an outage's start.
#[derive(Debug, Clone, Copy)]
enum OutageStart {
    At(WallTime),
    /// The true start may be earlier, so the outage's length is a lower bound.
    NoLaterThan(WallTime),
}

impl OutageMeter {
    /// Judges the addresses, and queues the starts and ends of their outages for [`Self::command`].
    /// A steadily served address is judged only once in each round. Returns the time of the next
    /// round.
    pub(crate) fn measure(&mut self, view: &View<'_>, me: NodeId) -> BootTime {
        let is_due = view.now >= self.next_round;
        if is_due {
            self.next_round = view.now + report_interval(view.timing).max(INTERVAL_MIN);
            self.addresses.retain(|ip, _| view.ip(ip).is_some());
        }

        // Times from before a correction of the cluster's clock would give wrong lengths.
        if self.clock_corrections != view.state.clock_corrections {
            self.clock_corrections = view.state.clock_corrections;
            self.addresses.clear();
        }

        // This leader's state may be outdated: it has not applied the entries of earlier terms yet,
        // or the majority may have another leader. It then measures nothing, and no longer assumes
        // uninterrupted service.
        if !view.leader_term.caught_up || !alarms::hears_majority(view, me) {
            self.addresses
                .values_mut()
                .for_each(|meter| meter.was_served = false);
            return self.next_round;
        }

        for ip in view.spec.service_ips() {
            if !self.addresses.contains_key(&ip.name) {
                self.addresses
                    .insert(ip.name.clone(), AddressMeter::new(view, ip));
            }

            let Some(meter) = self.addresses.get_mut(&ip.name) else {
                continue;
            };

            // Around an outage, every evaluation measures, so that the start and the end are exact.
            let is_steady =
                meter.was_served && view.operation(&ip.name).is_none() && !is_released(view, ip);
            if is_steady && !is_due {
                continue;
            }

            self.unrecorded.extend(meter.measure(view, ip));
            let of_routes = meter.routes.measure(view, ip, meter.was_served);
            self.unrecorded.extend(of_routes);
        }

        self.next_round
    }

    /// Returns the command that records the measured outages, if there are any.
    pub(crate) fn command(&mut self) -> Option<Command> {
        self.proposed = self.unrecorded.len();
        (self.proposed > 0).then(|| Command::RecordOutages {
            outages: self.unrecorded.clone(),
        })
    }

    /// Notes that the last command was applied.
    pub(crate) fn recorded(&mut self) {
        self.unrecorded.drain(..std::mem::take(&mut self.proposed));
    }

    /// Returns the outages that run, as evidence for other decisions.
    pub(crate) fn running(&self) -> RunningOutages {
        let mut found = RunningOutages::default();
        for (ip, meter) in &self.addresses {
            if let Some(running) = &meter.running {
                found.addresses.insert(ip.clone(), running.clone());
            }
            for (route, began) in meter.routes.starts() {
                let earliest = found.routes.entry(route.clone()).or_insert(began);
                *earliest = began.min(*earliest);
            }
        }
        found
    }
}

/// The outages that ran at the last measurement.
#[derive(Debug, Clone, Default)]
pub(crate) struct RunningOutages {
    addresses: BTreeMap<FloatingIpName, RunningOutage>,
    routes: BTreeMap<RouteId, WallTime>,
}

impl RunningOutages {
    /// Returns the start of a route's running outage, if this leader or an earlier one has seen it.
    pub(crate) fn route_down_since(&self, route: &RouteId) -> Option<WallTime> {
        self.routes.get(route).copied()
    }

    /// Returns the start of the running outage of an address, unless it may be the short gap of a
    /// move from a working owner.
    pub(crate) fn down_since(&self, ip: &FloatingIpName, now: WallTime) -> Option<WallTime> {
        let running = self.addresses.get(ip)?;
        let is_brief_gap = running.is_gap_of_move && running.outage.length(now) < OUTAGE_MIN;
        (running.counts(now) && !is_brief_gap).then_some(running.outage.began)
    }
}

impl RunningOutage {
    /// Returns the unrecorded outage of a move that an earlier leader has begun.
    fn of_inherited_move(view: &View<'_>, ip: &FloatingIpSpec) -> Option<Self> {
        let operation = view.operation(&ip.name)?;

        // A first placement interrupts no service, and a routed address is served during its move.
        if operation.from.is_none() || ip.reach().is_routed() {
            return None;
        }

        // A move that has not reached its fence has not stopped the owner yet. Otherwise the outage
        // began before the fence, by the time that the leader took to detect the failure.
        let fence = operation.step(Step::Fence)?;
        let began = fence.started.minus(operation.detection);
        let last = view.state.outages.last(&ip.name);

        // A recorded outage that ended after this start covers the move already.
        let is_recorded = last.is_some_and(|last| last.ended > Some(began));
        let has_arrived = operation
            .step(Step::Observe)
            .is_some_and(|step| step.finished.is_some());

        // The gap of a planned move is over once the target holds the address. A failover counts at
        // any length, and so still needs its record.
        if is_recorded || (has_arrived && operation.is_planned()) {
            return None;
        }

        Some(Self {
            outage: Outage {
                ip: ip.name.clone(),
                route: None,
                began,
                ended: None,
                is_lower_bound: false,
                cause: cause(view, ip, &Failure::Vacant(None)),
            },
            has_failover: !operation.is_planned(),
            is_gap_of_move: false,
            is_recorded: false,
        })
    }

    /// Whether the outage belongs in the record, if it lasts until this time.
    fn counts(&self, until: WallTime) -> bool {
        self.has_failover || self.is_recorded || until.since(self.outage.began) >= OUTAGE_MIN
    }
}

impl AddressMeter {
    /// Continues the outage that an earlier leader has recorded, or whose failover it has begun.
    fn new(view: &View<'_>, ip: &FloatingIpSpec) -> Self {
        let operation = view.operation(&ip.name);
        let awaits_first_service =
            operation.map_or(view.owner(&ip.name).is_none(), |it| it.from.is_none());
        let last = view.state.outages.last(&ip.name);
        let recorded = last.filter(|last| last.ended.is_none());
        let recorded = recorded.map(|it| RunningOutage {
            outage: it.clone(),
            has_failover: false,
            is_gap_of_move: false,
            is_recorded: true,
        });

        let running = recorded.or_else(|| RunningOutage::of_inherited_move(view, ip));
        Self {
            awaits_first_service: awaits_first_service && running.is_none(),
            running,
            routes: RouteMeter::new(view, ip),
            ..Self::default()
        }
    }

    /// Begins, continues or ends the running outage. Returns the outage if its start or its end is
    /// to be recorded now.
    fn measure(&mut self, view: &View<'_>, ip: &FloatingIpSpec) -> Option<Outage> {
        self.note_arrival(view, ip);

        // The address may respond before any upstream has run, but no client has lost a service.
        self.awaits_first_service |= self.running.is_none() && view.state.has_never_served();

        let service = service::of(view, ip);
        if self.running.is_none() && !self.awaits_first_service {
            let outage = self.evident_outage(view, ip, &service);
            let is_gap_of_move = self.was_served && view.operation(&ip.name).is_some();
            self.running = outage.map(|outage| RunningOutage {
                outage,
                has_failover: false,
                is_gap_of_move,
                is_recorded: false,
            });
        }
        self.backdate_outage(view, ip, &service);

        self.was_served = matches!(service, Service::Served(_));
        if let Service::Served(at) = service {
            self.served_at = Some(at);
            self.awaits_first_service = false;
            return self.end_outage(view);
        }

        self.continue_outage(view, ip)
    }

    /// Notes since when the owner has held the address and got its packets. That time dates the end
    /// of an outage.
    fn note_arrival(&mut self, view: &View<'_>, ip: &FloatingIpSpec) {
        let owner = view.owner(&ip.name).filter(|owner| {
            service::holds(view, ip, owner)
                && provider_calls::receiver(view, ip) == Some(owner.node)
        });
        self.arrival = owner.map(|owner| match self.arrival {
            Some(arrival) if arrival.token == owner.token => arrival,
            _ => Arrival {
                token: owner.token,
                at: view.now,
            },
        });
    }

    /// Moves the start of the running outage back, if later reports show an earlier one. After a
    /// power cut, a new leader can begin the failover before it learns of the time without a
    /// quorum.
    fn backdate_outage(&mut self, view: &View<'_>, ip: &FloatingIpSpec, service: &Service) {
        let Some(running) = &self.running else {
            return;
        };
        let has_seen_service = self.served_at.is_some();
        if has_seen_service || running.is_recorded {
            return;
        }

        let Some(evident) = self.evident_outage(view, ip, service) else {
            return;
        };
        let began_certainly_earlier =
            evident.is_lower_bound && evident.began < running.outage.began;
        if began_certainly_earlier && let Some(running) = &mut self.running {
            running.outage = evident;
        }
    }

    /// Notes a failover during the running outage. Returns the outage once, when it has lasted as
    /// long as the condition of an alarm must, so that its start is recorded.
    ///
    /// A shorter outage is recorded only at its end, if it counts. An entry for its start would
    /// delay the entries of the move.
    fn continue_outage(&mut self, view: &View<'_>, ip: &FloatingIpSpec) -> Option<Outage> {
        let running = self.running.as_mut()?;
        let operation = view.operation(&ip.name);
        running.has_failover |= operation.is_some_and(|it| !it.is_planned());

        if running.is_recorded || running.outage.length(view.wall()) < alarms::delay(view) {
            return None;
        }
        running.is_recorded = true;
        Some(running.outage.clone())
    }

    /// Returns the outage that the evidence shows: a past time without a quorum, or else a present
    /// failure. The outage never overlaps the last recorded one. The result has no end yet, even
    /// for a past time.
    fn evident_outage(
        &self,
        view: &View<'_>,
        ip: &FloatingIpSpec,
        service: &Service,
    ) -> Option<Outage> {
        let last_end = view
            .state
            .outages
            .last(&ip.name)
            .and_then(|last| last.ended)
            .unwrap_or_default();
        let outage = |start: OutageStart, cause| {
            let (OutageStart::At(began) | OutageStart::NoLaterThan(began)) = start;
            Outage {
                ip: ip.name.clone(),
                route: None,
                began: began.max(last_end),
                ended: None,
                is_lower_bound: matches!(start, OutageStart::NoLaterThan(_)),
                cause,
            }
        };

        // No leader measures while there is no quorum, so the voters report that time afterwards.
        // It is no news if the last judgement found service, or if it precedes the end of the last
        // recorded outage.
        let without_quorum_since = if self.was_served {
            None
        } else {
            self.unserved_without_quorum(view, ip)
                .filter(|began| *began > last_end)
        };

        // The owner of a routed address may have served without a quorum, and only it can tell.
        let has_owner_reported = view
            .owner(&ip.name)
            .is_some_and(|owner| view.leader_term.reports.latest(owner.node).is_some());
        let may_have_served = ip.reach().is_routed() && !has_owner_reported;
        if !may_have_served && let Some(began) = without_quorum_since {
            let start = OutageStart::NoLaterThan(began);
            return Some(outage(start, "there was no quorum".to_owned()));
        }

        let Service::Down(failure) = service else {
            return None;
        };
        let start = if without_quorum_since.is_some() {
            // The owner may have failed at any time since, so only the present failure is certain.
            OutageStart::NoLaterThan(view.wall_at(view.now))
        } else {
            self.start_of_failure(view, ip)
        };
        Some(outage(start, cause(view, ip, failure)))
    }

    /// Estimates when an address that is down now was last served.
    fn start_of_failure(&self, view: &View<'_>, ip: &FloatingIpSpec) -> OutageStart {
        let now = view.wall_at(view.now);
        let has_served_until_release =
            self.was_served && is_released(view, ip) && !ip.reach().is_routed();
        if has_served_until_release {
            return OutageStart::At(now);
        }
        if let Some(served_at) = self.served_at {
            let noticed = view.wall_at(served_at);
            let first_failed_probe =
                probe_detection(view, ip).map(|time| start_before_detection(view, ip, time));
            return OutageStart::At(first_failed_probe.map_or(noticed, |at| at.min(noticed)));
        }

        // The owner fell silent together with the former leader, whose silence caused the election.
        if was_lost_with_leader(view, ip) {
            let lost_at = view.leader_term.elected_at - view.timing.election_max;
            return OutageStart::At(view.wall_at(lost_at));
        }

        OutageStart::NoLaterThan(now)
    }

    /// Returns the latest time at which a lost quorum has stopped the service. Returns `None`
    /// unless the voters report such a loss since the last evidence of service.
    fn unserved_without_quorum(&self, view: &View<'_>, ip: &FloatingIpSpec) -> Option<WallTime> {
        let gap = common_quorum_gap(view)?;
        let timing = view.timing;

        // A node learns of a quorum only with the response to a report, so the quorum may have
        // lasted this much longer.
        let uncertainty = report_interval(timing) + timing.heartbeat;

        // An owner serves until its lease ends. A routed address needs no lease, and is served at
        // least until its node counts the quorum as lost.
        let quorum_timeout = 2 * timing.lease + timing.election_max;
        let serves_for = if ip.reach().is_routed() {
            quorum_timeout
        } else {
            timing.lease
        };
        let began = gap.start.plus(uncertainty + serves_for).min(gap.end);

        // A gap from before the last evidence of service, or from long before this term, is over.
        let is_news = match self.served_at {
            Some(at) => view.wall_at(at) <= began,
            None => gap.end.plus(timing.lease) >= view.wall_at(view.leader_term.elected_at),
        };
        is_news.then_some(began)
    }

    /// Ends the running outage, and returns it if it counts. Probes confirm a new owner late, so
    /// the outage ends when that owner took the address.
    fn end_outage(&mut self, view: &View<'_>) -> Option<Outage> {
        let running = self.running.take()?;
        let arrived = self
            .arrival
            .map(|arrival| arrival.at)
            .filter(|at| view.now.since(*at) <= PROBE_DELAY_MAX);
        let arrived = arrived
            .map(|at| view.wall_at(at))
            .filter(|at| *at >= running.outage.began);
        let ended = arrived.unwrap_or_else(|| view.wall());

        let mut outage = Outage {
            ended: Some(ended),
            ..running.outage.clone()
        };
        if running.is_recorded {
            return Some(outage);
        }

        // The clients' evidence can arrive a moment after that of the probes, and refute it.
        let mut troubled = routes::at_owner(view, &outage.ip)
            .into_iter()
            .flat_map(|it| &it.troubled);
        let is_refuted = !running.has_failover
            && troubled.any(|(_, state)| *state == RouteState::ServedDespiteProbes);
        if is_refuted || !running.counts(ended) {
            return None;
        }

        // The state extends the last record by an outage that overlaps it.
        if let Some(last) = view.state.outages.last(&outage.ip)
            && last
                .ended
                .is_some_and(|end| outage.began.since(end) < SERVICE_MIN)
        {
            outage.began = last.began;
        }
        Some(outage)
    }
}

/// Returns the time that the owner's probes took to find all routes down, if they are.
fn probe_detection(view: &View<'_>, ip: &FloatingIpSpec) -> Option<Duration> {
    let routes = routes::at_owner(view, &ip.name).filter(|routes| routes.are_all_down)?;
    let times = routes.troubled.iter().filter_map(|(_, state)| match state {
        RouteState::Down { detection, .. } => Some(*detection),
        _ => None,
    });
    times.min()
}

/// Returns the time in which none of the reporting voters knew of a quorum, if there was one.
fn common_quorum_gap(view: &View<'_>) -> Option<Range<WallTime>> {
    let mut from = WallTime(0);
    let mut until = view.wall();
    let reports = view
        .voters()
        .filter_map(|node| view.leader_term.reports.latest(node.id));

    // The last report of a lost node is from before the gap.
    for (at, report) in reports.filter(|(at, _)| view.now.since(*at) <= view.timing.lease) {
        // A voter without a gap knew of a quorum throughout. A gap's bounds are ages at the time of
        // the report.
        let gap = report.quorum_gap?;
        from = from.max(view.wall_at(at).minus(gap.began));
        until = until.min(view.wall_at(at).minus(gap.ended));
    }

    let is_reported = from > WallTime(0);
    (is_reported && from <= until).then_some(from..until)
}

/// Whether the owner has never reported to this leader, and no move has begun.
fn was_lost_with_leader(view: &View<'_>, ip: &FloatingIpSpec) -> bool {
    let is_silent = view
        .owner(&ip.name)
        .is_some_and(|owner| view.leader_term.reports.latest(owner.node).is_none());
    is_silent && view.operation(&ip.name).is_none()
}

/// Whether the owner has given the address up, or a move has taken it.
fn is_released(view: &View<'_>, ip: &FloatingIpSpec) -> bool {
    view.owner(&ip.name).is_some_and(|owner| {
        view.leader_term.lease_manager.is_released(&ip.name, owner)
            || (owner.revoked
                && view
                    .operation(&ip.name)
                    .is_some_and(|it| it.detection.is_zero()))
    })
}

fn cause(view: &View<'_>, ip: &FloatingIpSpec, failure: &Failure) -> String {
    match failure {
        Failure::Broken { node, why } => format!("{} could not serve it: {why}", view.name(*node)),
        Failure::Cached(node) => {
            format!("DNS caches named {}, which did not serve", view.name(*node))
        }
        Failure::NoCertificate => "there was no certificate".to_owned(),
        Failure::Vacant(node) => match (
            view.operation(&ip.name).and_then(|it| it.evidence.first()),
            node,
        ) {
            (Some(evidence), _) => evidence.clone(),
            (None, Some(node)) => format!("{} stopped serving it", view.name(*node)),
            (None, None) => "it had no owner".to_owned(),
        },
    }
}
