//! Whether clients reach a candidate. Delivered traffic outweighs probes, and a far observer
//! outweighs a near one.
//!
//! Observers probe the floating IP (`at_address`) and the candidates' own public addresses
//! (`at_host`).
//!
//! A small probe tests one port, and a large probe reveals packet loss or a wrong MTU. A path is
//! `Silent` if it has worked before, and `Unreached` if it never has. A *bad* path has worked
//! before, and is now silent or loses large probes.

mod successes;

use super::flaw::{Evidence, Flaw, Grade, Impact};
use super::observer::{Distance, Observer, Probe};
use super::private_ports;
use crate::evidence::links;
use crate::evidence::view::View;
use crate::report::{FloatingIpView, OutsideView, PathQuality};
use std::collections::BTreeMap;
use std::time::Duration;
use twinsite_model::spec::{FloatingIpSpec, NodeKind, NodeSpec};
use twinsite_model::{BootTime, DisabledRule, NodeId, Outcome};

/// Age up to which a new connection proves a port. Each one restarts the delay of a move, so a
/// short time is enough.
const PROVING_CONNECTION_AGE_MAX: Duration = Duration::from_secs(1);
/// Age up to which traffic overrules the host's own facts.
const FRESH_TRAFFIC_AGE_MAX: Duration = Duration::from_secs(2);
/// Age up to which traffic outweighs one observer. Socket.IO pings a quiet client every 25 s.
const RELEVANT_TRAFFIC_AGE_MAX: Duration = Duration::from_secs(30);
/// Age up to which traffic confirms the service without any observer.
const CONFIRMING_TRAFFIC_AGE_MAX: Duration = Duration::from_secs(10);
/// Traffic that ended within this time before an observer's failure has stopped with it.
const COINCIDENCE_WINDOW: Duration = Duration::from_secs(5);
/// Time that traffic gets to contradict one observer, before the headline or an alarm reports its
/// failure.
const GRACE_PERIOD: Duration = Duration::from_secs(3);
/// Time for which an owner announces an address again for an observer that is itself the suspect.
const REANNOUNCE_PERIOD: Duration = Duration::from_mins(1);

/// How far the only failing observer of a probe is believed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Credibility {
    /// No evidence contradicts the observer.
    Uncontested,
    /// The clients' traffic stopped when its probes began to fail.
    ConfirmedByTraffic,
    /// Clients still get data, so the fault is on the observer's side.
    RefutedByTraffic,
    /// Another observer succeeds, or this one fails at every host.
    Doubtful,
}

impl Credibility {
    fn counts(self) -> bool {
        let counts = matches!(self, Self::Uncontested | Self::ConfirmedByTraffic);
        DisabledRule::ObserverAlwaysTrusted.hook(counts, true)
    }
}

/// The course of the clients' traffic since an observer's probes began to fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TrafficTrend {
    Continues,
    StoppedWithProbes,
    /// There was no traffic at that time.
    Absent,
}

/// The evidence from outside about one address.
pub(crate) struct Outside<'a> {
    view: View<'a>,
    ip: &'a FloatingIpSpec,
    observers: Vec<Observer<'a>>,
    /// The owner and its report, while it holds the address.
    holder: Option<(NodeId, &'a FloatingIpView)>,
}

impl<'a> Outside<'a> {
    pub(crate) fn of(view: &View<'a>, ip: &'a FloatingIpSpec) -> Self {
        let holder = view.owner(&ip.name).and_then(|owner| {
            Some((
                owner.node,
                view.observed(owner.node, &ip.name)
                    .filter(|seen| seen.held == Some(owner.token))?,
            ))
        });
        let observers = view
            .spec
            .nodes
            .iter()
            .filter_map(|node| Observer::of(view, ip, node))
            .collect();

        Self {
            view: *view,
            ip,
            observers,
            holder,
        }
    }

