//! The guardian's side: watches the node process, kills it in time if it hangs, and reports the
//! tokens that ended with it.
//!
//! To release an address is to remove it from this host and report it as free.
//!
//! A *watch* is the guardian's task for one node process. The service manager restarts a guardian
//! that has ended, and the new one continues from the record.
//!
//! A held address has a deadline and a *slack*, the time before the deadline from which a silent
//! node is killed.
//!
//! The kernel blocks a dead node's address on an interface by itself, within `UNBLOCK_WINDOW_MAX`.

use super::exit::Process;
use super::frame_reader::FrameReader;
use super::last_packets::{connections_closed, refuse_clients};
use super::memory_lock::lock_memory;
use super::protocol::Frame;
use super::record::{ProcessRecord, Record};
use super::watched_process::WatchedProcess;
use super::{EndedToken, GuardianError, HeldAddress, socket_path, waiting_clients};
use parking_lot::Mutex;
use rustix::fs::{FlockOperation, flock};
use std::collections::BTreeMap;
use std::fs::{File, Permissions};
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use twinsite_floating_ip::{UNBLOCK_WINDOW_MAX, address_is_free, boot_now};
use twinsite_model::{FloatingIpName, Incarnation, InterfaceName};

/// Interval between checks that the addresses of an exited process are free.
const FREE_CHECK_INTERVAL: Duration = Duration::from_millis(1);
/// Time after which an address that is still not free is logged as an error.
const FREE_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between attempts to remove an address.
const CLEAR_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Number of addresses that are removed concurrently. Each thread is costly, because its whole
/// stack is locked in memory.
const CLEAR_THREADS: usize = 2;
/// Time for a process watched by an earlier guardian to connect to this one. The node retries every
/// few tens of milliseconds.
const RECONNECT_GRACE_PERIOD: Duration = Duration::from_millis(250);
/// A recorded process that has not reported by then counts as hung. It may hold an address that the
/// earlier guardian never recorded.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause between records of extended leases, for each further held address. A record has all
/// addresses, and each is renewed several times a second. An outdated deadline is earlier, so a
/// later guardian only acts sooner.
const RECORD_PAUSE_PER_ADDRESS: Duration = Duration::from_millis(1);
/// Timeout for a write of the record, where the guardian waits for one.
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval at which the guardian checks whether a large, silent holder is exiting.
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(25);
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone)]
pub struct GuardianConfig {
    /// The data directory of the node that it guards.
    pub data: PathBuf,
}

/// Receives the guardian's events.
pub trait ReleaseObserver: Send + Sync + 'static {
    /// Called once per token, after its holder has exited and the address was verified free.
    fn ended(&self, ended: EndedToken);

    /// Called whenever a process reports that it holds an address, which it does at each renewal.
    fn holding(&self) {}

    /// Called after the guardian has killed a process that did not respond in time.
    fn killed(&self) {}

    /// Called when the guardian starts to accept connections. The program then reports readiness to
    /// the service manager.
    fn guarding(&self) {}
}

/// Runs the guardian until `stop` is cancelled. It resumes the watches that the previous guardian
/// recorded, and starts one for each node process that connects.
///
/// Returning aborts all watches, and kills no process. The processes stay in the record for the
/// next guardian.
pub async fn run(
    config: &GuardianConfig,
    releases: Arc<dyn ReleaseObserver>,
    stop: CancellationToken,
) -> Result<(), GuardianError> {
    protect_this_process();
    let _lock = lock(&config.data)?;
    let (record, recorded_processes) =
        Record::open(&config.data).map_err(|source| GuardianError::Setup {
            what: "read the previous guardian's record in",
            path: config.data.clone(),
            source,
        })?;
    let context = GuardianContext {
        releases,
        incarnations: IncarnationRegistry::default(),
        record,
    };

    let mut watching: JoinSet<()> = JoinSet::new();
    for recorded in recorded_processes {
        // Register before the process can connect, so that its connection inherits this watch.
        let registration = context.incarnations.register(recorded.incarnation);
        watching.spawn(log_failure(resume(recorded, registration, context.clone())));
    }

    let process_ended = Arc::new(Notify::new());
    // Dropping the set ends its task.
    let mut holding_clients = JoinSet::new();
    holding_clients.spawn(waiting_clients::run(
        config.data.clone(),
        Arc::clone(&process_ended),
    ));

    let listener = listen(&config.data)?;
    context.releases.guarding();
    tracing::info!(data = %config.data.display(), "guarding");

    loop {
        let accepted = tokio::select! {
            () = stop.cancelled() => {
                // The next guardian needs the newest record, but a hung disk must not prevent the
                // stop.
                let _blocked = timeout(RECORD_TIMEOUT, context.record.flush()).await;
                return Ok(());
            }
            Some(ended) = watching.join_next() => match ended {
                Ok(()) => {
                    process_ended.notify_one();
                    continue;
                }
                // A watch has panicked, so its process is unwatched. This guardian ends, and the
                // next one finds the process in the record.
                Err(_) => return Err(GuardianError::Broken),
            },
            accepted = listener.accept() => accepted,
        };

        match accepted {
            Ok((stream, _)) => drop(watching.spawn(log_failure(guard(stream, context.clone())))),
            Err(error) => {
                tracing::warn!(%error, "cannot accept a node");
                sleep(Duration::from_millis(20)).await; // most likely out of descriptors
            }
        }
    }
}

