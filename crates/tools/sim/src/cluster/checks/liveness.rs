//! The liveness rule. If one majority of the voters and the links among them stay sound for a given
//! time, and one of them can serve an address, external clients are served at that address. The
//! other nodes and links may do anything.
//!
//! The majority must be the same throughout. "Some majority at each moment" would blame the nodes
//! for elections that a changing network does not let them finish.

use super::oracle::Oracle;
use crate::clock::{TrueTime, nanos};
use crate::cluster::plan::Plan;
use crate::violation::Rule;
use std::collections::BTreeMap;
use std::time::Duration;
use twinsite_model::{FloatingIpName, Timing};

/// A set of nodes, with one bit per index in the specification.
pub(crate) type NodeSet = u8;

/// Maximum number of nodes in a simulated cluster.
pub(crate) const PLACES_MAX: usize = 5;

/// Lost packets per thousand that a sound link may have, in each direction.
pub(crate) const SOUND_LOSS_MAX: u32 = 20;

/// Condition of all nodes between two moments at which it may change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Condition {
    /// Nodes that have a vote.
    pub(crate) voters: NodeSet,
    /// Nodes that run.
    pub(crate) running: NodeSet,
    /// Nodes that run within the timings.
    pub(crate) well: NodeSet,
    /// Hosts that could serve external clients if they held the address.
    pub(crate) able: NodeSet,
    /// Hosts that serve external clients on the addresses that they hold.
    pub(crate) serving: NodeSet,
    /// For each node, the nodes to which its link is sound.
    pub(crate) hears: [NodeSet; PLACES_MAX],
    /// When the provider of routed addresses last failed.
    pub(crate) provider_failed: TrueTime,
}

/// The reasons that the manual accepts for a longer wait of one address. They hold at one moment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Excuse {
    /// An operator has paused the moves, or is moving the address.
    pub(crate) by_operator: bool,
    pub(crate) visibility: Visibility,
    /// The candidates that a back-off excludes.
    pub(crate) waiting: NodeSet,
    /// The node to which the cluster has assigned the address, if any.
    pub(crate) assigned: NodeSet,
}

/// The evidence that the nodes can have about the holder's fault.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Visibility {
    /// The evidence points at the holder, or it has no fault.
    #[default]
    Located,
    /// Only the holder's probe target locates the fault, which takes [`TARGET_DETECTION`].
    ByTarget,
    /// The holder reports its fault, but the standbys first get [`DELAY_WITH_TARGET`] to notice that
    /// their probe target is silent.
    AfterTarget,
    /// Probes fail, but the observer or the provider may be the cause. The address moves after a
    /// minute.
    Unlocated,
    /// No probe shows the fault.
    Invisible,
}

/// Time for which a routed address waits for its crashed owner to restart.
const RESTART: Duration = Duration::from_secs(10);

/// Time until a probe target counts as silent: the interval and the timeout of its probes, and a
/// second failure.
const TARGET_DETECTION: Duration = Duration::from_secs(4);
/// The manual's minimum of the long delay for an address with a probe target.
const DELAY_WITH_TARGET: Duration = Duration::from_secs(5);

fn members(places: NodeSet) -> impl Iterator<Item = usize> {
    (0..PLACES_MAX).filter(move |place| places >> place & 1 == 1)
}

impl Condition {
    /// Whether these nodes and all links among them are sound.
    fn are_sound(&self, nodes: NodeSet) -> bool {
        let hears_all = |place: usize| (self.hears[place] | 1 << place) & nodes == nodes;
        nodes & self.well == nodes && members(nodes).all(hears_all)
    }

    /// Whether the majority is sound, and this member of it can serve.
    fn is_well(&self, quorum: NodeSet, candidate: usize) -> bool {
        quorum & self.voters == quorum && self.able >> candidate & 1 == 1 && self.are_sound(quorum)
    }
}

