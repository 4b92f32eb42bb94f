//! The node's side of the guardian protocol: reports held addresses and sends heartbeats.

use super::protocol::{Frame, WATCHED, encode};
use super::{GuardianError, HeldAddress, socket_path};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio_util::sync::{CancellationToken, DropGuard};
use twinsite_model::{BootTime, FloatingIpName, Incarnation, Token};

/// Timeout for the guardian to acknowledge a new connection.
const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_millis(500);
/// Heartbeat interval while no address is held.
const IDLE_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
/// Shortest heartbeat interval: one tick of the runtime's timer plus a margin for the scheduler.
const HEARTBEAT_INTERVAL_MIN: Duration = Duration::from_millis(2);
/// Heartbeats per slack. The guardian treats half a slack of silence as a hang.
const HEARTBEATS_PER_SLACK: u32 = 5;
/// Lowest descriptor of the connection. It is above the node's devices, and below the usual limit
/// on open files.
const HIGH_DESCRIPTOR: i32 = 1_000;

/// A held address, its lease deadline, and the lease's slack.
pub type LeasedAddress = (HeldAddress, BootTime, Duration);

/// The connection to the guardian. Dropping it closes the connection.
#[derive(Debug)]
pub struct GuardianClient {
    state: Arc<ClientState>,
    _task: DropGuard,
}

/// A connection to a guardian that watches this process but has not yet received its held
/// addresses.
#[derive(Debug)]
pub struct GuardianConnection(UnixStream);

impl GuardianConnection {
    /// Sends the addresses that this process already holds. The guardian may know them, or may have
    /// been restarted.
    pub fn begin(
        self,
        holds: impl IntoIterator<Item = LeasedAddress>,
    ) -> Result<GuardianClient, GuardianError> {
        let lost = CancellationToken::new();
        let state = Arc::new(ClientState {
            stream: self.0,
            held: Mutex::default(),
            lost,
        });

        {
            let mut held = state.held();
            for (holding, until, slack) in holds {
                held.insert(holding.ip.clone(), (holding.token, slack));
                state.send(
                    &held,
                    &Frame::Holding {
                        holding,
                        until,
                        slack,
                    },
                )?;
            }
            state.send(&held, &Frame::Complete)?;
        }

        let stop = CancellationToken::new();
        tokio::spawn(send_heartbeats(Arc::clone(&state), stop.clone()));
        Ok(GuardianClient {
            state,
            _task: stop.drop_guard(),
        })
    }
}

#[derive(Debug)]
struct ClientState {
    stream: UnixStream,
    /// The token and slack of each held address. Locked while a frame is written, so that frames
    /// never interleave.
    held: Mutex<BTreeMap<FloatingIpName, (Token, Duration)>>,
    lost: CancellationToken,
}

impl GuardianClient {
    /// Connects to the guardian of this data directory, as a process that holds no address.
    pub async fn connect(data: &Path, incarnation: Incarnation) -> Result<Self, GuardianError> {
        Self::dial(data, incarnation).await?.begin([])
    }

    /// Connects to the guardian of this data directory, sends the incarnation, and waits for the
    /// acknowledgement.
    pub async fn dial(
        data: &Path,
        incarnation: Incarnation,
    ) -> Result<GuardianConnection, GuardianError> {
        let path = socket_path(data);
        let stream = UnixStream::connect(&path)
            .await
            .and_then(with_high_descriptor);
        let mut stream = stream.map_err(|source| GuardianError::Absent { path, source })?;
        let introduced = async {
            stream
                .write_all(&encode(&Frame::Hello { incarnation }))
                .await?;
            stream.read_u8().await
        };
        match tokio::time::timeout(ACKNOWLEDGEMENT_TIMEOUT, introduced).await {
            Ok(Ok(WATCHED)) => Ok(GuardianConnection(stream)),
            _ => Err(GuardianError::Lost),
        }
    }

    /// Reports that an address is held until `until`. Call this before listening on the address, so
    /// that the guardian knows of every holder that could hang.
    pub fn holding(
        &self,
        holding: HeldAddress,
        until: BootTime,
        slack: Duration,
    ) -> Result<(), GuardianError> {
        let mut held = self.state.held();
        held.insert(holding.ip.clone(), (holding.token, slack));
        self.state.send(
            &held,
            &Frame::Holding {
                holding,
                until,
                slack,
            },
        )
    }

    /// Reports that an address was released and verified absent.
    pub fn released(&self, ip: &FloatingIpName, token: Token) -> Result<(), GuardianError> {
        let mut held = self.state.held();
        held.retain(|name, (held, _)| name != ip || *held != token);
        self.state.send(
            &held,
            &Frame::Released {
                ip: ip.clone(),
                token,
            },
        )
    }

    /// Completes when the connection to the guardian is lost.
    pub async fn lost(&self) {
        self.state.lost.cancelled().await;
    }
}

impl ClientState {
    fn held(&self) -> MutexGuard<'_, BTreeMap<FloatingIpName, (Token, Duration)>> {
        self.held.lock()
    }

    /// Writes a whole frame or abandons the connection, because a partial frame would corrupt the
    /// stream.
    fn send<T>(&self, _write_lock: &MutexGuard<'_, T>, frame: &Frame) -> Result<(), GuardianError> {
        let bytes = encode(frame);
        match self.stream.try_write(&bytes) {
            Ok(written) if written == bytes.len() => Ok(()),
            _ => {
                self.lost.cancel();
                Err(GuardianError::Lost)
            }
        }
    }
}

/// An exit closes the highest descriptors first. So the guardian notices a crash before the slow
/// close of a device.
fn with_high_descriptor(stream: UnixStream) -> io::Result<UnixStream> {
    match rustix::io::fcntl_dupfd_cloexec(&stream, HIGH_DESCRIPTOR) {
        Ok(high) => UnixStream::from_std(high.into()),
        Err(_) => Ok(stream),
    }
}

/// Sends heartbeats, and detects the loss of the guardian.
async fn send_heartbeats(state: Arc<ClientState>, stop: CancellationToken) {
    loop {
        let slack = state.held().values().map(|(_, slack)| *slack).min();
        let interval = slack.map_or(IDLE_HEARTBEAT_INTERVAL, |slack| {
            (slack / HEARTBEATS_PER_SLACK)
                .max(HEARTBEAT_INTERVAL_MIN)
                .min(IDLE_HEARTBEAT_INTERVAL)
        });
        tokio::select! {
            () = stop.cancelled() => return,
            () = closed(&state.stream) => {
                state.lost.cancel();
                return;
            }
            () = tokio::time::sleep(interval) => {}
        }

        let held = state.held();
        if state.send(&held, &Frame::Alive).is_err() {
            return;
        }
    }
}

/// Completes when the guardian closes the connection. The guardian sends no further data.
async fn closed(stream: &UnixStream) {
    loop {
        if stream.readable().await.is_err() {
            return;
        }
        match stream.try_read(&mut [0; 64]) {
            Ok(0) => return,
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(_) => return,
        }
    }
}
