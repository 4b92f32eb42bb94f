//! Injects faults into the managed Redis.

use super::life::Life;
use super::managed::Trouble;
use super::pending::{RESTART_MAX, Undo};
use super::people::operate;
use crate::clock::MS;
use crate::runtime::spawn;
use std::sync::{Arc, PoisonError};
use twinsite_controller::OperatorAction;

impl Life {
    /// Injects a fault into the managed Redis, if the run has one.
    pub(super) fn trouble_managed(&mut self, which: Trouble) {
        let place = self.random.usize(..self.nodes.len());
        let Some(managed) = &mut self.managed else { return };
        match which {
            Trouble::ServerKilled => {
                let server = managed.hosts[place].as_ref().and_then(|host| host.server);
                if let Some(at) = server {
                    managed.servers.kill(at, false);
                }
                self.undo_later(place, Undo::StartRedis, RESTART_MAX);
            }
            Trouble::EndpointKilled => {
                managed.end_endpoint(place);
                self.undo_later(place, Undo::StartRedis, RESTART_MAX);
            }
            Trouble::ServerHangs | Trouble::EndpointHangs => {
                managed.freeze(place, which, true);
                self.undo_later(place, Undo::ThawRedis, 3_000 * MS);
            }
            Trouble::Switched => {
                let Some((_, brain, process)) = self.some_leader() else { return };
                let (to, heard) = (self.nodes[place].id, Arc::clone(&self.heard));
                drop(spawn(process, async move {
                    let action = OperatorAction::SwitchRedis { to, why: "wanted".to_owned() };
                    let answer = operate(&brain, action).await;
                    heard.lock().unwrap_or_else(PoisonError::into_inner).push(answer);
                }));
            }
        }
    }
}