/// Time limits for restoring service to external clients.
#[derive(Debug, Clone, Copy)]
struct Limits {
    /// The base limit after the owner is lost: its fencing, and leader elections.
    takeover: TrueTime,
    /// Extra time if the owner runs but clients cannot reach it.
    detection: TrueTime,
    /// Extra time while the probes cannot locate the fault.
    unlocated: TrueTime,
    /// Extra time if only the probe target locates the fault.
    by_target: TrueTime,
    /// The time by which a probe target lengthens the long delay.
    after_target: TrueTime,
    /// Extra time for each node that gets the address first and cannot serve it.
    attempt: TrueTime,
    /// Extra time for a provider-routed address.
    provider: TrueTime,
}

impl Limits {
    fn of(timing: &Timing) -> Self {
        // Nodes measure them by clocks that may be slow.
        let drift = u64::from(timing.drift_ppm);
        let limit = |time: Duration| nanos(time) / (1_000_000 - drift) * 1_000_000;
        Self {
            takeover: limit(timing.takeover_limit()),
            detection: limit(timing.detection_time()),
            unlocated: limit(Duration::from_mins(1)),
            by_target: limit(TARGET_DETECTION),
            after_target: limit(DELAY_WITH_TARGET.saturating_sub(timing.detection_time())),
            attempt: limit(timing.attempt_limit()),
            // The cluster waits for the owner to restart, then waits out the last owner's call.
            // Another node then reads the routing, calls the provider and verifies the result.
            provider: limit(RESTART + 4 * timing.outlast(timing.provider_call)),
        }
    }
}

/// A majority, and one of its members as the candidate owner.
#[derive(Debug, Clone, Copy)]
struct Group {
    quorum: NodeSet,
    candidate: usize,
    is_well: bool,
    /// When the group was last unhealthy.
    since: TrueTime,
}

/// Record of an address.
#[derive(Debug, Clone)]
struct Address {
    /// Nodes that may own it.
    candidates: NodeSet,
    is_routed: bool,
    /// When an external client was last served, or an excuse last held.
    answered: TrueTime,
    /// The evidence about the holder's fault, and since when it has been the same.
    visibility: (Visibility, TrueTime),
    /// When a back-off last excluded each candidate.
    waited: [TrueTime; PLACES_MAX],
    /// When it was last assigned to each node.
    assigned: [TrueTime; PLACES_MAX],
    /// The node that held it last.
    holder: Option<usize>,
}

pub(crate) struct LivenessChecker {
    limits: Limits,
    condition: Condition,
    groups: Vec<Group>,
    addresses: BTreeMap<FloatingIpName, Address>,
    /// When each host last ran but could not serve external clients.
    unable: [TrueTime; PLACES_MAX],
    /// Downtime before this time is ignored.
    excused: TrueTime,
    /// Number of checks that found an address unserved for longer than the takeover limit.
    pub(crate) judged: u64,
}

impl LivenessChecker {
    /// Creates a checker for all addresses of a run.
    pub(crate) fn of(plan: &Plan) -> Self {
        let spec = &plan.spec;
        let addresses = spec.service_ips().map(|ip| {
            let owners: Vec<_> = spec.candidates(ip).map(|node| node.id).collect();
            let places = spec
                .nodes
                .iter()
                .enumerate()
                .filter(|(_, node)| owners.contains(&node.id));
            let places = places.fold(0, |places, (place, _)| places | 1 << place);
            (ip.name.clone(), places, ip.reach().is_routed())
        });

        // Edge nodes follow the voters, and belong to no majority.
        let voters = spec.nodes.iter().filter(|node| node.kind.votes()).count();
        Self::new(&spec.timing(), voters, addresses)
    }

    /// `addresses`: each with the nodes that may own it, and whether a provider routes it.
    fn new(
        timing: &Timing,
        nodes: usize,
        addresses: impl IntoIterator<Item = (FloatingIpName, NodeSet, bool)>,
    ) -> Self {
        let majorities = (1..1 << nodes)
            .filter(|places: &NodeSet| places.count_ones() as usize == nodes / 2 + 1);
        let group = |quorum, candidate| Group {
            quorum,
            candidate,
            is_well: false,
            since: 0,
        };
        let groups = majorities
            .flat_map(|quorum| members(quorum).map(move |candidate| group(quorum, candidate)));

        let addresses = addresses.into_iter().map(|(ip, candidates, is_routed)| {
            (
                ip,
                Address {
                    candidates,
                    is_routed,
                    answered: 0,
                    visibility: (Visibility::Located, 0),
                    waited: [0; PLACES_MAX],
                    assigned: [0; PLACES_MAX],
                    holder: None,
                },
            )
        });

        Self {
            limits: Limits::of(timing),
            condition: Condition::default(),
            groups: groups.collect(),
            addresses: addresses.collect(),
            unable: [0; PLACES_MAX],
            excused: 0,
            judged: 0,
        }
    }

