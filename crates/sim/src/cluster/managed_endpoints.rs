//! Endpoints of the managed Redis, each a process of its own beside its node, and meeting servers that write through them without a
//! pause. What a meeting server was answered is put down, for it must not get lost unsaid.

use super::managed_servers::Servers;
use crate::clock::TrueTime;
use crate::runtime::{Executor, MachineId, ProcessId, SimRuntime, spawn};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use twinsite_agents::{Guidance, Machine, Permits};
use twinsite_consensus::AsyncRuntime;
use twinsite_model::{BootTime, NodeId, RedisLife, Token};

/// How long a line of the node, or to it, is on its way.
const LINE_MAX: Duration = Duration::from_millis(10);
/// How long it takes an endpoint to find the line of its node's next life.
const FOUND_WITHIN: Duration = Duration::from_millis(150);

/// A write that a meeting server knows to be done.
#[derive(Debug, Clone, Copy)]
pub(super) struct Acknowledged {
    pub(super) write: u64,
    /// When the server had it.
    pub(super) written: TrueTime,
    pub(super) by: NodeId,
    pub(super) under: Token,
    /// The life of the server that did it.
    pub(super) life: RedisLife,
}

/// What happened at endpoints since somebody looked: answers that count, and how many did not, for the permit had ended.
pub(super) type Story = (Vec<Acknowledged>, u64);

/// The right to use a server.
#[derive(Debug, Clone, Copy)]
struct Use {
    server: SocketAddr,
    token: Token,
    until: BootTime,
}

/// An endpoint. Clones are the same one.
#[derive(Clone)]
pub(super) struct Endpoint {
    node: NodeId,
    servers: Servers,
    /// Where the node says what to do; each of its lives has one of its own.
    line: watch::Receiver<Option<Permits>>,
    may: Arc<Mutex<Option<Use>>>,
    story: Arc<Mutex<Story>>,
    write_every: Duration,
    /// A mistake: the end of the permit is looked at when a command goes, not when its answer comes.
    looks_too_early: bool,
}

impl Endpoint {
    /// Starts one on a machine, with somebody who writes.
    pub(super) fn start(
        machine: MachineId,
        node: NodeId,
        servers: Servers,
        line: watch::Receiver<Option<Permits>>,
        story: Arc<Mutex<Story>>,
        (write_every, looks_too_early): (Duration, bool),
    ) -> ProcessId {
        let process = Executor::add_process(machine);
        let endpoint = Self { node, servers, line, may: Arc::default(), story, write_every, looks_too_early };
        drop(spawn(process, endpoint.clone().obey(Executor::random())));
        drop(spawn(process, endpoint.write(Executor::random())));
        process
    }

    fn may(&self) -> MutexGuard<'_, Option<Use>> {
        self.may.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn story(&self) -> MutexGuard<'_, Story> {
        self.story.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Does what the node says. When that ends, what was permitted is so to its end.
    async fn obey(mut self, mut random: fastrand::Rng) {
        let mut pause = async move |most: Duration| {
            SimRuntime::sleep(Duration::from_nanos(random.u64(..=most.as_nanos() as u64))).await;
        };
        loop {
            let permits = self.line.borrow_and_update().clone();
            let Some(permits) = permits else {
                if self.line.changed().await.is_err() {
                    return;
                }
                continue;
            };
            pause(FOUND_WITHIN).await;
            let mut guidance = permits.guidance();
            loop {
                let said = guidance.borrow_and_update().clone();
                pause(LINE_MAX).await;
                match said {
                    Guidance::Stop { upto: None } => {}
                    Guidance::Stop { upto: Some(upto) } => {
                        *self.may() = None;
                        pause(LINE_MAX).await;
                        permits.obeyed(upto);
                    }
                    Guidance::Use { server, token, until } => {
                        *self.may() = Some(Use { server, token, until });
                    }
                }
                tokio::select! {
                    biased;
                    _ = self.line.changed() => break,
                    Ok(()) = guidance.changed() => {}
                }
            }
        }
    }

    async fn write(self, mut random: fastrand::Rng) {
        let pause = 2 * self.write_every.as_nanos() as u64;
        loop {
            SimRuntime::sleep(Duration::from_nanos(random.u64(..=pause))).await;
            let may = *self.may();
            if let Some(way) = may.filter(|may| SimRuntime::boot_now() < may.until) {
                drop(SimRuntime::spawn(self.clone().write_once(way)));
            }
        }
    }

    async fn write_once(self, way: Use) {
        let write = Executor::number();
        let done = self.servers.ask(self.node, way.server, move |server| server.write(write)).await;
        let Some(Some((written, life))) = done else { return };
        let permits = |may: Use| may.token == way.token && SimRuntime::boot_now() < may.until;
        let counts = self.looks_too_early || self.may().is_some_and(permits);
        let mut story = self.story();
        if counts {
            let (by, under) = (self.node, way.token);
            story.0.push(Acknowledged { write, written, by, under, life });
        } else {
            story.1 += 1;
        }
    }
}
