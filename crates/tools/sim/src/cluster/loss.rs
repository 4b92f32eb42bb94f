//! A healthy cluster whose sites are 10 ms apart and lose packets. Every move in it is needless.

use super::report::Run;
use super::run_seed::SimulationRun;
use super::world::streams::Streams;
use crate::clock::{MS, nanos};
use std::time::Duration;
use twinsite_model::Profile;

/// The effects of the lost packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LossOutcome {
    pub moves: u64,
    /// Number of times that a node began to serve, after a move or after its lease had expired.
    pub interruptions: u64,
    pub elections: u64,
}

/// Simulates one node at each site and a witness. `lost` is the number of lost packets per
/// thousand, in each direction.
pub fn simulate_loss(
    seed: u64,
    profile: Profile,
    lost: u32,
    duration: Duration,
) -> Result<LossOutcome, String> {
    simulate(seed, profile, Streams::new(lost, true), duration)
}

fn simulate(
    seed: u64,
    profile: Profile,
    streams: Streams,
    duration: Duration,
) -> Result<LossOutcome, String> {
    let run = Run::of(seed);
    let mut spec = super::plan::base();
    spec.nodes.retain(|node| [1, 3, 5].contains(&node.id.0));
    run.inside(|| {
        let mut cluster = SimulationRun::calm_with(profile, &run, spec);
        // The address is placed, and the leadership leaves its site.
        cluster.pass(30_000 * MS)?;
        cluster.answering().ok_or("no node serves the address")?;

        let before = cluster.totals();
        cluster.net.use_streams(streams);
        for _ in 0..duration.as_secs() {
            cluster.pass(nanos(Duration::from_secs(1)))?;
        }

        let after = cluster.totals();
        cluster.net.close();
        Ok(LossOutcome {
            moves: after.moves - before.moves,
            interruptions: after.interruptions - before.interruptions,
            elections: after.elections - before.elections,
        })
    })
}

impl SimulationRun {
    fn totals(&self) -> LossOutcome {
        let of_nodes = self.nodes.iter().filter_map(|node| {
            node.peek(|raft| (raft.state().moves.0, raft.status().borrow().term))
        });
        let (moves, elections) = of_nodes.max().unwrap_or_default();
        LossOutcome {
            moves,
            interruptions: self.addresses.taken_over,
            elections,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_survives_the_loss_that_stalls_one_connection() {
        let with_rings = |seed, has_rings| {
            simulate(
                seed,
                Profile::Region,
                Streams::new(40, has_rings),
                Duration::from_mins(3),
            )
            .unwrap()
            .interruptions
        };
        let seed = (1..=10)
            .find(|seed| with_rings(*seed, false) > 0)
            .expect("one connection bears this loss, so the test shows nothing");
        assert_eq!(with_rings(seed, true), 0);
    }
}
