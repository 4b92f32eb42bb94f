//! The remainder of a node after a reload: the proxy, the relay and the transit, until their last
//! connection has ended.

use super::protocol::{ControlStream, Request, Response};
use super::server::ReloadOrder;
use super::{Reloaded, hangup, successor};
use crate::error::NodeError;
use crate::tasks::address::guardian_handle::{GuardianHandle, GuardianTimeouts};
use crate::tasks::address::relay::HostRelay;
use crate::tasks::exclusions::follow_stored;
use crate::tasks::shared::NodeShared;
use crate::tasks::transit::HostTransit;
use futures_util::future::{join, join3};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use twinsite_model::state::writer::WRITER_PATIENCE;
use twinsite_model::{Incarnation, NodeId, State};
use twinsite_node_config::known_spec::KnownSpec;
use twinsite_node_config::service_manager;
use twinsite_proxy::RoomTunnels;

/// Interval of the reports to the successor.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval of the checks for a renewed certificate. The successor waits a little longer before it
/// confirms a renewal.
const CERTIFICATE_INTERVAL: Duration = Duration::from_millis(250);
/// Pause between attempts, if neither program starts.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
const GUARDIAN_TIMEOUT: Duration = Duration::from_hours(24);

pub(in crate::tasks) struct Predecessor {
    /// The proxy, and the relay that carries its connections' packets; `None` without a proxy.
    host: Option<HostRelay>,
    transit: Option<HostTransit>,
    /// The incarnation that the guardian watches, if this node has one.
    guarded: Option<Incarnation>,
    data: PathBuf,
    /// The program that the reload is to start.
    program: PathBuf,
    /// Whether this process stays to pass signals on to the node, for lack of a service manager.
    is_stand_in: bool,
}

impl Predecessor {
    /// Takes what it needs from the stopped node. Returns the task that runs on `runtime` after all
    /// others have ended.
    pub(in crate::tasks) fn succeed(
        shared: &NodeShared,
        data: PathBuf,
        ReloadOrder {
            program,
            caller,
            state,
        }: ReloadOrder,
        runtime: &tokio::runtime::Handle,
        ended: CancellationToken,
    ) -> impl Future<Output = Result<(), NodeError>> + use<> {
        if let Some(host) = &shared.relay {
            close_calls_without_media(host, &state, shared.node.me);
        }

        // The runtime that accepted the caller's socket ends with the node.
        let caller = {
            let _entered = runtime.enter();
            caller.register_here().ok()
        };
        let guarded = shared.guard.as_ref().map(|_| shared.node.incarnation);
        let this = Self {
            host: shared.relay.clone(),
            transit: shared.transit.clone(),
            guarded,
            data,
            program,
            is_stand_in: hangup::needs_stand_in(),
        };

        async move {
            tokio::spawn(hangup::end_with_stand_in(ended.clone()));
            tokio::spawn(stay_guarded(this.data.clone(), this.guarded));
            if let Some(credentials) = this.host.as_ref().map(|host| host.credentials.clone()) {
                tokio::spawn(follow_stored(
                    this.data.clone(),
                    credentials.membership().clone(),
                ));
                tokio::spawn(credentials.follow_files_every(CERTIFICATE_INTERVAL, ended.clone()));
            }

            let start = async {
                match ended
                    .run_until_cancelled(this.start_with_pings(caller))
                    .await
                {
                    Some(Ok(())) if this.is_stand_in => hangup::stand_in(&this.data, &ended).await,
                    result => result.unwrap_or(Ok(())),
                }
            };

            let carry = async {
                if let Some(host) = &this.host {
                    ended
                        .run_until_cancelled(join(this.carry(host), host.end_hold()))
                        .await;
                    host.close_all().await;
                }
            };

            // Other hosts never close some of these connections, such as a replication. They open
            // new ones when the time is up.
            let carry_transit = async {
                if let (Some(transit), Some(host)) = (&this.transit, &this.host) {
                    let waiting = timeout(host.limit, transit.connections_ended());
                    ended.run_until_cancelled(waiting).await;
                }
            };

            let (started, (), ()) = join3(start, carry, carry_transit).await;
            started
        }
    }

    async fn start_with_pings(&self, caller: Option<ControlStream>) -> Result<(), NodeError> {
        let pings = tokio::spawn(service_manager::send_watchdog_pings());
        let started = self.start_successor(caller).await;
        pings.abort();
        started
    }

