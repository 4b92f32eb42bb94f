//! A model of a node's guardian. It kills a hung node and removes the node's addresses from the
//! kernel after the process exits. It then broadcasts the release with the real
//! `broadcast_releases`.

use super::kernel::Kernel;
use super::net::NetHandle;
use crate::runtime::{ProcessId, SimRuntime, spawn};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use twinsite_cluster_tasks::{GuardianApi, NodeRuntime, broadcast_releases};
use twinsite_consensus::AsyncRuntime;
use twinsite_controller::{Release, ReleaseSource};
use twinsite_guardian::{GuardianError, HeldAddress};
use twinsite_model::{BootTime, FloatingIpName, Incarnation, Token};

#[derive(Debug, Clone, Copy)]
struct Entry {
    token: Token,
    incarnation: Incarnation,
    /// The time from which a silent node is killed.
    expiring: BootTime,
    /// The time from which even a running node is killed.
    overdue: BootTime,
}

#[derive(Default)]
struct WatchState {
    entries: BTreeMap<FloatingIpName, Entry>,
    /// Whether a lease is about to expire.
    is_expiring: bool,
    /// The node's process must be killed.
    hangs: bool,
}

impl WatchState {
    /// Compares the deadlines with the present time. Returns the next deadline.
    fn update(&mut self, now: BootTime) -> Option<BootTime> {
        self.is_expiring = self.entries.values().any(|entry| entry.expiring <= now);
        self.hangs |= self.entries.values().any(|entry| entry.overdue <= now);

        let deadlines = self
            .entries
            .values()
            .flat_map(|entry| [entry.expiring, entry.overdue]);
        deadlines.filter(|deadline| *deadline > now).min()
    }
}

/// A guardian. It runs as long as its machine has power.
#[derive(Clone)]
pub(crate) struct Guardian {
    process: ProcessId,
    kernel: Kernel,
    end: NetHandle,
    speaks_too_soon: bool,
    watched: Arc<Mutex<WatchState>>,
    again: Arc<Notify>,
}

impl Guardian {
    /// Starts the guardian in its own process.
    pub(super) fn start(
        process: ProcessId,
        kernel: Kernel,
        end: NetHandle,
        speaks_too_soon: bool,
    ) -> Self {
        let this = Self {
            process,
            kernel,
            end,
            speaks_too_soon,
            watched: Arc::default(),
            again: Arc::default(),
        };
        drop(spawn(process, this.clone().watch()));
        this
    }

    fn watched(&self) -> MutexGuard<'_, WatchState> {
        self.watched.lock()
    }

    /// Detects a hung node.
    async fn watch(self) {
        loop {
            let now = SimRuntime::boot_now();
            let next = self.watched().update(now);
            let wait = next.map_or(Duration::from_secs(60), |next| next.since(now));
            tokio::select! {
                biased;
                () = self.again.notified() => {}
                () = SimRuntime::sleep(wait) => {}
            }
        }
    }

    /// Whether the node must be killed now. As with the real guardian, a running node gets the time
    /// to release an expired address by itself.
    pub(super) fn must_kill(&self, is_silent: bool) -> bool {
        let mut watched = self.watched();
        let is_overdue = std::mem::take(&mut watched.hangs);
        is_overdue || (is_silent && watched.is_expiring)
    }

    /// Handles the exit of the node's process, after a detection delay.
    pub(super) fn node_ended(&self, incarnation: Incarnation, after: Duration) {
        let this = self.clone();
        drop(spawn(self.process, async move {
            SimRuntime::sleep(after).await;
            this.clear(incarnation);
        }));
    }

    /// Removes all addresses of an incarnation from the kernel and notifies the cluster. Runs
    /// before the next incarnation starts, at the latest.
    pub(super) fn clear(&self, ended: Incarnation) {
        let entries: Vec<_> = self
            .watched()
            .entries
            .extract_if(.., |_, entry| entry.incarnation <= ended)
            .collect();
        self.again.notify_one();

        let mut releases = Vec::new();
        for (ip, entry) in entries {
            if !self.speaks_too_soon {
                self.kernel.silence(&ip, Some(entry.token));
            }
            let release = Release {
                ip,
                node: self.end.node,
                incarnation: entry.incarnation,
                token: entry.token,
                by: ReleaseSource::Guardian,
            };
            releases.push(release);
        }

        if !releases.is_empty() {
            drop(spawn(
                self.process,
                broadcast_releases::<SimRuntime, _>(self.end.clone(), releases),
            ));
        }
    }

    /// Whether the guardian watches this token.
    pub(super) fn knows(&self, ip: &FloatingIpName, token: Token) -> bool {
        self.watched()
            .entries
            .get(ip)
            .is_some_and(|entry| entry.token == token)
    }

    /// Returns the connection of one node incarnation to this guardian.
    pub(super) fn line(&self, incarnation: Incarnation) -> SimGuardianLink {
        SimGuardianLink {
            guardian: self.clone(),
            incarnation,
        }
    }
}

/// The connection of one node incarnation to its guardian.
pub(super) struct SimGuardianLink {
    guardian: Guardian,
    incarnation: Incarnation,
}

impl GuardianApi for SimGuardianLink {
    fn holding(
        &self,
        holding: HeldAddress,
        until: BootTime,
        slack: Duration,
    ) -> Result<(), GuardianError> {
        let token = holding.token;
        let incarnation = self.incarnation;
        let entry = Entry {
            token,
            incarnation,
            expiring: until - slack,
            overdue: until + slack / 2,
        };
        self.guardian.watched().entries.insert(holding.ip, entry);
        self.guardian.again.notify_one();
        Ok(())
    }

    fn released(&self, ip: &FloatingIpName, token: Token) -> Result<(), GuardianError> {
        self.guardian
            .watched()
            .entries
            .retain(|name, entry| name != ip || entry.token > token);
        self.guardian.again.notify_one();
        Ok(())
    }
}
