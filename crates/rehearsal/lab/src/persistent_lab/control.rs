//! The control protocol of a lab's supervisor. Request and response are one line of JSON each, over
//! a Unix socket that only root can access. An oversized, late or malformed request gets an error
//! response and has no effect.

use super::status::LabStatus;
use crate::wan::LinkShape;
use serde::{Deserialize, Serialize};
use std::fs::{self, Permissions};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream as Stream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use twinsite_drill::scenario::network_fault::LossPercent;
use twinsite_drill::scenario::network_fault::NetworkFault;
use twinsite_model::SiteName;
use twinsite_model::spec::HumanDuration;

/// The protocol version.
const VERSION: u32 = 1;
/// Maximum length of a request, in bytes.
const QUESTION_MAX: u64 = 4_096;
/// Maximum length of a response, in bytes. The status of the largest lab has 20,000.
const ANSWER_MAX: u64 = 256 * 1024;
/// Timeout for a client to send its request, and to read the response.
const ASKING_MAX: Duration = Duration::from_secs(5);
/// Maximum number of concurrent clients. Further clients wait.
const ASKERS_MAX: usize = 16;
/// Timeout for handling a request. A killed process may take ten seconds to exit.
const ANSWERING_MAX: Duration = Duration::from_secs(15);
/// Maximum delay of a link.
const DELAY_MAX: Duration = Duration::from_mins(1);

/// A request to a lab's supervisor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LabRequest {
    /// Report the state of processes and links.
    Status,
    /// Change a direction between two sites.
    Link(LinkChange),
    /// Restore one direction.
    Heal {
        /// The site that sends.
        from: SiteName,
        /// The site that receives.
        to: SiteName,
    },
    /// Restore all directions and reconnect all hosts.
    HealAll,
    /// Disconnect or reconnect a host.
    Host {
        /// The host's name, as the status shows it.
        name: String,
        /// True drops all traffic to and from the host; false restores it.
        cut: bool,
    },
    /// Break one part of a host's network.
    Fault {
        /// The host's name, as the status shows it.
        name: String,
        kind: NetworkFault,
    },
    /// Signal or start a process.
    Process {
        /// The process's name, as the status shows it.
        name: String,
        act: ProcessAction,
    },
    /// Shut the lab down.
    Down,
}

/// The possible actions on a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProcessAction {
    /// kill -9.
    Kill,
    /// SIGSTOP.
    Freeze,
    /// SIGCONT.
    Thaw,
    /// Start the process if it is not running.
    Start,
}

/// A change of one direction between two sites. Omitted fields keep their values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LinkChange {
    /// The site that sends.
    pub from: SiteName,
    /// The site that receives.
    pub to: SiteName,
    /// Drop all traffic.
    #[serde(default)]
    pub cut: bool,
    /// The one-way delay; at most a minute.
    #[serde(default)]
    pub delay: Option<HumanDuration>,
    /// Maximum additional random delay; at most a minute.
    #[serde(default)]
    pub jitter: Option<HumanDuration>,
    /// Bytes per second, at least one.
    #[serde(default)]
    pub rate: Option<u64>,
    /// Packet loss in percent.
    #[serde(default)]
    pub loss_percent: Option<LossPercent>,
}

impl LinkChange {
    /// Returns the direction's shaping after the change, or the reason why the change is invalid.
    pub(super) fn applied(&self, before: LinkShape) -> Result<LinkShape, String> {
        for (what, value) in [("delay", self.delay), ("jitter", self.jitter)] {
            if value.is_some_and(|value| value.0 > DELAY_MAX) {
                return Err(format!(
                    "{what}: at most {}",
                    humantime::format_duration(DELAY_MAX)
                ));
            }
        }

        if self.rate == Some(0) {
            return Err(
                "rate: at least one byte per second; to pass no traffic, cut the link".to_owned(),
            );
        }

        Ok(LinkShape {
            cut: before.cut || self.cut,
            delay: self.delay.map_or(before.delay, |delay| delay.0),
            jitter: self.jitter.map_or(before.jitter, |jitter| jitter.0),
            rate: self.rate.or(before.rate),
            loss: self.loss_percent.unwrap_or(before.loss),
        })
    }
}

/// A response from a lab's supervisor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LabResponse {
    Status(Box<LabStatus>),
    /// The request succeeded. Holds a line that describes the new state.
    Done(String),
    /// The request was refused. Holds the reason.
    Refused(String),
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RequestEnvelope {
    version: u32,
    wish: LabRequest,
}