    /// Returns the faults of a candidate that the probes from outside show.
    pub(super) fn flaws(&self, node: NodeId) -> Vec<Flaw> {
        let is_owner = self
            .view
            .owner(&self.ip.name)
            .is_some_and(|owner| owner.node == node);
        let mut found = if is_owner {
            self.owner_flaws()
        } else {
            self.standby_flaw(node).into_iter().collect()
        };

        // An overloaded node fails probes too. That is no reason to move, because the load would
        // follow the address.
        let report = self.view.contact(node).heard();
        let is_full = report.is_some_and(|it| it.load.is_full);
        let is_full = DisabledRule::FullNodeCountsAsBroken.hook(is_full, false);
        let is_busy = report.is_some_and(|it| it.load.is_busy);
        for flaw in &mut found {
            if report.is_none() || is_full || (is_busy && flaw.evidence == Evidence::Loss) {
                flaw.grade = Grade::Unknown;
            }
        }

        if is_owner && report.is_none() {
            found.extend(self.loss_at_unheard_owner());
        }

        DisabledRule::GreenWithoutOutsideView.hook(found, Vec::new())
    }

    /// Judges an owner whose renewals arrive, while a loss of packets holds its reports back.
    fn loss_at_unheard_owner(&self) -> Option<Flaw> {
        let owner = self.view.owner(&self.ip.name)?;
        let (_, last) = self.view.leader_term.reports.latest(owner.node)?;
        let has_held = last.floating_ips.get(&self.ip.name)?.held == Some(owner.token);
        let renews = self.view.now < self.view.silent_at(&self.ip.name, owner);
        if !has_held || !renews || last.load.is_full || last.load.is_busy {
            return None;
        }

        let failing = self.failing(Probe::Large);
        let names: Vec<_> = failing.iter().map(|it| it.node.name.as_str()).collect();
        (failing.len() > 1).then(|| Self::loss_flaw(&failing, &names.join(", "), true))
    }

    /// Returns the owner's worst silent port, and its loss of large packets. Without either fault,
    /// an owner that no probe confirms gets an unknown grade.
    fn owner_flaws(&self) -> Vec<Flaw> {
        let mut silent: Vec<_> = self
            .graded_port_probes()
            .filter_map(|probe| self.judge_owner_probe(probe))
            .collect();
        let all_ports_silent = silent.len() == self.graded_port_probes().count();
        // Among equal grades, a silence that is located at the owner comes first.
        silent.sort_by_key(|flaw| (flaw.grade, flaw.evidence));

        // The owner is dead only if all of its ports are silent. The address then counts as not
        // served, unless the silence is too young to be confirmed.
        let silence = silent.into_iter().next().map(|flaw| match flaw.impact {
            _ if !all_ports_silent => Flaw {
                grade: Grade::Impaired,
                ..flaw
            },
            Impact::Unconfirmed => flaw,
            _ => Flaw {
                impact: Impact::NotServed,
                ..flaw
            },
        });

        let found: Vec<_> = silence
            .into_iter()
            .chain(self.judge_owner_probe(Probe::Large))
            .collect();
        if !found.is_empty() {
            return found;
        }

        self.missing_confirmation().into_iter().collect()
    }

    /// Returns a flaw with an unknown grade for an owner without a fault, unless probes or
    /// clients confirm its service.
    fn missing_confirmation(&self) -> Option<Flaw> {
        if self.is_reached() {
            // A near observer does not prove the way through the router.
            if !self.passes_router()
                && let Some(awaited) = self.new_observer()
            {
                let why = format!("{} has not reached it yet", awaited.name);
                return Some(Flaw::unknown(&why));
            }
            return None;
        }

        // No observer or client reaches the owner, but no failure counts against it either. That is
        // an outage only if all observers fail, and the owner does not hold the address or no port
        // has ever worked.
        let no_observer_is_answered = !self.observers.is_empty()
            && self.observers.iter().all(|it| it.outside.token().is_none());
        let no_port_ever_worked = self.graded_port_probes().next().is_none();
        // A new leader may have heard only the one observer that has a fault itself.
        let lacks_reports = self
            .view
            .awaits_first_reports(&self.view.spec.nodes)
            .is_some();
        let is_unserved = no_observer_is_answered
            && !lacks_reports
            && (self.holder.is_none() || no_port_ever_worked);
        let impact = if is_unserved {
            Impact::NotServed
        } else {
            Impact::Unconfirmed
        };
        Some(Flaw {
            impact,
            ..Flaw::unknown("no probe from outside reaches the address")
        })
    }

