//! The control interface of a running simulator. A request and its response are one line of JSON
//! each. They use a Unix socket that only the simulator's user can access.

use crate::shared::SimulatorContext;
use crate::view::{View, view};
use crate::world::{Status, TaskId};
use serde::{Deserialize, Serialize};
use std::fs::Permissions;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream as Stream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use twinsite_provider_faults::faults::ScheduledApiFault;

/// File name of the socket in the simulator's folder.
pub const SOCKET: &str = "control.sock";
/// Maximum size of a request or response, in bytes. 2,000 faults and 1,000 addresses fit.
const LINE_MAX: u64 = 1 << 20;
/// Timeout for sending a request and reading the response.
const ASKING_MAX: Duration = Duration::from_secs(5);
/// Maximum number of concurrent clients. Further clients wait.
const ASKERS_MAX: usize = 16;

/// A control request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SimulatorRequest {
    /// Returns the current state.
    View,
    /// Injects a fault.
    #[serde(rename = "trouble")]
    Fault(ScheduledApiFault),
    /// Clears one fault by number, or all faults.
    Heal(Option<u64>),
    /// Ends an unfinished task. `done` routes the address.
    EndTask {
        /// The task to end.
        task: TaskId,
        /// The final state to give it.
        status: Status,
    },
}

/// The response to a control request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SimulatorResponse {
    /// The current state.
    View(Box<View>),
    /// Success, with a line that describes the result.
    Done(String),
    /// Rejection, with a line that gives the reason.
    Refused(String),
}

/// Failure to reach the simulator.
#[derive(Debug, thiserror::Error)]
#[error(
    "{}: {source}; no simulator responds there: start one, or give its folder with --directory",
    path.display()
)]
pub struct ControlSocketError {
    path: PathBuf,
    source: io::Error,
}

/// Sends a request to the simulator that owns this folder.
pub fn ask(
    directory: &Path,
    request: &SimulatorRequest,
) -> Result<SimulatorResponse, ControlSocketError> {
    let path = directory.join(SOCKET);
    let exchange = || -> io::Result<SimulatorResponse> {
        let mut stream = Stream::connect(&path)?;
        stream.set_read_timeout(Some(ASKING_MAX))?;
        stream.set_write_timeout(Some(ASKING_MAX))?;
        stream.write_all(&line(request)?)?;
        let mut answer = String::new();
        BufReader::new(stream.take(LINE_MAX)).read_line(&mut answer)?;
        Ok(serde_json::from_str(&answer)?)
    };
    exchange().map_err(|source| ControlSocketError { path, source })
}

fn line(message: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    Ok(line)
}

pub(crate) fn execute(request: SimulatorRequest, shared: &SimulatorContext) -> SimulatorResponse {
    let outcome = match request {
        SimulatorRequest::View => return SimulatorResponse::View(Box::new(view(shared))),
        SimulatorRequest::Fault(fault) => inject_fault(fault, shared),
        SimulatorRequest::Heal(number) => match (shared.state().schedule.end(number), number) {
            (0, Some(number)) => SimulatorResponse::Refused(format!("there is no fault {number}")),
            (0, None) => SimulatorResponse::Done("there was no fault".to_owned()),
            (1, _) => SimulatorResponse::Done("1 fault cleared".to_owned()),
            (count, _) => SimulatorResponse::Done(format!("{count} faults cleared")),
        },
        SimulatorRequest::EndTask { status, .. } if !status.is_final() => {
            SimulatorResponse::Refused(
                "a task ends as done, customerError, ovhError or cancelled".to_owned(),
            )
        }
        SimulatorRequest::EndTask { task, status } => {
            if shared.state().world.end(task, status, shared.clock.now()) {
                SimulatorResponse::Done(format!("task {} ends as {}", task.0, status.as_str()))
            } else {
                SimulatorResponse::Refused(format!("there is no unfinished task {}", task.0))
            }
        }
    };
    shared.changed();
    outcome
}

fn inject_fault(fault: ScheduledApiFault, shared: &SimulatorContext) -> SimulatorResponse {
    if let Err(problem) = fault
        .check(shared.provider)
        .and_then(|()| shared.config.check_fault_targets(&fault.kind))
    {
        return SimulatorResponse::Refused(problem);
    }

    let text = fault.to_string();
    match shared.state().schedule.add(fault, shared.clock.now()) {
        Some(number) => {
            tracing::info!(number, fault = text, "fault injected");
            SimulatorResponse::Done(format!("fault {number}: {text}"))
        }
        None => {
            SimulatorResponse::Refused("too many faults are scheduled; clear some first".to_owned())
        }
    }
}

/// Binds the control socket. Replaces a stale socket left by a killed simulator, but not one that
/// accepts connections.
pub(crate) fn bind(directory: &Path) -> io::Result<UnixListener> {
    let path = directory.join(SOCKET);
    if Stream::connect(&path).is_ok() {
        return Err(io::Error::other("another simulator uses this folder"));
    }
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(&path)?;
    std::fs::set_permissions(&path, Permissions::from_mode(0o600))?;
    Ok(listener)
}

/// Serves control requests until the task is dropped.
pub(crate) async fn serve(listener: UnixListener, shared: Arc<SimulatorContext>) {
    let places = Arc::new(Semaphore::new(ASKERS_MAX));
    loop {
        let Ok(place) = Arc::clone(&places).acquire_owned().await else {
            return;
        };

        match listener.accept().await {
            Ok((stream, _)) => {
                let shared = Arc::clone(&shared);
                tokio::spawn(async move {
                    // A disconnect or timeout affects only that client, so it is ignored.
                    timeout(ASKING_MAX, handle_connection(stream, &shared))
                        .await
                        .ok();
                    drop(place);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept on the control socket");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

async fn handle_connection(stream: UnixStream, shared: &SimulatorContext) -> io::Result<()> {
    let (reading, mut writing) = stream.into_split();
    let mut request_line = Vec::new();
    tokio::io::BufReader::new(reading.take(LINE_MAX))
        .read_until(b'\n', &mut request_line)
        .await?;
    let outcome = match serde_json::from_slice(&request_line) {
        Ok(request) => execute(request, shared),
        Err(error) => SimulatorResponse::Refused(format!("invalid request: {error}")),
    };
    writing.write_all(&line(&outcome)?).await
}