/// Reads only the version of a request, and ignores its other fields.
#[derive(Deserialize)]
struct VersionHeader {
    version: u32,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ResponseEnvelope {
    version: u32,
    answer: LabResponse,
}

/// A control request got no valid response.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    /// The supervisor does not listen or does not respond.
    #[error("{}: {source}; the lab's supervisor process does not answer", path.display())]
    Silent {
        /// The socket.
        path: PathBuf,
        source: io::Error,
    },
    /// The response cannot be parsed, or has another version.
    #[error("{}: {problem}; the lab was started by another version of twinsite", path.display())]
    Strange {
        /// The socket.
        path: PathBuf,
        /// Description of the problem.
        problem: String,
    },
}

/// How long a client waits for a response.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);

/// Sends a request to a lab's supervisor and returns the response.
pub fn ask(
    control: &Path,
    request: LabRequest,
    timeout: Duration,
) -> Result<LabResponse, ControlError> {
    let question = serde_json::to_vec(&RequestEnvelope {
        version: VERSION,
        wish: request,
    });
    let exchange = || -> io::Result<String> {
        let mut stream = Stream::connect(control)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(ASKING_MAX))?;
        stream.write_all(&question?)?;
        stream.write_all(b"\n")?;

        let mut line = String::new();
        BufReader::new(stream.take(ANSWER_MAX)).read_line(&mut line)?;
        if line.is_empty() {
            Err(io::ErrorKind::UnexpectedEof.into())
        } else {
            Ok(line)
        }
    };
    let line = exchange().map_err(|source| ControlError::Silent {
        path: control.to_owned(),
        source,
    })?;

    let strange = |problem: String| ControlError::Strange {
        path: control.to_owned(),
        problem,
    };
    let reply: ResponseEnvelope =
        serde_json::from_str(&line).map_err(|error| strange(error.to_string()))?;
    if reply.version == VERSION {
        Ok(reply.answer)
    } else {
        Err(strange(format!("version {}, not {VERSION}", reply.version)))
    }
}

/// A request and the channel for its response.
#[derive(Debug)]
pub(super) struct QueuedRequest {
    pub(super) request: LabRequest,
    pub(super) answer: oneshot::Sender<LabResponse>,
}

/// The control socket of a lab's supervisor. Stops listening on drop.
#[derive(Debug)]
pub struct ControlSocket {
    receiver: mpsc::Receiver<QueuedRequest>,
    listening: JoinHandle<()>,
}

impl ControlSocket {
    /// Starts listening. Call it on a tokio runtime.
    pub fn listen(path: &Path) -> io::Result<Self> {
        let listener = UnixListener::bind(path)?;
        // The socket's folder already excludes other users.
        fs::set_permissions(path, Permissions::from_mode(0o600))?;
        let (queue, receiver) = mpsc::channel(ASKERS_MAX);
        Ok(Self {
            receiver,
            listening: tokio::spawn(listen(listener, queue)),
        })
    }

    pub(super) async fn next(&mut self) -> Option<QueuedRequest> {
        self.receiver.recv().await
    }
}

impl Drop for ControlSocket {
    fn drop(&mut self) {
        self.listening.abort();
    }
}