/// Runs a watch and logs its error.
async fn log_failure(watch: impl Future<Output = io::Result<()>>) {
    if let Err(error) = watch.await {
        tracing::warn!(%error, "process cannot be guarded");
    }
}

/// Locks memory and exempts this process from the OOM killer. Both need a capability; without it
/// the guardian runs unprotected.
fn protect_this_process() {
    if let Err(error) = lock_memory() {
        tracing::info!(%error, "memory is not locked (needs CAP_IPC_LOCK)");
    }
    if let Err(error) = std::fs::write("/proc/self/oom_score_adj", "-1000") {
        tracing::info!(
            %error,
            "no protection from the out-of-memory killer (needs CAP_SYS_RESOURCE)"
        );
    }
}

/// Ensures one guardian per data directory. The kernel releases the lock when the process exits.
fn lock(data: &Path) -> Result<File, GuardianError> {
    let path = data.join("guardian.lock");
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path);
    let file = file.map_err(|source| GuardianError::Setup {
        what: "open",
        path,
        source,
    })?;

    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(file),
        Err(_) => Err(GuardianError::AlreadyGuarded {
            path: data.to_owned(),
        }),
    }
}

fn listen(data: &Path) -> Result<UnixListener, GuardianError> {
    let path = socket_path(data);
    let failed = |what| {
        let path = path.clone();
        move |source| GuardianError::Setup { what, path, source }
    };
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(failed("replace")(error));
        }
        _ => {} // left by an earlier guardian, which the lock proves has exited
    }

    let listener = UnixListener::bind(&path).map_err(failed("listen on"))?;
    std::fs::set_permissions(&path, Permissions::from_mode(0o600)).map_err(failed("protect"))?;
    Ok(listener)
}

/// State shared by all connections of a guardian.
#[derive(Clone)]
struct GuardianContext {
    releases: Arc<dyn ReleaseObserver>,
    incarnations: IncarnationRegistry,
    /// A separate thread writes each change. `flush` waits for that write, and reports no failure.
    record: Record,
}

/// Channel that requests the watch state from an incarnation's current connection.
type TakeoverSender = oneshot::Sender<oneshot::Sender<WatchedProcess>>;

/// Registration of a connection as the current one of its incarnation.
struct Registration {
    /// Sequence number of this connection within its incarnation.
    number: u64,
    /// Receives the takeover request of the next connection.
    takeover_request: oneshot::Receiver<oneshot::Sender<WatchedProcess>>,
    /// Channel to the previous connection, if any.
    earlier: Option<TakeoverSender>,
}

impl Registration {
    /// Takes over the watch state of the previous connection.
    async fn inherit(&mut self) -> WatchedProcess {
        let Some(earlier) = self.earlier.take() else {
            return WatchedProcess::default();
        };
        let (give, given) = oneshot::channel();
        drop(earlier.send(give)); // a finished watch holds no address
        given.await.unwrap_or_default()
    }
}

/// The current connection of each incarnation. A later connection takes over from an earlier one.
#[derive(Clone, Default)]
struct IncarnationRegistry(Arc<Mutex<BTreeMap<Incarnation, (u64, TakeoverSender)>>>);

impl IncarnationRegistry {
    /// Registers a connection as the current one of an incarnation.
    fn register(&self, incarnation: Incarnation) -> Registration {
        let (successor, receiver) = oneshot::channel();
        let mut incarnations = self.0.lock();
        let number = incarnations
            .get(&incarnation)
            .map_or(0, |(number, _)| number + 1);
        let earlier = incarnations
            .insert(incarnation, (number, successor))
            .map(|(_, earlier)| earlier);
        Registration {
            number,
            takeover_request: receiver,
            earlier,
        }
    }

