//! Termination signals from a user or a service manager.

use tokio::signal::unix::{Signal, SignalKind, signal};

/// Completes on Ctrl-C, SIGTERM or SIGHUP.
pub async fn interrupted() {
    Interrupts::new().next().await;
}

/// A stream of termination signals. A signal that arrives between two waits is not lost.
pub(crate) struct Interrupts([Option<Signal>; 3]);

impl Interrupts {
    /// Installs the signal handlers. Needs a tokio runtime.
    pub(crate) fn new() -> Self {
        let kinds = [
            SignalKind::interrupt(),
            SignalKind::terminate(),
            SignalKind::hangup(),
        ];
        Self(kinds.map(|kind| signal(kind).ok()))
    }

    /// Waits for the next signal.
    pub(crate) async fn next(&mut self) {
        let Self([interrupt, terminate, hangup]) = self;
        tokio::select! {
            () = received(interrupt) => {}
            () = received(terminate) => {}
            () = received(hangup) => {}
        }
    }
}

/// Waits for a signal. Never completes if its handler could not be installed.
async fn received(signal: &mut Option<Signal>) {
    match signal {
        Some(signal) => drop(signal.recv().await),
        None => std::future::pending().await,
    }
}
