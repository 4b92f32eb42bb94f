//! SIGHUP reloads the node, as it does nginx and keepalived.
//!
//! Its sender knows a PID, and so may a supervisor. Only a service manager can be told of the
//! successor's. Without one, the first process therefore stays as a stand-in, which passes signals
//! on and ends with the node.

use super::protocol::{ControlStream, Response};
use crate::error::NodeError;
use crate::tasks::host_setup::installed::replacement;
use rustix::process::{Pid, Signal, kill_process};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// The PID of the stand-in, for its successors.
pub(super) const STAND_IN_VARIABLE: &str = "TWINSITE_STAND_IN";
const SUCCESSOR_POLL_INTERVAL: Duration = Duration::from_millis(50);
const STAND_IN_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Whether a reload that SIGHUP began is running.
static IS_SIGNALLED: AtomicBool = AtomicBool::new(false);

/// Runs `twinsite reload` at a signal, so that the installed program checks the files first.
pub(in crate::tasks) async fn follow_hangups(config_file: PathBuf) {
    let Ok(mut hangups) = signal(SignalKind::hangup()) else {
        return;
    };

    while hangups.recv().await.is_some() {
        if IS_SIGNALLED.swap(true, Ordering::Relaxed) {
            continue;
        }

        let config_file = config_file.clone();
        // The command outlives this runtime.
        std::thread::spawn(move || {
            match run_reload(&config_file) {
                Ok(()) => tracing::info!("reloaded after SIGHUP"),
                Err(error) => tracing::error!(%error, "the reload after SIGHUP failed"),
            }
            IS_SIGNALLED.store(false, Ordering::Relaxed);
        });
    }
}

fn run_reload(config_file: &Path) -> io::Result<()> {
    let installed = replacement().map_or_else(std::env::current_exe, Ok)?;
    let output = Command::new(installed)
        .args(["reload", "--config"])
        .arg(config_file)
        .stdin(Stdio::null())
        .output()?;
    if output.status.success() {
        return Ok(());
    }

    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(stderr.trim().to_owned()))
}

/// Whether this process must stay as a stand-in after the running reload.
pub(super) fn needs_stand_in() -> bool {
    IS_SIGNALLED.load(Ordering::Relaxed)
        && std::env::var_os("NOTIFY_SOCKET").is_none()
        && running_stand_in().is_none()
}

fn running_stand_in() -> Option<Pid> {
    Pid::from_raw(std::env::var(STAND_IN_VARIABLE).ok()?.parse().ok()?)
        .filter(|pid| is_running(*pid))
}

/// Passes SIGHUP, and SIGTERM once `ended` is cancelled, to the present node. Returns when no node
/// runs any more. That is an error unless this process was told to end.
pub(super) async fn stand_in(data: &Path, ended: &CancellationToken) -> Result<(), NodeError> {
    let failed = |source| NodeError::System {
        what: "catch signals",
        source,
    };

    // One listener serves all rounds, so a SIGHUP between two nodes reaches the next one.
    let mut hangups = signal(SignalKind::hangup()).map_err(failed)?;
    // The process that last listened on the control socket. Each further reload replaces it.
    let mut node = None;

    loop {
        // A reloading node lives until its successor listens. So no node is left if the last one
        // had exited before this attempt to connect fails.
        let has_exited = node.is_none_or(|pid| !is_running(pid));
        let Ok(mut stream) = ControlStream::connect(data).await else {
            if has_exited && ended.is_cancelled() {
                return Ok(());
            }
            if has_exited {
                return Err(NodeError::Reload(
                    "the successor has ended; see its log".to_owned(),
                ));
            }
            tokio::time::sleep(SUCCESSOR_POLL_INTERVAL).await;
            continue;
        };

        node = stream
            .peer_pid()
            .and_then(|pid| Pid::from_raw(pid.cast_signed()));

        forward_signals(&mut stream, node, &mut hangups, ended).await;
    }
}

/// Passes each SIGHUP and one SIGTERM to a node, until it closes its control stream.
async fn forward_signals(
    stream: &mut ControlStream,
    node: Option<Pid>,
    hangups: &mut tokio::signal::unix::Signal,
    ended: &CancellationToken,
) {
    let mut is_stopping = false;
    loop {
        let signal = tokio::select! {
            // The node sends nothing unasked, so the stream only shows when it stops.
            _closed = stream.receive::<Response>() => return,
            Some(()) = hangups.recv() => Signal::HUP,
            () = ended.cancelled(), if !is_stopping => Signal::TERM,
        };
        is_stopping |= signal == Signal::TERM;
        if let Some(pid) = node {
            kill_process(pid, signal).ok(); // it may just have exited
        }
    }
}

/// Cancels `ended` when this process's stand-in has exited, so that one signal stops all former
/// processes.
pub(super) async fn end_with_stand_in(ended: CancellationToken) -> Option<()> {
    let stand_in = running_stand_in()?;
    while is_running(stand_in) {
        tokio::time::sleep(STAND_IN_POLL_INTERVAL).await;
    }
    ended.cancel();
    Some(())
}

/// A process that has exited stays listed until its parent collects it.
fn is_running(pid: Pid) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"));
    status.is_ok_and(|status| !status.contains("State:\tZ"))
}
