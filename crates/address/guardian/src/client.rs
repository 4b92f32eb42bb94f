//! The node's side of the guardian protocol: reports held addresses and sends heartbeats.
//!
//! The guardian kills a silent node only near a lease's deadline. Heartbeats are therefore frequent
//! only near that deadline.

use super::protocol::{Frame, WATCHED, encode};
use super::{GuardianError, HeldAddress, socket_path};
use parking_lot::{Mutex, MutexGuard};
use rustix::cmsg_space;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, Interest};
use tokio::net::UnixStream;
use tokio::sync::Notify;
use tokio_util::sync::{CancellationToken, DropGuard};
use twinsite_floating_ip::{boot_now, second_gate_socket};
use twinsite_model::{BootTime, FloatingIpName, Incarnation, Token};

/// Timeout for the guardian to acknowledge a new connection.
const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_millis(500);
/// Longest heartbeat interval.
const HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_millis(100);
/// Shortest heartbeat interval: one tick of the runtime's timer plus a margin for the scheduler.
const HEARTBEAT_INTERVAL_MIN: Duration = Duration::from_millis(2);
/// Heartbeats per slack. The guardian treats half a slack of silence as a hang.
const HEARTBEATS_PER_SLACK: u32 = 5;
/// Number of slacks before a deadline at which the heartbeats begin. The guardian needs them from
/// one slack before it.
const SLACKS_WITH_HEARTBEATS: u32 = 2;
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
            sooner_heartbeat: Notify::new(),
            lost,
        });

        {
            let mut held = state.held();
            for (holding, until, slack) in holds {
                held.insert(holding.ip.clone(), HeldLease::new(&holding, until, slack));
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
    /// Locked while a frame is written, so that frames never interleave.
    held: Mutex<BTreeMap<FloatingIpName, HeldLease>>,
    /// Notified when the next heartbeat may be due sooner than planned.
    sooner_heartbeat: Notify,
    lost: CancellationToken,
}

/// The lease of a held address, as the guardian was told.
#[derive(Debug, Clone, Copy)]
struct HeldLease {
    token: Token,
    until: BootTime,
    slack: Duration,
}

impl HeldLease {
    const fn new(holding: &HeldAddress, until: BootTime, slack: Duration) -> Self {
        Self {
            token: holding.token,
            until,
            slack,
        }
    }

    /// Returns the longest pause between the frame at `now` and the next heartbeat.
    fn heartbeat_pause(&self, now: BootTime) -> Duration {
        let interval = (self.slack / HEARTBEATS_PER_SLACK)
            .clamp(HEARTBEAT_INTERVAL_MIN, HEARTBEAT_INTERVAL_MAX);
        let until_first = self.until.since(now + self.slack * SLACKS_WITH_HEARTBEATS);
        until_first.max(interval)
    }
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
            let hello = || send_hello(&stream, incarnation);
            stream.async_io(Interest::WRITABLE, hello).await?;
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
        let lease = HeldLease::new(&holding, until, slack);
        let former = held.insert(holding.ip.clone(), lease);

        // A plain renewal only postpones the heartbeats, which their task learns when it wakes.
        let is_renewal =
            former.is_some_and(|former| former.slack == slack && former.until <= until);
        if !is_renewal {
            self.state.sooner_heartbeat.notify_one();
        }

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
        held.retain(|name, lease| name != ip || lease.token != token);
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
    fn held(&self) -> MutexGuard<'_, BTreeMap<FloatingIpName, HeldLease>> {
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

/// Sends the first frame, with the socket of the second gates. The guardian then keeps the addresses
/// blocked after this process has died, even if another program flushes the rules.
fn send_hello(stream: &UnixStream, incarnation: Incarnation) -> io::Result<()> {
    // A host without that socket can hold no address on an interface.
    let gate_socket = second_gate_socket().ok();
    let descriptors: Vec<_> = gate_socket.iter().map(AsFd::as_fd).collect();
    let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));

    // The buffer of a new connection takes the whole frame.
    let frame = encode(&Frame::Hello { incarnation });
    sendmsg(
        stream,
        &[IoSlice::new(&frame)],
        &mut control,
        SendFlags::NOSIGNAL,
    )?;
    Ok(())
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
        let now = boot_now();
        let pause = state
            .held()
            .values()
            .map(|lease| lease.heartbeat_pause(now))
            .min();

        tokio::select! {
            () = stop.cancelled() => return,
            () = closed(&state.stream) => {
                state.lost.cancel();
                return;
            }
            () = state.sooner_heartbeat.notified() => {}
            () = tokio::time::sleep(pause.unwrap_or_default()), if pause.is_some() => {}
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::watched_process::WatchedProcess;

    const MILLISECOND: Duration = Duration::from_millis(1);

    #[test]
    fn heartbeats_are_few_and_keep_a_live_holder_alive_until_its_deadline() {
        let holding = HeldAddress {
            ip: FloatingIpName::new("public").unwrap(),
            addresses: Vec::new(),
            interface: None,
            token: Token::new(1, 1),
        };

        for (lease_ms, slack_ms) in [(300, 20), (3_000, 100), (150, 100), (30_000, 100)] {
            let slack = slack_ms * MILLISECOND;
            let lease = HeldLease::new(&holding, BootTime(lease_ms * MILLISECOND), slack);
            let mut watched = WatchedProcess::default();
            watched.holding(holding.clone(), lease.until, slack);

            let mut heartbeats = 0;
            let mut due = BootTime::default();
            for now in (0..lease_ms).map(|ms| BootTime(ms * MILLISECOND)) {
                assert!(!watched.must_kill(now), "{lease:?} at {now:?}");
                if now >= due {
                    heartbeats += 1;
                    watched.alive(now);
                    due = now + lease.heartbeat_pause(now);
                }
            }
            assert!(heartbeats <= 11, "{lease:?}: {heartbeats}");
        }
    }
}
