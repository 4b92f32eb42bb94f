//! The simulated endpoint's barrier. It asks the replicas for the writes, where the real one waits
//! for their markers.

use super::{Endpoint, EndpointWrite};
use crate::clock::{MS, TrueTime};
use crate::runtime::{Executor, SimRuntime};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;
use twinsite_cluster_tasks::{HeldPermit, NodeRuntime, PermitClient};
use twinsite_consensus::AsyncRuntime;
use twinsite_model::{BarrierStall, BarrierTerms};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time for which a replica may keep a write waiting, while the primary responds.
const STALL_TIME: TrueTime = 1_000 * MS;

pub(super) struct HeldWrite {
    done: EndpointWrite,
    /// The replicas that are known to have it.
    confirmed: BTreeSet<SocketAddr>,
    /// The time of the primary's reply.
    since: TrueTime,
}

impl Endpoint {
    pub(super) fn hold(&self, done: EndpointWrite) {
        self.held.lock().push(HeldWrite {
            done,
            confirmed: BTreeSet::new(),
            since: Executor::now(),
        });
    }

    /// Acknowledges the writes that every replica has, and reports the replicas that stall.
    pub(super) async fn release_held_writes(self) {
        loop {
            SimRuntime::sleep(POLL_INTERVAL).await;
            let mut stall = BarrierStall::default();

            if let Some(permit) = self.permit()
                && let Some(terms) = &permit.barrier
            {
                // The real endpoint repeats or fails the writes at a former primary.
                self.held.lock().retain(|it| it.done.under == permit.token);
                self.release(&permit, terms);
                stall = self.find_stall(terms);
                self.ask_replicas(terms);
            }
            self.servers.record_stall(self.peers.node, stall);
        }
    }

    fn release(&self, permit: &HeldPermit, terms: &BarrierTerms) {
        if SimRuntime::boot_now() >= permit.until {
            return;
        }

        let mut held = self.held.lock();
        let is_safe =
            |it: &mut HeldWrite| terms.replicas.iter().all(|at| it.confirmed.contains(at));
        let released = held.extract_if(.., is_safe).map(|it| EndpointWrite {
            is_synchronous: true,
            ..it.done
        });
        self.events().acknowledged.extend(released);
    }

    /// The primary's reply to a much later write shows that it still works.
    fn find_stall(&self, terms: &BarrierTerms) -> BarrierStall {
        let held = self.held.lock();
        let newest = held
            .last()
            .filter(|it| Executor::now() - it.since < STALL_TIME);
        let is_stalled = |at: &SocketAddr| {
            let oldest = held.iter().find(|it| !it.confirmed.contains(at));
            let both = oldest.zip(newest);
            both.is_some_and(|(oldest, newest)| newest.done.written >= oldest.since + STALL_TIME)
        };

        BarrierStall {
            version: terms.version,
            replicas: terms.replicas.iter().copied().filter(is_stalled).collect(),
        }
    }

    fn ask_replicas(&self, terms: &BarrierTerms) {
        for at in terms.replicas.iter().copied() {
            let held = self.held.lock();
            let lacking = held.iter().filter(|it| !it.confirmed.contains(&at));
            let mut writes: Vec<_> = lacking.map(|it| (it.done.write, it.done.written)).collect();
            if writes.is_empty() {
                continue;
            }

            let endpoint = self.clone();
            drop(SimRuntime::spawn(async move {
                let present = endpoint
                    .servers
                    .ask(endpoint.peers.node, at, move |server| {
                        writes.retain(|write| server.has_write(*write));
                        writes
                    });
                let present: BTreeSet<_> = present.await.into_iter().flatten().collect();

                for held in &mut *endpoint.held.lock() {
                    if present.contains(&(held.done.write, held.done.written)) {
                        held.confirmed.insert(at);
                    }
                }
            }));
        }
    }
}
