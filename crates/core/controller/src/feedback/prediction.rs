//! Predicts the outage of an address: from the statistics of past moves if there are enough, and
//! otherwise from the timings.

use crate::evidence::links;
use crate::evidence::view::View;
use crate::evidence::voters::{self, VoterCount};
use crate::moves::names;
use crate::moves::placement::RESTART_WAIT;
use std::time::Duration;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::spec::Reach;
use twinsite_model::state::failover_stats::{DurationPercentiles, MoveTrigger};
use twinsite_model::{FailoverStats, NodeId};

/// A predicted duration and its basis.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Prediction {
    /// The estimated duration.
    pub about: Duration,
    /// Number of past moves that gave the estimate; 0 if it is based on the timings alone.
    pub moves: u32,
}

impl Prediction {
    /// Creates a prediction that no measured move supports.
    pub(crate) const fn by_timings(about: Duration) -> Self {
        Self { about, moves: 0 }
    }

    fn measured(spread: DurationPercentiles) -> Self {
        Self {
            about: spread.median,
            moves: u32::try_from(spread.count).unwrap_or(u32::MAX),
        }
    }

    /// Adds a wait that precedes the predicted time.
    pub(crate) fn after(self, wait: Duration) -> Self {
        Self {
            about: wait + self.about,
            ..self
        }
    }
}

/// Usual time of a commit: a round trip between two sites, and a write to disk.
const USUAL_COMMIT_TIME: Duration = Duration::from_millis(10);

/// Time that providers state for a move. It stands in until one is measured.
const DOCUMENTED_PROVIDER_TIME: Duration = Duration::from_mins(1);

/// Time until the name servers show a changed record. It stands in until one is measured.
const USUAL_RECORD_TIME: Duration = Duration::from_secs(10);

/// Estimates the time from the fence until the clients arrive at the target. For a name, that
/// includes the TTL.
pub(crate) fn usual_handover(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    target: Option<NodeId>,
) -> Prediction {
    route_change(view, ip, target).after(names::ttl(view, ip))
}

/// Estimates the time until the route leads to the target: four commits, or the work of a provider.
fn route_change(view: &View<'_>, ip: &FloatingIpSpec, target: Option<NodeId>) -> Prediction {
    if !ip.reach().needs_calls() {
        return Prediction::by_timings(4 * USUAL_COMMIT_TIME);
    }

    let addresses = [Some(ip), view.spec.spare_for(ip)].into_iter().flatten();
    let newest_time = |node| {
        let results = addresses
            .clone()
            .filter_map(|ip| view.state.move_result(&ip.name, node));
        let timed = results.filter(|result| result.took.is_some());
        timed.max_by_key(|result| result.passed_at)?.took
    };
    if let Some(took) = target.and_then(newest_time) {
        return Prediction {
            about: took,
            moves: 1,
        };
    }

    // Without a measurement of the target, the slowest candidate stands in.
    let candidates = view.spec.candidates(ip);
    let measured: Vec<_> = candidates.filter_map(|node| newest_time(node.id)).collect();
    match measured.iter().max() {
        Some(took) => Prediction {
            about: *took,
            moves: u32::try_from(measured.len()).unwrap_or(u32::MAX),
        },
        None if ip.is_name() => Prediction::by_timings(USUAL_RECORD_TIME),
        None => Prediction::by_timings(DOCUMENTED_PROVIDER_TIME),
    }
}

/// Predicts the outage of a move whose owner releases the address: after a crash, or as planned.
pub(crate) fn after_release(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    target: Option<NodeId>,
    failover_stats: &FailoverStats,
    trigger: MoveTrigger,
) -> Prediction {
    let after_wait = |wait| usual_handover(view, ip, target).after(wait);
    match (ip.reach(), trigger) {
        // In a planned move of a name, both hosts serve throughout.
        (Reach::Name, MoveTrigger::Planned) => return Prediction::by_timings(Duration::ZERO),
        (Reach::Name, _) => return after_wait(names::delay(view)),
        // The statistics mix all addresses, and a provider takes far longer than the cluster.
        (Reach::Routed, MoveTrigger::Released) => return after_wait(RESTART_WAIT),
        (Reach::Routed, _) => return after_wait(Duration::ZERO),
        (Reach::Leased | Reach::Fixed, _) => {}
    }

    match failover_stats.handover(trigger) {
        Some(handover) => Prediction::measured(handover),
        None => usual_handover(view, ip, target),
    }
}

/// Predicts the outage when the owner's host goes silent. It always includes the full wait for the
/// lease, regardless of past moves.
pub(crate) fn after_silence(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    target: Option<NodeId>,
    failover_stats: &FailoverStats,
) -> Prediction {
    let arrival = match failover_stats.arrival() {
        Some(arrival) if !ip.reach().needs_calls() => Prediction::measured(arrival),
        _ => usual_handover(view, ip, target),
    };
    if ip.reach().is_cached() {
        return arrival.after(names::delay(view));
    }
    arrival.after(view.timing.wait())
}

/// Number of round trips to a quorum in a failover: three commits, and two quorum rounds for the
/// target's first renewal. Each may first wait for a request that is in flight.
const FAILOVER_ROUND_TRIPS: u32 = 10;
/// Number of round trips until the target has learnt of the address, and has its lease.
const TARGET_ROUND_TRIPS: u32 = 3;
/// Number of round trips in an election: the pre-vote, the vote, and the first commit.
const ELECTION_ROUND_TRIPS: u32 = 3;

/// The time that the voters need for a failover now. Past moves may have had a nearer quorum, or
/// needed no election.
pub(crate) struct QuorumDelays(Duration);

impl QuorumDelays {
    /// `survivors` are the voters without the owner. `leader` is `None` if the owner leads.
    pub(crate) fn of(
        view: &View<'_>,
        survivors: &VoterCount,
        leader: Option<NodeId>,
        target: NodeId,
    ) -> Self {
        let all = || {
            survivors
                .sound
                .iter()
                .chain(survivors.unsound.keys())
                .copied()
        };
        let slowest_write = all().map(|voter| voters::write_time(view, voter)).max();
        // The database commits in two phases.
        let storing = 2 * slowest_write.unwrap_or_default();
        let commit = |leader| survivors.quorum_round_trip(view, leader) + storing;
        let failover = |leader| {
            FAILOVER_ROUND_TRIPS * commit(leader)
                + TARGET_ROUND_TRIPS * links::response_time(view, leader, target)
        };
        if let Some(leader) = leader {
            return Self(failover(leader));
        }

        // Any survivor may win, and the first one to stand may be refused.
        let silence = view.timing.election_max + 2 * view.timing.heartbeat;
        let times = all().map(|winner| ELECTION_ROUND_TRIPS * commit(winner) + failover(winner));
        Self(silence + times.max().unwrap_or_default())
    }

    /// Extends a prediction that leaves no time for these delays beside the `wait` for the lease.
    pub(crate) fn apply(&self, prediction: Prediction, wait: Duration) -> Prediction {
        if prediction.moves == 0 {
            let unusual = self.0.saturating_sub(4 * USUAL_COMMIT_TIME);
            return Prediction::by_timings(prediction.about + unusual);
        }

        Prediction {
            about: prediction.about.max(wait + self.0),
            ..prediction
        }
    }
}