    /// Starts the new program, or else this process's own program again. If both fail, it retries
    /// both while this process has connections, and then returns an error.
    ///
    /// `caller` is the waiting `twinsite reload`, which gets its response before any retry.
    async fn start_successor(&self, mut caller: Option<ControlStream>) -> Result<(), NodeError> {
        let start = async |program: &Path| {
            // A stand-in passes its PID along, so that later processes do not become stand-ins too.
            let started = successor::start(program, &self.data, self.is_stand_in).await;
            match &started {
                // The successor becomes the service's main process.
                Ok(pid) => service_manager::pass_on(*pid),
                Err(error) => {
                    tracing::error!(
                        program = %program.display(),
                        %error,
                        "the successor did not start"
                    );
                }
            }
            started
        };

        // This path still works after the program's file has been replaced.
        let former = PathBuf::from(format!("/proc/{}/exe", std::process::id()));

        loop {
            let (response, has_successor) = match start(&self.program).await {
                Ok(pid) => (
                    Response::Reloaded(Reloaded {
                        pid,
                        connections: self
                            .connections()
                            .saturating_add(self.transit_connections()),
                    }),
                    true,
                ),
                Err(error) => {
                    let has_successor = start(&former).await.is_ok();
                    let effect = if has_successor {
                        "the former program runs again"
                    } else {
                        "this host has no node now"
                    };
                    let why = format!(
                        "{} did not start ({error}), and {effect}; see the node's log",
                        self.program.display()
                    );
                    (Response::Failed(why), has_successor)
                }
            };

            if let Some(mut caller) = caller.take() {
                drop(caller.send(&response).await);
            }

            if has_successor {
                return Ok(());
            }

            // An exit would close the connections, so this process retries while it has any.
            if self.connections() == 0 {
                return Err(NodeError::Reload(
                    "no successor has started; see the errors above".to_owned(),
                ));
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    fn connections(&self) -> u32 {
        let relayed = |host: &HostRelay| u32::try_from(host.relay.carried()).unwrap_or(u32::MAX);
        self.host.as_ref().map_or(0, |host| {
            relayed(host).saturating_add(host.proxy.kept(true).connections)
        })
    }

    fn transit_connections(&self) -> u32 {
        let count = self
            .transit
            .as_ref()
            .map_or(0, HostTransit::connection_count);
        u32::try_from(count).unwrap_or(u32::MAX)
    }

    /// Reports to the node of this host, until no connection depends on this process.
    async fn carry(&self, host: &HostRelay) {
        let mut node = None;
        let mut spec_time = None;
        let mut reviewed_at = Instant::now();

        while self.connections() > 0 || host.relay.is_needed() {
            host.proxy.close_kept(|_, age| age > host.limit).await;

            // This process has no consensus, so it follows the specification that the node stores.
            let modified = KnownSpec::path(&self.data)
                .metadata()
                .and_then(|file| file.modified())
                .ok();
            let known_time = std::mem::replace(&mut spec_time, modified);
            if known_time != modified
                && let Some(known) = KnownSpec::read(&self.data)
            {
                host.configure(&known.spec);

                // The first file is this process's own, and may be older than the proxy's table.
                if known_time.is_some() {
                    host.proxy.end_sessions_outside(Arc::new(known.spec));
                }
            }

            node = timeout(REPORT_TIMEOUT, self.report(host, node))
                .await
                .ok()
                .flatten();

            // Only a running node knows whether a database's server is still the writer.
            if node.is_some() {
                reviewed_at = Instant::now();
            } else if reviewed_at.elapsed() >= WRITER_PATIENCE {
                host.proxy.give_up_writers();
            }

            sleep(if node.is_some() {
                REPORT_INTERVAL
            } else {
                REPORT_INTERVAL / 10
            })
            .await;
        }
        let in_transit = self.transit_connections();
        tracing::info!(
            in_transit,
            "the former process has no connection left of its own clients"
        );
    }

    /// Tells the running node about this process's connections, and closes those that it names.
    /// Only that node knows of moved rooms and lost upstreams.
    ///
    /// Returns the stream to the node for the next report, if it still works.
    async fn report(&self, host: &HostRelay, node: Option<ControlStream>) -> Option<ControlStream> {
        let mut node = match node {
            Some(node) => node,
            None => ControlStream::connect(&self.data).await.ok()?,
        };
        let tunnels = host
            .proxy
            .tunnel_places()
            .into_iter()
            .map(|(place, count)| (place.into(), count))
            .collect();

        // A short silence shows the node that the upstream does not hang.
        let silences = host.proxy.upstream_silences();
        let request = Request::Carrying {
            connections: self.connections(),
            tunnels,
            silences,
        };

        let places = match node.call(&request).await.ok()? {
            Response::Close(places) => places,
            Response::Review {
                close,
                lost,
                closed,
                standbys,
            } => {
                // A quiet stream, such as gRPC or server-sent events, may be silent for any time.
                // Those of the `lost` upstreams end. So do all connections to the `closed` floating
                // IPs, such as one that `switchover --close` has moved. `close` names the places
                // whose tunnels end.
                host.proxy.set_lost(&lost);
                for upstream in &standbys {
                    host.proxy.leave_standby(upstream);
                }
                host.proxy
                    .close_kept(|ip, _| ip.is_some_and(|ip| closed.contains(ip)))
                    .await;
                close
            }
            _ => Vec::new(),
        };

        for place in places {
            host.proxy.close_tunnels(&place.into());
        }
        Some(node)
    }
}

/// Reconnects the participants whose media does not follow a released address. No process learns of
/// its move in time. A routed address stays at this host.
fn close_calls_without_media(host: &HostRelay, state: &State, me: NodeId) {
    let Some(spec) = &state.spec else { return };
    let owned = spec
        .service_ips()
        .filter(|ip| state.owner(&ip.name).is_some_and(|owner| owner.node == me));

    for ip in owned.filter(|ip| !ip.reach().is_routed()) {
        let Some(address) = ip.address else { continue };
        if spec.media.forward {
            host.reconnect_stranded(address, |_| spec.candidates(ip).any(|node| node.id != me));
            continue;
        }

        for upstream in spec
            .http_upstreams()
            .filter(|it| state.expected_announcement(&it.site) == Some(address))
        {
            host.proxy
                .rooms_at(&upstream.name)
                .into_iter()
                .for_each(RoomTunnels::end);
        }
    }
}

/// Reports to each new guardian, which would otherwise take this process for a hung node.
async fn stay_guarded(data: PathBuf, incarnation: Option<Incarnation>) -> Option<()> {
    let guard = GuardianHandle::connect(&data, incarnation?, GUARDIAN_TIMEOUT)
        .await
        .ok()?;
    let timeouts = GuardianTimeouts {
        fit: GUARDIAN_TIMEOUT,
        alive: GUARDIAN_TIMEOUT,
    };

    guard
        .maintain(
            data,
            incarnation?,
            timeouts,
            |_| {},
            CancellationToken::new(),
        )
        .await;
    Some(())
}