    /// Returns the time for which an address may be unserved after its owner is lost.
    pub(crate) const fn takeover(&self) -> TrueTime {
        self.limits.takeover
    }

    /// Returns the longest downtime that the rule allows. `is_running` means that the owner runs
    /// but clients cannot reach it.
    pub(crate) fn longest(&self, is_running: bool) -> TrueTime {
        let Limits {
            takeover,
            detection,
            unlocated,
            attempt,
            provider,
            ..
        } = self.limits;

        let routed = self.addresses.values().any(|address| address.is_routed);
        let detection = if routed {
            unlocated + detection
        } else {
            detection
        };
        let more = if is_running {
            detection + 3 * attempt
        } else {
            0
        };
        takeover + more + if routed { provider } else { 0 }
    }

    /// Returns the time that the rule adds if a provider routes an address.
    pub(crate) fn provider_time(&self) -> TrueTime {
        if self.addresses.values().any(|address| address.is_routed) {
            self.limits.provider
        } else {
            0
        }
    }

    fn sound_groups(&self) -> impl Iterator<Item = &Group> {
        let may_own = |group: &Group| {
            let mut addresses = self.addresses.values();
            addresses.any(|address| address.candidates >> group.candidate & 1 == 1)
        };
        let groups = self.groups.iter();
        groups.filter(move |group| group.is_well && may_own(group))
    }

    /// Whether some majority is sound, and has a member that can serve.
    pub(crate) fn has_sound_majority(&self) -> bool {
        self.sound_groups().next().is_some()
    }

    /// Whether such a majority would remain after the loss of this node.
    pub(crate) fn has_sound_majority_without(&self, place: usize) -> bool {
        self.sound_groups()
            .any(|group| group.quorum >> place & 1 == 0)
    }

    /// Whether this node can serve, and belongs to a sound majority.
    pub(crate) fn is_in_sound_majority(&self, place: usize) -> bool {
        self.sound_groups().any(|group| group.candidate == place)
    }

    /// Ignores downtime before this time, because an operator has aborted a move or deposed the
    /// leader.
    pub(crate) fn restart(&mut self, until: TrueTime) {
        self.excused = self.excused.max(until);
    }

    /// Records the condition of all nodes. The previous condition held until now.
    pub(crate) fn note(&mut self, condition: Condition, now: TrueTime) {
        for group in &mut self.groups {
            let is_well = condition.is_well(group.quorum, group.candidate);
            if !is_well || !group.is_well {
                group.is_well = is_well;
                group.since = now;
            }
        }

        let before = std::mem::replace(&mut self.condition, condition);
        let unable = |condition: &Condition| condition.running & !condition.able;
        for place in members(unable(&before) | unable(&condition)) {
            self.unable[place] = now;
        }
    }

