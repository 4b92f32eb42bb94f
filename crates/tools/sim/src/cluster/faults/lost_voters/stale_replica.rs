//! Stories in which the Redis replica lacks acknowledged writes, and must not take over.

use super::{OWNER, SECOND, Telling, state};
use crate::clock::MS;
use crate::cluster::faults::kinds::ManagedRedisFault;
use crate::cluster::run_seed::SimulationRun;
use crate::runtime::Executor;

const STANDBY: usize = 1;

impl Telling {
    pub(super) fn leave_replica_behind(&mut self) {
        self.write_without_replica();
        self.isolate_owner();
    }

    pub(super) fn interrupt_rejoining_replica(&mut self) {
        self.write_without_replica();
        self.set_replication(true);

        let deadline = Executor::now() + 10 * SECOND;
        while !has_replica(&self.cluster) && Executor::now() < deadline {
            self.cluster.advance(MS);
        }
        self.set_replication(false);
        self.wait(400 * MS);
        self.isolate_owner();
    }

    pub(super) fn hang_redis_that_was_alone(&mut self) {
        self.lose(&[self.witness]);
        self.cut(OWNER, STANDBY);
        self.cluster.require_service(OWNER, 12 * SECOND);

        if let Some(managed) = &self.cluster.managed {
            managed.freeze(OWNER, ManagedRedisFault::ServerHangs, true);
        }
        self.wait(7 * SECOND);
        self.set_cut(OWNER, STANDBY, false);
        self.wait(15 * SECOND);
    }

    fn write_without_replica(&mut self) {
        self.cluster.wait_for_pair();
        self.set_replication(false);
        self.cluster.require_service(OWNER, 5 * SECOND);
        self.expect("the primary is alone", 0, |it| !has_replica(it));
    }

    fn set_replication(&self, works: bool) {
        if let Some(managed) = &self.cluster.managed {
            managed.with_server(STANDBY, |server| server.faults.cannot_sync = !works);
        }
    }

    fn isolate_owner(&mut self) {
        self.cut(OWNER, STANDBY);
        self.cut(OWNER, self.witness);
        self.expect_successor();
    }
}

fn has_replica(cluster: &SimulationRun) -> bool {
    let state = state(cluster, OWNER);
    let barrier = state
        .as_ref()
        .and_then(|it| it.redis.primary.as_ref()?.barrier.as_ref());
    barrier.is_some_and(|barrier| !barrier.replicas.is_empty())
}
