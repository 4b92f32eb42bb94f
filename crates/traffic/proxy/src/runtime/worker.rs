//! The worker of one core: a thread with its own runtime, listeners and upstream connections.
//!
//! A worker listens at the node's own addresses, which are all but the floating IPs. Their
//! connections form the group `own`, which is drained and closed as a whole.

use super::context::{ConnectionGuard, Core};
use super::cores::{AcceptedConnection, Cores};
use crate::accept::admission::Admission;
use crate::accept::connection::spawn;
use crate::accept::group::{CounterKind, Group};
use crate::accept::handshake::HANDSHAKE_TURNS;
use crate::accept::listeners::{BACKLOG, Endpoints};
use crate::accept::port_role::PortRole;
use crate::accept::tls::Tls;
use crate::balance::RoundRobin;
use crate::balance::live_rooms::LiveRooms;
use crate::balance::rooms::RoomDirectory;
use crate::balance::sticky::SidTable;
use crate::exchange::pool::Pool;
use crate::exchange::retries::RetryBudget;
use crate::observe::access_log::AccessLog;
use crate::observe::outcomes::{OutcomeCounters, OutcomeMonitor};
use crate::options::ProxyOptions;
use crate::route::basic_auth::PasswordChecker;
use crate::route::table::RoutingTable;
use arc_swap::ArcSwap;
use arc_swap::cache::Cache;
use http::HeaderValue;
use rustix::process::{getpriority_process, setpriority_process};
use rustix::thread::gettid;
use socket2::SockRef;
use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, LocalOptions};
use tokio::sync::{broadcast, mpsc};
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::TaskTrackerToken;
use twinsite_model::UpstreamName;
use twinsite_model::spec::Scheme;

/// Interval between sweeps of idle upstream connections. It is also the length of a sample of
/// outcomes.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// How long a listener pauses when the process is out of descriptors.
const EXHAUSTED_PAUSE: Duration = Duration::from_millis(20);

/// The configuration and shared state of a worker.
pub(crate) struct WorkerConfig {
    pub(crate) options: Arc<ProxyOptions>,
    pub(crate) rooms: Arc<dyn RoomDirectory>,
    pub(crate) table: Arc<ArcSwap<RoutingTable>>,
    /// Names the upstreams that have failed a client, so that they are probed early.
    pub(crate) failures: broadcast::Sender<UpstreamName>,
    pub(crate) monitor: Arc<OutcomeMonitor>,
    /// The rooms in use through this node, whose connections must close when the room moves.
    pub(crate) live: Arc<LiveRooms>,
    pub(crate) sids: Arc<SidTable>,
    pub(crate) tls: Arc<Tls>,
    pub(crate) passwords: Arc<PasswordChecker>,
    pub(crate) listeners: mpsc::UnboundedReceiver<NewListener>,
    pub(crate) own: Arc<Group>,
    pub(crate) assigned: mpsc::UnboundedReceiver<AcceptedConnection>,
    pub(crate) cores: Cores,
    pub(crate) admission: Arc<Admission>,
    /// Index of the core.
    pub(crate) number: usize,
    pub(crate) access_log: Option<AccessLog>,
    /// Cancelled to stop the worker.
    pub(crate) stop: CancellationToken,
}

/// A core's listener at one of the node's own addresses.
pub(crate) struct NewListener {
    pub(crate) scheme: Scheme,
    pub(crate) socket: std::net::TcpListener,
    /// Cancelled to close the listener.
    pub(crate) stop: CancellationToken,
    /// Held until the listener is closed.
    pub(crate) open: TaskTrackerToken,
}

/// Nice value of a worker relative to the rest of the node. Each step gives the other threads about
/// a quarter more CPU time (`sched(7)`).
const NICE_INCREMENT: i32 = 5;

/// Lowers this thread's priority, so that lease renewal does not wait for client traffic when CPU
/// is short. Without the lease, no client is served.
///
/// On Linux, the process priority calls apply to single threads (`setpriority(2)`).
fn lower_priority() {
    let core = Some(gettid());
    // If this is not permitted, the worker keeps its normal priority.
    getpriority_process(core)
        .and_then(|nice| setpriority_process(core, nice + NICE_INCREMENT))
        .ok();
}

/// Runs a core until it is stopped.
pub(crate) fn run(config: WorkerConfig) -> io::Result<()> {
    lower_priority();
    // With a `LocalSet`, waking one task would wake the whole set, which costs a system call.
    let runtime = Builder::new_current_thread()
        .enable_all()
        .build_local(LocalOptions::default())?;
    runtime.block_on(work(config));
    Ok(())
}