async fn listen(listener: UnixListener, queue: mpsc::Sender<QueuedRequest>) {
    let places = Arc::new(Semaphore::new(ASKERS_MAX));
    loop {
        let Ok(place) = Arc::clone(&places).acquire_owned().await else {
            return;
        };

        match listener.accept().await {
            Ok((stream, _)) => {
                let queue = queue.clone();
                tokio::spawn(async move {
                    // If the client disconnects or times out, the error concerns only that client.
                    drop(handle_connection(stream, &queue).await);
                    drop(place);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept on the lab's control socket");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

async fn handle_connection(
    stream: UnixStream,
    queue: &mpsc::Sender<QueuedRequest>,
) -> io::Result<()> {
    let (reading, mut writing) = stream.into_split();
    let mut line = Vec::new();
    let mut reading = tokio::io::BufReader::new(reading.take(QUESTION_MAX));
    let answer = match timeout(ASKING_MAX, reading.read_until(b'\n', &mut line)).await {
        Err(_) => LabResponse::Refused(format!("no complete line within {ASKING_MAX:?}")),
        Ok(read) => {
            read?;
            match parse_request(&line) {
                Ok(request) => dispatch(request, queue).await,
                Err(problem) => LabResponse::Refused(problem),
            }
        }
    };

    let mut reply = serde_json::to_vec(&ResponseEnvelope {
        version: VERSION,
        answer,
    })?;
    reply.push(b'\n');
    timeout(ASKING_MAX, writing.write_all(&reply)).await?
}

fn parse_request(line: &[u8]) -> Result<LabRequest, String> {
    let Some(line) = line.strip_suffix(b"\n") else {
        return Err(format!(
            "incomplete request: it must end with a newline within {QUESTION_MAX} bytes"
        ));
    };

    let VersionHeader { version } = serde_json::from_slice(line).map_err(|error| {
        format!("not understood: {error}; a line is {{\"version\":{VERSION},\"wish\":...}}")
    })?;
    if version != VERSION {
        return Err(format!(
            "version {version} is not understood, only {VERSION}"
        ));
    }

    let question: RequestEnvelope =
        serde_json::from_slice(line).map_err(|error| format!("not understood: {error}"))?;
    Ok(question.wish)
}

async fn dispatch(request: LabRequest, queue: &mpsc::Sender<QueuedRequest>) -> LabResponse {
    let (answer, answered) = oneshot::channel();
    let carried_out = async {
        queue.send(QueuedRequest { request, answer }).await.ok()?;
        answered.await.ok()
    };
    match timeout(ANSWERING_MAX, carried_out).await {
        Ok(Some(answer)) => answer,
        Ok(None) => LabResponse::Refused("the lab is shutting down".to_owned()),
        Err(_) => LabResponse::Refused(format!(
            "not done within {ANSWERING_MAX:?}; the request may still complete"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(line: &str) -> String {
        parse_request(line.as_bytes()).unwrap_err()
    }

    #[test]
    fn a_line_is_parsed_or_rejected_with_the_reason() {
        assert_eq!(
            parse_request(b"{\"version\":1,\"wish\":\"status\"}\n"),
            Ok(LabRequest::Status)
        );
        let change = r#"{"version":1,"wish":{"link":{"from":"gra","to":"sbg","delay":"150ms","loss_percent":20}}}"#;
        let Ok(LabRequest::Link(change)) = parse_request(format!("{change}\n").as_bytes()) else {
            panic!("{change}")
        };
        let shape = change
            .applied(LinkShape {
                rate: Some(7),
                ..LinkShape::default()
            })
            .unwrap();
        assert_eq!(
            (shape.delay, shape.rate, shape.cut),
            (Duration::from_millis(150), Some(7), false)
        );
        assert_eq!(shape.loss, LossPercent::try_from(20).unwrap());

        assert!(refused("").contains("newline"));
        assert!(refused("{\"version\":1").contains("newline"));
        assert!(refused("nonsense\n").contains("not understood"));
        assert!(refused("{\"version\":2,\"wish\":\"new\"}\n").contains("version 2"));
        assert!(refused("{\"version\":1,\"wish\":\"explode\"}\n").contains("explode"));
        let unknown = r#"{"version":1,"wish":{"link":{"from":"gra","to":"sbg","speed":1}}}"#;
        assert!(refused(&format!("{unknown}\n")).contains("speed"));
        let name = r#"{"version":1,"wish":{"heal":{"from":"../x","to":"sbg"}}}"#;
        assert!(refused(&format!("{name}\n")).contains("is not a name"));
    }

    #[test]
    fn invalid_link_changes_are_rejected() {
        let change = LinkChange {
            from: "gra".parse().unwrap(),
            to: "sbg".parse().unwrap(),
            cut: false,
            delay: None,
            jitter: None,
            rate: None,
            loss_percent: None,
        };
        let before = LinkShape {
            cut: true,
            ..LinkShape::default()
        };
        assert_eq!(change.applied(before), Ok(before), "unnamed leftovers stay");

        let long = Some(HumanDuration(Duration::from_secs(61)));
        assert!(
            LinkChange {
                delay: long,
                ..change.clone()
            }
            .applied(before)
            .unwrap_err()
            .contains("1m")
        );

        assert!(
            LinkChange {
                jitter: long,
                ..change.clone()
            }
            .applied(before)
            .unwrap_err()
            .contains("jitter")
        );

        assert!(
            LinkChange {
                rate: Some(0),
                ..change
            }
            .applied(before)
            .unwrap_err()
            .contains("cut")
        );
    }
}
