//! Runs in which one server of the managed Redis has the only good copy. `managed_check` judges
//! every appointment.

use crate::clock::{MS, TrueTime};
use crate::cluster::faults::kinds::{ManagedRedisFault, RedisImpairment};
use crate::cluster::managed::check::DISCARDED_MAX;
use crate::cluster::run_seed::SimulationRun;
use crate::runtime::Executor;
use twinsite_model::{NodeId, RedisMode};

/// Durations of a cut and of a silence. A good copy would take over within each.
const CUT: TrueTime = 12_000 * MS;
const SILENCE: TrueTime = 6_000 * MS;

impl SimulationRun {
    /// Makes the replica empty or stale, and then cuts the primary off and stops it. Finally
    /// empties a primary while its replica hangs.
    pub(super) fn check_bad_copy(
        &mut self,
        which: RedisImpairment,
        (owner, primary, replica): (NodeId, usize, usize),
    ) {
        self.impair(replica, which, owner);
        self.managed
            .iter_mut()
            .for_each(|managed| managed.start(replica));
        if which == RedisImpairment::Unsynchronised {
            self.run_with_requests(Executor::now() + DISCARDED_MAX + 2_000 * MS);
        }
        self.impair(primary, RedisImpairment::Unreached, owner);
        self.run_with_requests(Executor::now() + CUT);
        self.managed
            .iter()
            .for_each(|managed| managed.kill_server(primary));
        self.run_with_requests(Executor::now() + SILENCE);

        if let Some(managed) = &mut self.managed {
            managed.start(primary);
            managed.thaw(primary);
            managed.thaw(replica);
        }

        if which == RedisImpairment::Emptied
            && let Some((owner, primary, replica)) = self.wait_for_pair()
        {
            self.impair(primary, which, owner);
            if let Some(managed) = &mut self.managed {
                managed.freeze(replica, ManagedRedisFault::ServerHangs, true);
                managed.start(primary);
            }
            self.run_with_requests(Executor::now() + SILENCE);
        }
    }

    /// Chooses the surviving server after a disaster, as an operator would. A survivor that was the
    /// primary or its required replica, and still has data, must take over without this help.
    pub(in crate::cluster) fn discard_lost_redis_data(&mut self) {
        let mut kept = self.server_places();
        kept.retain(|place| !self.disaster.lost.contains(place));
        let (&[survivor], Some(state), Some(managed)) =
            (&*kept, self.leader_state(), &self.managed)
        else {
            return;
        };

        let last = state.redis.primary.as_ref();
        let mut is_good = last.is_some_and(|last| {
            last.node == self.nodes[survivor].id || last.mode == RedisMode::Paired
        });
        managed.with_server(survivor, |server| is_good &= !server.is_empty());
        if !is_good {
            self.switch_redis(survivor);
        }
    }
}