/// Builds the core's state, starts its listeners, and does its periodic work until `stop` is
/// cancelled.
async fn work(config: WorkerConfig) {
    let WorkerConfig {
        options,
        rooms,
        table,
        failures,
        monitor,
        live,
        sids,
        tls,
        passwords,
        mut listeners,
        own,
        assigned,
        cores,
        admission,
        number,
        access_log,
        stop,
    } = config;

    let name_header = HeaderValue::from_str(options.name.as_str())
        // names are letters, digits and dashes
        .unwrap_or_else(|_| HeaderValue::from_static("unnamed"));
    let class =
        |class: &'static str| metrics::counter!("twinsite_proxy_answers_total", "class" => class);

    // This starts the metrics of rejected requests at zero.
    crate::accept::rejections::register();
    crate::observe::guards::register();

    let core = Rc::new(Core {
        number,
        access_log,
        name_header,
        rooms,
        pool: Pool::new(options.dial.clone()),
        turns: RoundRobin::default(),
        retries: RetryBudget::default(),
        live,
        sids,
        tls,
        handshake_turns: tokio::sync::Semaphore::new(HANDSHAKE_TURNS),
        passwords,
        admission,
        table: RefCell::new(Cache::new(table)),
        failures,
        outcomes: OutcomeCounters::new(),
        monitor,
        answers: [
            class("1xx"),
            class("2xx"),
            class("3xx"),
            class("4xx"),
            class("5xx"),
        ],
        options,
    });

    let start_listener = |new: NewListener| {
        let listener = CoreListener {
            listener: TcpListener::from_std(new.socket)?,
            scheme: new.scheme,
            core: Rc::clone(&core),
            own: Arc::clone(&own),
            cores: cores.clone(),
            _open: new.open,
        };
        tokio::task::spawn_local(async move {
            new.stop.run_until_cancelled(listener.listen()).await;
            listener.close();
        });
        io::Result::Ok(())
    };

    // From now on, listeners of floating IPs can accept on this core.
    cores.set_runtime(number);

    // This is a task of its own, because waking the future of `block_on` costs a system call.
    tokio::task::spawn_local(serve_assigned(Rc::clone(&core), assigned));

    let mut sweeps = tokio::time::interval(SWEEP_INTERVAL);
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            Some(new) = listeners.recv() => {
                if let Err(error) = start_listener(new) {
                    tracing::error!(%error, "a listener could not be started");
                }
            }
            _ = sweeps.tick() => {
                core.pool.sweep(core.table().limits.idle_per_upstream_max);

                // The monitor judges the request results of all cores, for the alarm about failing
                // clients.
                core.outcomes.flush(&core.monitor);
            }
        }
    }
}

/// Starts a task for each connection that this core receives from another core's listener, or from
/// a listener of a floating IP. The sender has already admitted and counted the connection.
async fn serve_assigned(core: Rc<Core>, mut assigned: mpsc::UnboundedReceiver<AcceptedConnection>) {
    while let Some(AcceptedConnection {
        stream,
        ends,
        role,
        group,
        counted,
        permit,
        open,
    }) = assigned.recv().await
    {
        // The connection counts in its group and against the limits until this guard is dropped.
        let guard = ConnectionGuard {
            _counted: counted,
            permit,
            _open: open,
        };

        // This registers the socket with this core's runtime.
        match tokio::net::TcpStream::from_std(stream) {
            Ok(stream) => spawn(Rc::clone(&core), stream, ends, role, group, guard),
            Err(error) => tracing::warn!(%error, "cannot hand the connection over to a worker"),
        }
    }
}

/// A listener of one core, at one of the node's own addresses.
struct CoreListener {
    listener: TcpListener,
    scheme: Scheme,
    core: Rc<Core>,
    own: Arc<Group>,
    cores: Cores,
    _open: TaskTrackerToken,
}

impl CoreListener {
    async fn listen(&self) {
        loop {
            match self.listener.accept().await {
                Ok((stream, _)) => self.admit(stream),
                Err(error) if is_client_error(&error) => {}
                Err(error) => {
                    self.core.admission.cannot_accept(&error);
                    tokio::time::sleep(EXHAUSTED_PAUSE).await;
                }
            }
        }
    }

    /// Serves a new connection here or on a less busy core. Without a permit, it is closed.
    fn admit(&self, stream: tokio::net::TcpStream) {
        // The addresses are unavailable if the client has already reset the connection.
        let Some(ends) = Endpoints::of(&stream) else {
            return;
        };

        let table = self.core.table();
        let role = table.port_role(self.scheme, ends.server.port());

        let is_plain_http = role == PortRole::Http;
        // The choice fails only if this core's own number is unknown to `cores`.
        let Some(core) = self.cores.for_new_connection(self.core.number) else {
            return;
        };
        let Some(permit) = self.core.admission.acquire(
            &core.taken,
            &stream,
            ends.client.ip(),
            role.service(ends.server.port()),
            &table.limits,
            is_plain_http,
        ) else {
            return;
        };

        let group = Arc::clone(&self.own);
        let counted = group.count(CounterKind::Connection);
        if core.number == self.core.number {
            let guard = ConnectionGuard {
                _counted: counted,
                permit,
                // Only connections of floating IPs are reported to other nodes as open.
                _open: None,
            };
            spawn(Rc::clone(&self.core), stream, ends, role, group, guard);
            return;
        }

        // The socket must leave this core's runtime before another can register it.
        match stream.into_std() {
            Ok(stream) => {
                core.assign(AcceptedConnection {
                    stream,
                    ends,
                    role,
                    group,
                    counted,
                    permit,
                    open: None,
                });
            }
            Err(error) => tracing::warn!(%error, "cannot hand the connection over to a worker"),
        }
    }

    /// Accepts all queued connections, then closes the listener, because closing resets the queue.
    /// Calls `accept` directly, because tokio may not know of them yet.
    fn close(self) {
        let listener = SockRef::from(&self.listener);
        for _ in 0..BACKLOG {
            let accepted = listener.accept().and_then(|(socket, _)| {
                socket.set_nonblocking(true)?;
                tokio::net::TcpStream::from_std(socket.into())
            });
            match accepted {
                Ok(stream) => self.admit(stream),
                Err(error) if is_client_error(&error) => {}
                Err(_) => return,
            }
        }
    }
}

/// Whether the client closed the connection while it was queued. Such an error is harmless.
fn is_client_error(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset
    )
}