    /// Checks one address. `holders` are the nodes that answer for it and to which it is routed.
    pub(crate) fn check(
        &mut self,
        ip: &FloatingIpName,
        holders: NodeSet,
        applied: NodeSet,
        excuse: Excuse,
        now: TrueTime,
        oracle: &mut Oracle,
    ) {
        let Some(address) = self.addresses.get_mut(ip) else {
            return;
        };

        address.holder = members(holders).next().or(address.holder);
        members(excuse.waiting).for_each(|place| address.waited[place] = now);
        members(excuse.assigned).for_each(|place| address.assigned[place] = now);
        if address.visibility.0 != excuse.visibility {
            address.visibility = (excuse.visibility, now);
        }

        let is_excused = excuse.by_operator
            || match address.visibility {
                (Visibility::Located, _) => false,
                (Visibility::ByTarget, since) => now - since < self.limits.by_target,
                (Visibility::AfterTarget, since) => now - since < self.limits.after_target,
                (Visibility::Unlocated, since) => now - since < self.limits.unlocated,
                (Visibility::Invisible, _) => true,
            };
        if is_excused || holders & self.condition.serving != 0 {
            address.answered = now;
            return;
        }

        let address = address.clone();
        let unserved_since = address.answered.max(self.excused);
        let routed = if address.is_routed {
            self.limits.provider
        } else {
            0
        };
        let unserved_since = if address.is_routed {
            unserved_since.max(self.condition.provider_failed)
        } else {
            unserved_since
        };
        if now.saturating_sub(unserved_since) <= self.limits.takeover + routed {
            return;
        }

        self.judged += 1;
        let may_own = |group: &&Group| address.candidates >> group.candidate & 1 == 1;
        let candidates = self
            .groups
            .iter()
            .filter(may_own)
            .filter(|group| group.is_well);
        let available_since = |group: &Group| group.since.max(address.waited[group.candidate]);
        let longest = candidates
            .filter(|group| applied >> group.candidate & 1 == 1)
            .min_by_key(|group| available_since(group));
        let Some(group) = longest else { return };

        let since = unserved_since.max(available_since(group));
        let allowed = self.limits.takeover + routed + self.more_time(&address, group, since);
        if now.saturating_sub(since) <= allowed {
            return;
        }

        let detail = format!(
            "{ip} is unserved for {:.3} s (limit {:.3} s), although the nodes {:05b} (one bit \
             per node, from the right) were healthy and the node at index {} could serve it",
            (now - since) as f64 / 1e9,
            allowed as f64 / 1e9,
            group.quorum,
            group.candidate
        );
        oracle.report(Rule::Served, now, detail);
    }