    fn unregister(&self, incarnation: Incarnation, number: u64) {
        let mut incarnations = self.0.lock();
        if incarnations
            .get(&incarnation)
            .is_some_and(|(newest, _)| *newest == number)
        {
            incarnations.remove(&incarnation);
        }
    }
}

/// Guards the peer process of a connection. It reads the process's `Hello`, takes over any earlier
/// watch of that incarnation, records the process, and then acknowledges it.
///
/// The call then runs the watch to its end. An error means that this connection got no watch.
async fn guard(stream: UnixStream, context: GuardianContext) -> io::Result<()> {
    let process = Process::peer_of(&stream)?;
    let mut reader = FrameReader::new(stream);
    let hello = timeout(HELLO_TIMEOUT, reader.next())
        .await
        .map_err(|_| io::ErrorKind::TimedOut)??;
    let Some(Frame::Hello { incarnation }) = hello else {
        return Err(io::ErrorKind::InvalidData.into());
    };

    let mut registration = context.incarnations.register(incarnation);
    let mut watched = registration.inherit().await;

    // Once recorded, the process is known to any later guardian and may acquire addresses.
    let is_new = !context.record.has(incarnation);
    context.record.put(ProcessRecord {
        incarnation,
        pid: process.pid,
        started: process.started,
        held: watched.held(),
    });

    // A new process is rejected if the write hangs, because a later guardian would not know it. A
    // process that is recorded already may hold addresses, so its watch must not wait for the disk.
    if is_new
        && timeout(RECORD_TIMEOUT, context.record.flush())
            .await
            .is_err()
    {
        context.record.remove(incarnation);
        context
            .incarnations
            .unregister(incarnation, registration.number);
        return Err(io::Error::other(
            "the data directory does not complete a write",
        ));
    }

    // The acknowledgement fails if the process has closed this connection. The watch starts even
    // then, because `inherit` has ended the earlier watch, and the leases' deadlines must still be
    // enforced.
    if reader.acknowledge().is_ok() {
        // The `Hello` counts as a heartbeat, and meets any deadline for reconnecting. The process
        // now lists its addresses, and inherited ones that it omits are dropped.
        watched.alive(boot_now());
        watched.reconnected();
        tracing::info!(%incarnation, "a node is guarded");
    }

    Watch {
        incarnation,
        registration,
        process,
        gate_socket: reader.take_attachment(),
        reader: Some(reader),
        watched,
        context,
        next_record: Instant::now(),
    }
    .run()
    .await;
    Ok(())
}

/// Resumes a watch that an earlier guardian recorded. A live process is expected to reconnect. The
/// addresses of a process that has exited are released at once.
///
/// A live process is killed unless it reconnects within `RECONNECT_TIMEOUT`. Its recorded leases
/// are enforced meanwhile, but only after `RECONNECT_GRACE_PERIOD`.
///
/// Fails if the process cannot be inspected. The process then stays in the record, and has no watch
/// until it reconnects.
async fn resume(
    record: ProcessRecord,
    registration: Registration,
    context: GuardianContext,
) -> io::Result<()> {
    let ProcessRecord {
        incarnation,
        pid,
        started,
        held,
    } = record;
    // The start time distinguishes the recorded process from a later one with the same PID.
    let Some(process) = Process::recorded(pid, started)? else {
        tracing::info!(
            %incarnation,
            held = held.len(),
            "node process exited while no guardian was running"
        );
        context
            .incarnations
            .unregister(incarnation, registration.number);
        release(
            held.into_iter().map(|(holding, _, _)| holding).collect(),
            incarnation,
            &context,
        )
        .await;
        return Ok(());
    };

    tracing::info!(%incarnation, held = held.len(), "a node is guarded again");
    let watched =
        WatchedProcess::recorded(held, boot_now(), RECONNECT_GRACE_PERIOD, RECONNECT_TIMEOUT);
    Watch {
        incarnation,
        registration,
        process,
        gate_socket: None,
        reader: None,
        watched,
        context,
        next_record: Instant::now(),
    }
    .run()
    .await;
    Ok(())
}

