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
    /// The deadline by which the node must renew, or be killed.
    overdue: BootTime,
}

#[derive(Default)]
struct WatchState {
    entries: BTreeMap<FloatingIpName, Entry>,
    /// The node's process must be killed.
    hangs: bool,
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
            let next = self
                .watched()
                .entries
                .values()
                .map(|entry| entry.overdue)
                .min();
            let now = SimRuntime::boot_now();
            if next.is_some_and(|next| next <= now) {
                self.watched().hangs = true;
            }

            let wait = next
                .filter(|next| *next > now)
                .map_or(Duration::from_secs(60), |next| next.since(now));
            tokio::select! {
                biased;
                () = self.again.notified() => {}
                () = SimRuntime::sleep(wait) => {}
            }
        }
    }

    /// Whether the node must be killed now.
    pub(super) fn take_hang_flag(&self) -> bool {
        std::mem::take(&mut self.watched().hangs)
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
            overdue: until - slack,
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
        Ok(())
    }
}
