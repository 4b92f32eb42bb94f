//! Injects faults into the managed Redis.

use crate::clock::MS;
use crate::cluster::faults::kinds::ManagedRedisFault;
use crate::cluster::pending::{FaultRepair, RESTART_MAX};
use crate::cluster::run_seed::SimulationRun;
use crate::cluster::world::operators::operate;
use crate::runtime::spawn;
use std::sync::Arc;
use twinsite_controller::OperatorAction;

impl SimulationRun {
    /// Injects a fault into the managed Redis, if the run has one.
    pub(crate) fn inject_managed_redis_fault(&mut self, which: ManagedRedisFault) {
        let place = self.random.usize(..self.nodes.len());
        let Some(managed) = &mut self.managed else {
            return;
        };

        match which {
            ManagedRedisFault::ServerKilled => {
                managed.kill_server(place);
                self.undo_later(place, FaultRepair::StartRedis, RESTART_MAX);
            }
            ManagedRedisFault::EndpointKilled => {
                managed.end_endpoint(place);
                self.undo_later(place, FaultRepair::StartRedis, RESTART_MAX);
            }
            ManagedRedisFault::ServerHangs | ManagedRedisFault::EndpointHangs => {
                managed.freeze(place, which, true);

                // Some servers must hang for longer than their nodes wait.
                let is_server = which == ManagedRedisFault::ServerHangs;
                let duration_max = if is_server { 9_000 * MS } else { 3_000 * MS };
                self.undo_later(place, FaultRepair::ThawRedis, duration_max);
            }
            ManagedRedisFault::Switched => self.switch_redis(place),
            ManagedRedisFault::Impaired(which) => self.impair_redis(which),
        }
    }

    /// Requests, as an operator, that the server at `place` becomes primary.
    pub(super) fn switch_redis(&mut self, place: usize) {
        let Some((_, controller_task, process)) = self.some_leader() else {
            return;
        };

        let to = self.nodes[place].id;
        let heard = Arc::clone(&self.heard);
        self.managed
            .iter_mut()
            .for_each(|managed| managed.kept.record_request(to));
        drop(spawn(process, async move {
            let action = OperatorAction::SwitchRedis {
                to,
                why: "wanted".to_owned(),
            };
            let answer = operate(&controller_task, action).await;
            heard.lock().push(answer);
        }));
    }
}