/// The watch over one process.
struct Watch {
    incarnation: Incarnation,
    registration: Registration,
    /// A handle to the process (a pidfd). Its `kill` completes only when the process has exited.
    process: Process,
    /// The socket that owns the process's second gates. They block its addresses while it is open.
    gate_socket: Option<OwnedFd>,
    /// `None` once the connection is closed.
    reader: Option<FrameReader>,
    watched: WatchedProcess,
    context: GuardianContext,
    /// Earliest time at which an extended lease is recorded.
    next_record: Instant,
}

impl Watch {
    /// Watches until the process ends or is killed, and then releases its addresses. If the process
    /// reconnects, the watch of the new connection takes over instead.
    async fn run(mut self) {
        let incarnation = self.incarnation;
        loop {
            let until_check = self.next_check_in();

            tokio::select! {
                biased;
                // The process has reconnected. The new connection's watch inherits this state,
                // so no address is released.
                Ok(next_watch) = &mut self.registration.takeover_request => {
                    self.apply_pending_frames();
                    let _gone = next_watch.send(self.watched);
                    return;
                }
                () = self.process.exited() => break,
                frame = next(&mut self.reader) => match frame {
                    Ok(Some(frame)) => self.apply_frame(frame),
                    // The process closed the connection. It may be exiting, and is watched until it
                    // has.
                    Ok(None) | Err(_) => {
                        self.reader = None;
                        if self.can_release_before_exit() {
                            break self.wait_for_last_packets().await;
                        }
                    }
                },
                () = sleep(until_check.unwrap_or_default()), if until_check.is_some() => {
                    // The process's state reveals a crash before the exit has closed this
                    // connection.
                    let is_silent = self.watched.is_silent_for(EXIT_CHECK_INTERVAL, boot_now());
                    if is_silent && self.can_release_before_exit() {
                        break self.wait_for_last_packets().await;
                    }
                }
            }

            // Read pending frames before deciding, because the guardian itself may have been slow.
            self.apply_pending_frames();

            // The process is killed if it is silent within the slack of a deadline, or still holds
            // the address well after the deadline. So is a process that has not reconnected in
            // time.
            if self.watched.must_kill(boot_now()) {
                tracing::error!(%incarnation, "node did not release an expiring lease; killing it");
                self.process.kill().await;
                self.context.releases.killed();
                break;
            }
        }

        // The process's last frames may add or release an address.
        self.apply_pending_frames();
        self.context
            .incarnations
            .unregister(incarnation, self.registration.number);

        let held = self.watched.into_held();
        tracing::info!(%incarnation, held = held.len(), "the node's process has ended");
        release(held, incarnation, &self.context).await;

        // The last close waits in the kernel until the tables are gone.
        let gate_socket = self.gate_socket;
        drop(tokio::task::spawn_blocking(|| drop(gate_socket)));
    }

    /// Returns the time until the next check; `None` if the process holds no address, and need not
    /// reconnect.
    fn next_check_in(&self) -> Option<Duration> {
        let until_deadline_check = self.watched.next_check_in(boot_now())?;
        if until_deadline_check <= EXIT_CHECK_INTERVAL {
            return Some(until_deadline_check);
        }

        // The closed connection reveals a quick exit sooner than a check could. Any exit must
        // complete for an address that the kernel cannot block.
        let needs_exit_check = self.watched.can_be_blocked() && !self.process.would_exit_quickly();
        Some(if needs_exit_check {
            EXIT_CHECK_INTERVAL
        } else {
            until_deadline_check
        })
    }

    /// Whether the process is exiting, and its addresses can be released before it has exited. That
    /// shortens the failover, because an exit can take the kernel tens of milliseconds.
    ///
    /// The process must hold addresses, all of them on interfaces, where the firewall can block
    /// them. Any other address is free only when its sockets are closed.
    fn can_release_before_exit(&mut self) -> bool {
        if !self.process.is_exiting() {
            return false;
        }
        self.apply_pending_frames();
        self.watched.can_be_blocked()
    }

    /// Waits until the exit has closed the clients' connections, or the kernel has blocked the
    /// addresses. An earlier block would leave the newest clients waiting. The next owner has not
    /// learnt of their connections, and so cannot reset them.
    async fn wait_for_last_packets(&self) {
        let listeners: Arc<[_]> = self
            .watched
            .held()
            .into_iter()
            .flat_map(|(held, ..)| held.addresses)
            .collect();
        refuse_clients(Arc::clone(&listeners)).await;
        tokio::select! {
            () = self.process.exited() => {}
            Ok(()) = connections_closed(listeners) => {}
            () = sleep(UNBLOCK_WINDOW_MAX.saturating_sub(EXIT_CHECK_INTERVAL)) => {}
        }
    }