    /// Returns a node that may probe through the router, and has had no time yet to succeed or to
    /// raise a warning.
    fn new_observer(&self) -> Option<&'a NodeSpec> {
        let mut reporting = self
            .view
            .spec
            .nodes
            .iter()
            .filter(|node| self.view.contact(node.id).is_heard());

        reporting.find(
            |node| match self.observers.iter().find(|it| it.node.id == node.id) {
                Some(it) => {
                    !it.results.has_reached
                        && it.results.beyond_router != Some(false)
                        && self.fell_silent_within(it, GRACE_PERIOD)
                }
                None => node.kind == NodeKind::Witness,
            },
        )
    }

    /// Judges one probe of the owner, as if the address had no other port.
    ///
    /// A failure weighs more if it is corroborated: by a second observer, by the same probe
    /// succeeding at another host, or by the links between the voters. Returns `None` without a credible failure, or while the owner
    /// does not hold the address.
    fn judge_owner_probe(&self, probe: Probe) -> Option<Flaw> {
        let (owner, _) = self.holder?;
        let failing = self.failing(probe);
        let first = failing.first()?;
        let is_alone = failing.len() == 1;
        let is_routed = self.ip.reach().is_routed_address();

        // Success at another host usually puts the blame on the owner. But a fault in a provider's
        // routing, or in the observer's own MTU, spares all hosts' own addresses. In these cases
        // the probe of the owner's own address must fail too.
        let owner_host_must_fail = is_routed || probe == Probe::Large;
        let other_host_works = failing.iter().any(|it| {
            it.reaches_a_host(probe) && (!owner_host_must_fail || it.at_host(owner, probe).is_bad())
        });
        // An observer fails everywhere if the probe once worked at the candidates' own addresses,
        // and now works at none.
        let is_everywhere = failing.iter().all(|it| it.fails_everywhere(probe));
        // The voters lose packets on their way to the owner too, and not on their way to another.
        let links_agree = probe == Probe::Large && links::loses_packets(&self.view, owner);
        if is_alone && !links_agree && !self.credibility(first, probe, other_host_works).counts() {
            return None;
        }

        let is_corroborated = other_host_works || links_agree || !is_alone;
        let names = failing
            .iter()
            .map(|it| it.node.name.as_str())
            .collect::<Vec<_>>()
            .join(", ");
        let Probe::Port(port) = probe else {
            return Some(Self::loss_flaw(&failing, &names, is_corroborated));
        };

        // Unless another host works, the fault may also lie with a single observer, with a shared
        // network, or with the provider. A move may then not help, so it waits longer for such an
        // unlocated silence.
        let may_lie_elsewhere = is_alone || is_everywhere || is_routed;
        let is_located = other_host_works || !may_lie_elsewhere;
        let detail = if let OutsideView::Silent { detail, .. } = first.outside {
            detail
        } else {
            "it was never reached"
        };

        Some(Flaw {
            grade: if is_corroborated {
                Grade::Dead
            } else {
                Grade::Impaired
            },
            evidence: if is_located {
                Evidence::Silence
            } else {
                Evidence::UnlocatedSilence
            },
            impact: if is_alone && self.fell_silent_within(first, GRACE_PERIOD) {
                Impact::Unconfirmed
            } else {
                Impact::PortSilent(port)
            },
            why: format!("probes from outside get no response: {names}: {detail}"),
        })
    }

    /// Returns the flaw for the observers, called `names`, whose large probes of the owner fail.
    /// Without corroboration the grade is unknown, which moves no address.
    fn loss_flaw(failing: &[&Observer<'_>], names: &str, is_corroborated: bool) -> Flaw {
        let grade = if is_corroborated {
            Grade::Impaired
        } else {
            Grade::Unknown
        };
        let is_black_hole = failing
            .iter()
            .all(|it| it.results.quality == PathQuality::BlackHole);
        let impact = if is_black_hole {
            Impact::BlackHole
        } else {
            Impact::Lossy
        };
        let why = format!("many large probes fail from {names}");
        Flaw::new(grade, Evidence::Loss, impact, why)
    }

    /// Returns the failing observers that neither a new connection nor an equally far observer
    /// contradicts.
    fn failing(&self, probe: Probe) -> Vec<&Observer<'a>> {
        let reached_from = self.reached_from(probe);

        // Under heavy loss, about half of the large probes still pass. Pings fail only under such a
        // loss, and so tell it from a light one.
        let owner = self.view.owner(&self.ip.name);
        let fails_often = |it: &Observer<'_>| {
            probe == Probe::Large
                && it.results.quality == PathQuality::Unsteady
                && owner.is_some_and(|owner| links::loses_packets(&self.view, owner.node))
        };
        let counts = |it: &&Observer<'_>| {
            (it.fails(probe) || fails_often(it))
                && it.is_linked_for(probe)
                && Some(it.distance(probe)) > reached_from
                && !self.has_new_client(probe, it.is_far())
        };
        self.observers.iter().filter(counts).collect()
    }

    /// Judges the only failing observer. `other_host_works`: the same probe reaches another host.
    fn credibility(
        &self,
        observer: &Observer<'_>,
        probe: Probe,
        other_host_works: bool,
    ) -> Credibility {
        let is_contradicted = self.reached_from(probe).is_some();
        let trend = match probe {
            Probe::Port(_) => self.traffic_trend(observer, probe),
            // Small packets of clients pass a black hole too.
            Probe::Large
                if observer.results.quality == PathQuality::BlackHole && !is_contradicted =>
            {
                TrafficTrend::Absent
            }
            Probe::Large if self.has_traffic(probe, CONFIRMING_TRAFFIC_AGE_MAX) => {
                TrafficTrend::Continues
            }
            Probe::Large => TrafficTrend::Absent,
        };

        match trend {
            TrafficTrend::Continues => Credibility::RefutedByTraffic,
            TrafficTrend::StoppedWithProbes => Credibility::ConfirmedByTraffic,
            TrafficTrend::Absent if other_host_works => Credibility::Uncontested,
            TrafficTrend::Absent if is_contradicted || observer.fails_everywhere(probe) => {
                Credibility::Doubtful
            }
            TrafficTrend::Absent => Credibility::Uncontested,
        }
    }

    /// Compares the time of the clients' last traffic with the start of an observer's failures.
    fn traffic_trend(&self, observer: &Observer<'_>, probe: Probe) -> TrafficTrend {
        let since = observer
            .silent_since
            .unwrap_or(self.view.now - GRACE_PERIOD);
        // Owner and observer count on different clocks, and their reports take different times.
        let counted = self.view.now.since(since).min(2 * RELEVANT_TRAFFIC_AGE_MAX);
        let error = self.view.timing.outlast(counted).saturating_sub(counted)
            + self.view.timing.round_trip_max();
        let failure_began = since - COINCIDENCE_WINDOW - error..=since + error;
        let (connected_at, acknowledged_at) = self.traffic_at(probe);
        if connected_at.max(acknowledged_at) > Some(*failure_began.end()) {
            return if self.has_traffic(probe, RELEVANT_TRAFFIC_AGE_MAX) {
                TrafficTrend::Continues
            } else {
                TrafficTrend::Absent
            };
        }

        // One short visit is no traffic that could stop, so only open connections count.
        if acknowledged_at.is_some_and(|at| failure_began.contains(&at)) {
            TrafficTrend::StoppedWithProbes
        } else {
            TrafficTrend::Absent
        }
    }

    /// Judges a standby by the probes of its own address. It is impaired if a probe succeeds for no
    /// observer, and one of them blames it. Otherwise its grade is unknown until a port is reached.
    fn standby_flaw(&self, node: NodeId) -> Option<Flaw> {
        // If any observer probes through the router, only such observers count.
        let others = self.observers.iter().filter(|it| it.node.id != node);
        let is_far = |it: &Observer<'_>| it.is_far() && it.results.has_reached;
        let has_far = others.clone().any(is_far);
        let farthest = others.filter(|it| is_far(it) || !has_far);
        let is_reached = |probe| {
            farthest
                .clone()
                .any(|it| it.at_host(node, probe) == PathQuality::Good)
        };

        let probes = [Probe::Large].into_iter().chain(self.port_probes());
        let fault = probes
            .filter(|probe| !is_reached(*probe))
            .find_map(|probe| {
                let observer = farthest
                    .clone()
                    .find(|it| self.blames_standby(it, node, probe))?;
                Some(Self::standby_fault(observer, node, probe))
            });

        let fault = fault.or_else(|| private_ports::flaw(&self.view, self.ip, node));
        fault.or_else(|| {
            (!self.port_probes().any(is_reached))
                .then(|| Flaw::unknown("no probe from outside reaches its own address"))
        })
    }

    /// Whether an observer's probe of a standby's own address fails, and that counts against the
    /// standby. The observer itself may be at fault, unless it reaches another host, or the same
    /// probe of the owner shows a flaw.
    fn blames_standby(&self, observer: &Observer<'_>, node: NodeId, probe: Probe) -> bool {
        let owner_fails_too = || self.judge_owner_probe(probe).is_some();
        match observer.at_host(node, probe) {
            PathQuality::Unreached => observer.reaches_a_host(probe),
            // The last probe has failed, but too few for a verdict. The standby may share the
            // owner's fault, and must not look better meanwhile.
            PathQuality::Unknown => observer.doubts_host(node, probe) && owner_fails_too(),
            quality => quality.is_bad() && (observer.reaches_a_host(probe) || owner_fails_too()),
        }
    }

    /// Describes an observer's failing probe of a standby's own address.
    fn standby_fault(observer: &Observer<'_>, node: NodeId, probe: Probe) -> Flaw {
        let is_lossy = observer.at_host(node, probe).is_lossy();
        let port = if let Probe::Port(port) = probe {
            format!(" at port {port}")
        } else {
            String::new()
        };

        let name = &observer.node.name;
        let why = format!(
            "probes of its own public address fail{port} from {name}; check its uplink, \
             gateway and firewall"
        );
        Flaw::new(
            Grade::Impaired,
            if is_lossy {
                Evidence::Loss
            } else {
                Evidence::Silence
            },
            Impact::NotServed,
            why,
        )
    }

    /// Returns the failing probes that lower no grade, each with the node to look at.
    ///
    /// Such a failure moves no address, but an operator should know of it: some clients may be
    /// blocked too, and a blocked observer may miss a later fault.
    pub(crate) fn warnings(&self) -> Vec<(NodeId, String)> {
        // Probes are expected to fail while no owner holds the address.
        let Some((owner, _)) = self.holder else {
            return Vec::new();
        };

        // A failure that affects clients has an alarm of its own.
        if super::impact(&self.view, self.ip).affects_clients() {
            return Vec::new();
        }

        let ip = &self.ip.name;
        let mut warnings = Vec::new();

        // The grade ignores a port that was never reached, so a firewall there needs a warning.
        for &port in &self.ip.ports {
            let is_failing = self.observers.iter().any(|it| it.fails(Probe::Port(port)));
            if is_failing && !self.was_ever_reached(port) {
                let why =
                    format!("no observer has ever reached port {port} of {ip}; check the firewall");
                warnings.push((owner, why));
            }
        }

        // No client is known to fail, so an observer that fails is probably at fault itself. A far
        // observer is also suspect if its large probes get lost.
        for observer in &self.observers {
            let node = observer.node.id;
            let is_suspect = self.is_blocked(observer) || observer.loses_packets_through_router();

            // A standby with a fault of its own has an alarm already.
            if is_suspect && super::fault(&self.view, self.ip, node).is_none() {
                let why = format!(
                    "its probes of {ip} fail; check its uplink, and exempt it from bans and \
                     rate limits"
                );
                warnings.push((node, why));
            }
        }

        warnings
    }

    /// Whether an observer keeps getting no response from a port that it should reach.
    fn is_blocked(&self, observer: &Observer<'_>) -> bool {
        let is_blocked_at = |probe| match observer.at_address(probe) {
            // The observer has reached the port before. A lost link to the owner explains the
            // silence for a near observer, but a far observer takes the clients' way.
            PathQuality::Silent => observer.has_link_to_owner || observer.is_far(),
            // The observer has never reached the port, which is normal in some networks. That
            // matters only if no other observer tests the way through the router in its place.
            PathQuality::Unreached => {
                let another_far_succeeds = self.reached_from(probe) == Some(Distance::BeyondRouter);
                observer.is_far() && !another_far_succeeds
            }
            _ => false,
        };

        !self.fell_silent_within(observer, GRACE_PERIOD)
            && self.graded_port_probes().any(is_blocked_at)
    }

    /// Returns an observer that sees the owner's token and reaches every port, unless a farther one
    /// has yet to.
    pub(crate) fn verifier(&self) -> Option<&'a NodeSpec> {
        let is_awaited = |it: &Observer<'_>, probe| {
            it.has_link_to_owner
                && it.results.has_reached
                && it.distance(probe) == Distance::BeyondRouter
                && !self.has_new_client(probe, true)
        };
        let proves = |it: &Observer<'_>, probe| {
            it.at_address(probe) == PathQuality::Good
                && (it.is_far() || !self.observers.iter().any(|far| is_awaited(far, probe)))
        };

        Some(
            self.observers
                .iter()
                .find(|it| {
                    it.sees_owner() && self.graded_port_probes().all(|probe| proves(it, probe))
                })?
                .node,
        )
    }

    /// Whether the owner should announce the address again, because a switch or the router may have
    /// lost it.
    pub(crate) fn needs_announcement(&self) -> bool {
        let is_new = |it: &Observer<'_>| {
            it.outside.token().is_none() && self.fell_silent_within(it, REANNOUNCE_PERIOD)
        };
        self.holder.is_some()
            && (self.observers.iter().any(is_new)
                || self
                    .graded_port_probes()
                    .any(|probe| self.judge_owner_probe(probe).is_some()))
    }

    /// Whether an observer or a client reaches the owner through a router now, and gets its replies
    /// by the clients' route.
    pub(super) fn passes_router(&self) -> bool {
        let Some((owner, seen)) = self.holder else {
            return false;
        };

        let probers = self.far_probers_of(owner);
        let is_probed = probers.iter().any(|it| !seen.way.detours.contains(it));
        is_probed || self.has_traffic(Probe::Large, FRESH_TRAFFIC_AGE_MAX)
    }

    /// Whether clients still get data where the probes behind a flaw fail.
    pub(crate) fn has_traffic_despite(&self, flaw: &Flaw) -> bool {
        let probe = if let Impact::PortSilent(port) = flaw.impact {
            Probe::Port(port)
        } else {
            Probe::Large
        };
        flaw.evidence.is_from_observers() && self.has_traffic(probe, RELEVANT_TRAFFIC_AGE_MAX)
    }

    /// Whether observers report, and the large probes of none of them are good.
    pub(crate) fn doubts_large_packets(&self) -> bool {
        !self.observers.is_empty() && self.reached_from(Probe::Large).is_none()
    }

    /// Whether only a part of the large probes of any node reaches the address.
    pub(crate) fn shows_some_loss(&self) -> bool {
        let mut qualities = self.observers.iter().map(|it| it.results.quality);
        qualities.any(|quality| quality == PathQuality::Unsteady || quality.is_lossy())
    }

    /// Whether a node's large probes have reached the address before, and are not good now.
    pub(crate) fn is_doubted_by(&self, node: NodeId) -> bool {
        let mut own = self.observers.iter().filter(|it| it.node.id == node);
        own.any(|it| it.results.has_reached && it.results.quality != PathQuality::Good)
    }

    /// Returns why the probes find that the owner serves no client, at one port or at all.
    pub(crate) fn outage(&self) -> Option<String> {
        let mut flaws = self.flaws(self.holder?.0).into_iter();
        let flaw = flaws.find(|it| it.grade.is_impaired_or_dead() && it.impact.is_outage())?;
        Some(match flaw.impact {
            Impact::PortSilent(port) => format!("at port {port}, {}", flaw.why),
            _ => flaw.why,
        })
    }

    /// Whether an observer has found a port silent for this long.
    pub(crate) fn is_silent_for(&self, time: Duration) -> bool {
        let mut silences = self.observers.iter().filter_map(|it| it.silent_since);
        silences.any(|since| self.view.now >= since + time)
    }

    pub(crate) fn has_observers(&self) -> bool {
        !self.observers.is_empty()
    }

    /// Returns the last time at which the probes may have got responses from another node than the
    /// owner.
    pub(crate) fn other_node_responded_until(&self) -> Option<BootTime> {
        let owner = self.view.owner(&self.ip.name)?.node;
        let times = self.observers.iter().filter_map(|it| match it.outside {
            OutsideView::Answered { node, .. } => (*node != owner).then_some(self.view.now),
            OutsideView::Silent { .. } => it.silent_since,
        });
        times.max()
    }

    /// Whether any observer or client reaches the owner.
    pub(crate) fn is_reached(&self) -> bool {
        self.port_probes()
            .any(|probe| self.reached_from(probe).is_some())
            || self.has_traffic(Probe::Large, CONFIRMING_TRAFFIC_AGE_MAX)
    }

    /// Returns the distance of the farthest observer whose probe of the floating IP succeeds.
    fn reached_from(&self, probe: Probe) -> Option<Distance> {
        self.observers
            .iter()
            .filter(|it| it.at_address(probe) == PathQuality::Good)
            .map(|it| it.distance(probe))
            .max()
    }

    /// Whether an observer reports a silent port, and that silence is younger than `time`.
    fn fell_silent_within(&self, observer: &Observer<'_>, time: Duration) -> bool {
        observer
            .silent_since
            .is_some_and(|since| self.view.now < since + time)
    }

    fn port_probes(&self) -> impl Iterator<Item = Probe> {
        self.ip.ports.iter().copied().map(Probe::Port)
    }

    /// Returns the probes of the ports that were ever reached. Only their silence is a fault of the
    /// owner.
    fn graded_port_probes(&self) -> impl Iterator<Item = Probe> {
        self.ip
            .ports
            .iter()
            .copied()
            .filter(|port| self.was_ever_reached(*port))
            .map(Probe::Port)
    }

    /// Whether a port was ever reached. In some networks the nodes cannot reach the public side.
    fn was_ever_reached(&self, port: u16) -> bool {
        // A spare must work wherever the real address does.
        if let Some(real) = self.view.spec.rehearsed_by(self.ip) {
            return Outside::of(&self.view, real).was_ever_reached(port);
        }

        // Every verification needs the first port.
        let is_verified = self.ip.probe_port() == Some(port);
        let mut moves = self
            .view
            .state
            .history
            .iter()
            .filter(|made| made.ip == self.ip.name);

        self.observers
            .iter()
            .any(|it| it.at_address(Probe::Port(port)) != PathQuality::Unreached)
            || (is_verified && moves.any(|made| matches!(made.ended, Some((_, Outcome::Verified)))))
    }

    /// A client on the segment does not prove the way through the router.
    fn has_new_client(&self, probe: Probe, through_router: bool) -> bool {
        let (Probe::Port(port), Some((_, seen))) = (probe, self.holder) else {
            return false;
        };
        let clients = if through_router {
            &seen.last_routed_clients
        } else {
            &seen.last_clients
        };
        clients.get(&port).is_some_and(|age| {
            *age < self
                .view
                .timing
                .detection_unit()
                .min(PROVING_CONNECTION_AGE_MAX)
        })
    }

    fn has_traffic(&self, probe: Probe, within: Duration) -> bool {
        let (connected_at, acknowledged_at) = self.traffic_at(probe);
        connected_at
            .max(acknowledged_at)
            .is_some_and(|at| self.view.now < at + within)
    }

    /// Returns when a client beyond the router last connected, and when one acknowledged data on an
    /// open connection. Only a fault of a single port needs that port's traffic.
    fn traffic_at(&self, probe: Probe) -> (Option<BootTime>, Option<BootTime>) {
        let Some((owner, seen)) = self.holder else {
            return (None, None);
        };

        let is_single =
            |it: &Observer<'_>| it.fails(probe) && self.port_probes().any(|other| !it.fails(other));
        let is_any = probe == Probe::Large || !self.observers.iter().any(is_single);
        let newest = |ages: &BTreeMap<u16, Duration>| {
            let ages = ages
                .iter()
                .filter(|(port, _)| is_any || probe == Probe::Port(**port));
            Some(self.view.leader_term.reports.latest(owner)?.0 - ages.map(|(_, age)| *age).min()?)
        };
        (
            newest(&seen.last_routed_clients),
            newest(&seen.last_traffic),
        )
    }
}