    /// Returns the extra time for an unreachable owner and for each failed attempt.
    fn more_time(&self, address: &Address, group: &Group, since: TrueTime) -> TrueTime {
        let was_unable = |place: &usize| self.unable[*place] >= since;
        let was_unsound_owner = |place: &usize| {
            let runs = self.condition.running >> place & 1 == 1;
            let is_sound = self.condition.are_sound(group.quorum | 1 << place);
            address.assigned[*place] >= since && runs && !is_sound
        };
        let holder = address.holder;
        let tried = members(address.candidates)
            .filter(|place| *place != group.candidate && Some(*place) != holder)
            .filter(|place| was_unable(place) || was_unsound_owner(place))
            .count() as u64;

        let detection = if holder.as_ref().is_some_and(was_unable) {
            self.limits.detection
        } else {
            0
        };
        let provider = if address.is_routed {
            self.limits.provider
        } else {
            0
        };
        detection + (self.limits.attempt + provider) * tried
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_model::Profile;

    const MS: TrueTime = 1_000_000;
    const WHOLE: NodeSet = 0b11111;

    fn ip() -> FloatingIpName {
        "public".parse().unwrap()
    }

    /// Five healthy nodes; the last is a witness.
    fn well() -> Condition {
        Condition {
            voters: WHOLE,
            running: WHOLE,
            well: WHOLE,
            able: 0b01111,
            serving: 0b01111,
            hears: [WHOLE; PLACES_MAX],
            provider_failed: 0,
        }
    }

    fn liveness() -> LivenessChecker {
        LivenessChecker::new(&Timing::of(Profile::Lan), 5, [(ip(), 0b01111, false)])
    }

    /// Returns how long the address was unserved under this condition before the rule was violated.
    fn broken_after(
        liveness: &mut LivenessChecker,
        condition: Condition,
        holders: NodeSet,
    ) -> Option<TrueTime> {
        broken_despite(liveness, condition, holders, |_| Excuse::default())
    }

    fn broken_despite(
        liveness: &mut LivenessChecker,
        condition: Condition,
        holders: NodeSet,
        excuse: impl Fn(TrueTime) -> Excuse,
    ) -> Option<TrueTime> {
        let mut oracle = Oracle::default();
        let began = 10_000 * MS;
        liveness.note(well(), 0);
        liveness.check(&ip(), 1, WHOLE, Excuse::default(), began, &mut oracle);
        liveness.note(condition, began);
        let mut moments = (1..90_000).map(|ms| began + ms * MS);
        moments.find_map(|now| {
            liveness.note(condition, now);
            liveness.check(&ip(), holders, WHOLE, excuse(now - began), now, &mut oracle);
            oracle.violation().map(|_| now - began)
        })
    }

    #[test]
    fn downtime_violates_the_rule_with_a_healthy_majority() {
        let limits = Limits::of(&Timing::of(Profile::Lan));
        assert!(
            (1_600 * MS..1_700 * MS).contains(&limits.takeover),
            "{}",
            limits.takeover
        );
        let after = broken_after(&mut liveness(), well(), 0).unwrap();
        assert!(after.abs_diff(limits.takeover) <= MS, "{after}");

        // Two of five nodes are not a majority.
        let two = Condition {
            running: 0b00011,
            well: 0b00011,
            ..well()
        };
        assert_eq!(broken_after(&mut liveness(), two, 0), None);
        let three = Condition {
            running: 0b10011,
            well: 0b10011,
            ..well()
        };
        assert!(broken_after(&mut liveness(), three, 0).is_some());
        // The witness and unreachable hosts are not candidates.
        let none = Condition {
            able: 0,
            serving: 0,
            ..well()
        };
        assert_eq!(broken_after(&mut liveness(), none, 0b00001), None);
    }

    #[test]
    fn a_partially_connected_node_excuses_nothing() {
        let bridged = Condition {
            hears: [0b00010, 0b00101, 0b11010, 0b10100, 0b01100],
            ..well()
        };
        assert!(broken_after(&mut liveness(), bridged, 0).is_some());

        let ring = Condition {
            hears: [0b10010, 0b00101, 0b01010, 0b10100, 0b01001],
            ..well()
        };
        assert_eq!(broken_after(&mut liveness(), ring, 0), None);
    }

    #[test]
    fn an_unreachable_owner_gets_extra_time() {
        let unreached = Condition {
            able: 0b01110,
            serving: 0b01110,
            ..well()
        };
        let limits = Limits::of(&Timing::of(Profile::Lan));
        let after = broken_after(&mut liveness(), unreached, 0b00001).unwrap();
        assert!(
            after.abs_diff(limits.takeover + limits.detection) <= MS,
            "{after}"
        );
    }

    #[test]
    fn each_excuse_ends_with_its_reason() {
        let unreached = Condition {
            able: 0b01110,
            serving: 0b01110,
            ..well()
        };

        let limits = Limits::of(&Timing::of(Profile::Lan));
        let delay = |excuse: Excuse, lasts: TrueTime| {
            let excuse = |time| {
                if time <= lasts {
                    excuse
                } else {
                    Excuse::default()
                }
            };
            let after = broken_despite(&mut liveness(), unreached, 0b00001, excuse)?;
            Some((after - limits.takeover - limits.detection + 500 * MS) / (1_000 * MS))
        };

        let with = |visibility| Excuse {
            visibility,
            ..Excuse::default()
        };
        let paused = Excuse {
            by_operator: true,
            ..Excuse::default()
        };
        let waiting = |waiting| Excuse {
            waiting,
            ..Excuse::default()
        };

        for excuse in [
            paused,
            with(Visibility::Unlocated),
            with(Visibility::Invisible),
            waiting(0b01110),
        ] {
            assert_eq!(delay(excuse, 7_000 * MS), Some(7), "{excuse:?}");
        }

        assert_eq!(delay(with(Visibility::ByTarget), TrueTime::MAX), Some(4));
        assert_eq!(delay(with(Visibility::AfterTarget), TrueTime::MAX), Some(2));
        assert_eq!(delay(with(Visibility::Unlocated), TrueTime::MAX), Some(60));
        assert_eq!(
            delay(waiting(0b00110), TrueTime::MAX),
            Some(0),
            "another candidate need not wait"
        );
    }

    #[test]
    fn downtime_before_an_abort_is_excused() {
        let mut excused = liveness();
        excused.restart(12_000 * MS);
        let after = broken_after(&mut excused, well(), 0).unwrap();
        let takeover = Limits::of(&Timing::of(Profile::Lan)).takeover;
        assert!(after.abs_diff(takeover + 2_000 * MS) <= MS, "{after}");
    }
}