    fn apply_pending_frames(&mut self) {
        while let Some(Ok(Some(frame))) = self.reader.as_mut().map(FrameReader::ready) {
            self.apply_frame(frame);
        }
    }

    fn apply_frame(&mut self, frame: Frame) {
        self.watched.alive(boot_now());
        match frame {
            Frame::Holding {
                holding,
                until,
                slack,
            } => {
                self.context.releases.holding();
                let is_extension = self.watched.has(&holding);
                self.watched.holding(holding, until, slack);
                if is_extension && Instant::now() < self.next_record {
                    return;
                }
            }
            Frame::Released { ip, token } => self.watched.released(&ip, token),
            Frame::Complete => self.watched.complete(),
            Frame::Alive | Frame::Hello { .. } => return,
        }

        let held = self.watched.held();
        let further = u32::try_from(held.len().saturating_sub(1)).unwrap_or(u32::MAX);
        self.next_record = Instant::now() + RECORD_PAUSE_PER_ADDRESS * further;
        self.context.record.put(ProcessRecord {
            incarnation: self.incarnation,
            pid: self.process.pid,
            started: self.process.started,
            held,
        });
    }
}

/// Returns the next frame; never completes without a connection.
async fn next(reader: &mut Option<FrameReader>) -> io::Result<Option<Frame>> {
    match reader {
        Some(reader) => reader.next().await,
        None => std::future::pending().await,
    }
}

/// Reports each address of an exited process as soon as it is free. The addresses are checked
/// concurrently.
async fn release(held: Vec<HeldAddress>, incarnation: Incarnation, context: &GuardianContext) {
    let mut freed = Vec::new();
    let threads = Arc::new(Semaphore::new(CLEAR_THREADS));
    for HeldAddress {
        ip,
        addresses,
        interface,
        token,
    } in held
    {
        let releases = Arc::clone(&context.releases);
        let threads = Arc::clone(&threads);
        freed.push(async move {
            match interface {
                None => all_free(&addresses).await,
                Some(interface) => clear_until_done(&ip, &addresses, &interface, &threads).await,
            }
            releases.ended(EndedToken {
                ip,
                token,
                incarnation,
            });
        });
    }

    futures_util::future::join_all(freed).await;
    context.record.remove(incarnation);
}

/// Removes an abandoned address from its interface. The kernel already blocks its traffic, or will
/// in a moment. Retries indefinitely, because the caller reports the address as free afterwards.
///
/// Each attempt blocks the address, removes it, and verifies the removal.
async fn clear_until_done(
    ip: &FloatingIpName,
    addresses: &[SocketAddr],
    interface: &InterfaceName,
    threads: &Semaphore,
) {
    // `addresses` has the floating IP once for each served port. An empty list names no IP to
    // remove.
    let Some(address) = addresses.first().map(SocketAddr::ip) else {
        return;
    };

    let mut last_error = None;
    loop {
        let name = ip.clone();
        let interface = interface.clone();
        let thread_permit = threads.acquire().await;

        // The call may block in the kernel, and other processes must be watched meanwhile.
        let cleared = tokio::task::spawn_blocking(move || {
            twinsite_floating_ip::clear(&name, address, &interface)
        })
        .await;
        drop(thread_permit);

        let error = match cleared {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        if last_error.as_ref() != Some(&error) {
            tracing::error!(
                %ip,
                %error,
                "the node's process is gone, but removing its address failed: not released"
            );
        }
        last_error = Some(error);
        sleep(CLEAR_RETRY_DELAY).await;
    }
}

/// Returns the reason why an address is not known to be free.
fn not_free(address: SocketAddr) -> Option<String> {
    match address_is_free(address) {
        Ok(true) => None,
        Ok(false) => Some("the address is in use".to_owned()),
        Err(error) => Some(format!("the check failed: {error}")),
    }
}

/// Waits until all socket addresses are free.
async fn all_free(addresses: &[SocketAddr]) {
    let warn_at = Instant::now() + FREE_TIMEOUT;
    let mut warned = false;
    while let Some((taken, why)) = addresses
        .iter()
        .find_map(|address| Some((address, not_free(*address)?)))
    {
        if !warned && Instant::now() >= warn_at {
            tracing::error!(
                address = %taken,
                %why,
                "the node's process is gone, but its address is still in use: not released"
            );
            warned = true;
        }
        sleep(if warned {
            FREE_TIMEOUT
        } else {
            FREE_CHECK_INTERVAL
        })
        .await;
    }
}
