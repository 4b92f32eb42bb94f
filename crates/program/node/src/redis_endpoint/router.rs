//! Chooses the server for the endpoint's commands: by the settings, by Sentinels, or by permits.

use crate::peer::PeerClient;
use crate::peer::transit_links::MemberSecurer;
use crate::tasks::{redis_credentials, redis_server};
use std::cell::RefCell;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use twinsite_cluster_tasks::{
    HeldPermit, PermitClient, PermitGrant, PermitHolder, RedisRouteUpdate,
};
use twinsite_model::{BarrierTerms, NodeId};
use twinsite_node_config::config::HostConfig;
use twinsite_node_config::live_credentials::LiveCredentials;
use twinsite_node_config::redis_settings::{EndpointSettings, PrimarySource};
use twinsite_redis_endpoint::{BarrierRoute, Permit, RedisEndpoint, Route};
use twinsite_rooms::{
    RedisConfigError, RedisCredentials, RedisServer, SecretSource, primary_by_sentinels,
};

/// Time between two reads of the settings, and between two queries of the Sentinels.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Publishes the endpoint's route. It runs on the endpoint's thread, so a change applies before the
/// next response is read.
pub(super) struct Router {
    loaded: HostConfig,
    settings: RefCell<EndpointSettings>,
    route: watch::Sender<Route>,
    holder: RefCell<PermitHolder>,
    /// URL of the server that the Sentinels named last.
    named_by_sentinels: RefCell<Option<String>>,
    /// `None` if this process has no certificate.
    peers: Option<PeerClient>,
    /// `None` if this process has no certificate.
    securer: Option<Arc<MemberSecurer>>,
}

impl Router {
    pub(super) fn new(
        loaded: HostConfig,
        settings: EndpointSettings,
        member: Option<(PeerClient, LiveCredentials)>,
    ) -> Result<Self, RedisConfigError> {
        let (peers, credentials) = member.unzip();
        let securer = credentials.map(|it| MemberSecurer::new(&loaded, it));
        let route = watch::Sender::new(first_route(&loaded, &settings.source)?);
        let holder = RefCell::default();
        let named_by_sentinels = RefCell::default();
        let router = Self {
            loaded,
            settings: RefCell::new(settings),
            route,
            holder,
            named_by_sentinels,
            peers,
            securer,
        };
        router.update_peers();
        router.update_transit();
        Ok(router)
    }

    pub(super) fn route(&self) -> watch::Receiver<Route> {
        self.route.subscribe()
    }

    /// Applies every change of the committed settings. Client connections stay open.
    pub(super) async fn follow_settings(&self, endpoint: &RedisEndpoint) {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let data = self.loaded.node.data.clone();
            let read = tokio::task::spawn_blocking(move || EndpointSettings::read(&data)).await;
            let Ok(Some(new)) = read else {
                continue;
            };
            if new == *self.settings.borrow() {
                continue;
            }

            endpoint.configure(new.patience, new.serve_stale);
            let source = new.source.clone();
            let former = self.settings.replace(new);
            if former.source != source {
                self.named_by_sentinels.take();
                let route = first_route(&self.loaded, &source);
                self.route.send_replace(
                    route.unwrap_or_else(|error| nowhere(&format!("redis.url: {error}"))),
                );
            }
            self.update_peers();
            self.update_transit();
            tracing::info!("new settings in use");
        }
    }

    fn update_peers(&self) {
        if let Some(peers) = &self.peers {
            peers.set_addresses(self.settings.borrow().voters.iter().copied().collect());
        }
    }

    fn update_transit(&self) {
        let plan = self.settings.borrow().transit.clone();
        if let (Some(securer), Some(plan)) = (&self.securer, plan) {
            securer.use_plan(Arc::new(plan));
        }
    }

    /// Whether new connections follow a plan of transit.
    pub(super) fn uses_transit(&self) -> bool {
        self.settings.borrow().transit.is_some()
    }

    fn needs_transit(&self, server: SocketAddr) -> bool {
        let settings = self.settings.borrow();
        let plan = settings.transit.as_ref();
        plan.is_some_and(|plan| plan.transit_to(&server.to_string()).is_some())
    }

    /// Polls the Sentinels, and routes to the primary that most of the responding ones report for
    /// the monitored `name`. While none reports a primary, the last server stays in use.
    ///
    /// Never returns, because later settings may name Sentinels even if the present ones do not.
    pub(super) async fn follow_sentinels(&self) {
        // The clients are kept, because their TLS settings are expensive.
        let mut client_addresses = Vec::new();
        let mut sentinels = Ok(Vec::new());
        let mut last_problem = None;

        loop {
            let source = self.settings.borrow().source.clone();
            if let PrimarySource::Sentinels { name, addresses } = &source {
                // A failed setup is repeated, because a file that it needs may have been repaired.
                if client_addresses != *addresses || sentinels.is_err() {
                    client_addresses.clone_from(addresses);
                    sentinels = addresses
                        .iter()
                        .map(|address| self.sentinel(*address))
                        .collect();
                }

                let primary = match &sentinels {
                    Ok(sentinels) => primary_by_sentinels(sentinels, name).await,
                    Err(error) => Err(RedisConfigError::to_string(error)),
                };

                match &primary {
                    // The settings have changed during the query, so its result is outdated.
                    _ if self.settings.borrow().source != source => {}
                    Ok((host, port)) => self.use_sentinel_primary(host, *port),
                    // The last round has logged and handled the same problem.
                    Err(why) if last_problem.as_ref() == Some(why) => {}
                    Err(why) => self.report_unknown_primary(why),
                }
                last_problem = primary.err();
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Logs why the Sentinels name no primary. An earlier primary stays in use. Without one, the
    /// route carries the reason.
    fn report_unknown_primary(&self, why: &str) {
        tracing::warn!(%why, "no Sentinel reports the primary");
        let has_earlier_primary = self.named_by_sentinels.borrow().is_some();
        if !has_earlier_primary {
            self.route
                .send_replace(nowhere(&format!("no Sentinel reports the primary: {why}")));
        }
    }

    fn sentinel(&self, address: SocketAddr) -> Result<RedisServer, RedisConfigError> {
        let mut server = external(
            &self.loaded,
            &format!("{}://{address}", self.sentinel_scheme()),
        )?;
        let config = self.loaded.node.redis.as_ref();
        let secret =
            |file: Option<&PathBuf>| file.cloned().map_or(SecretSource::None, SecretSource::File);
        server.credentials = RedisCredentials {
            username: secret(config.and_then(|config| config.sentinel_username_file.as_ref())),
            password: secret(config.and_then(|config| config.sentinel_password_file.as_ref())),
        };
        Ok(server)
    }

    fn sentinel_scheme(&self) -> &'static str {
        if self
            .loaded
            .node
            .redis
            .as_ref()
            .is_some_and(|config| config.sentinel_tls)
        {
            "rediss"
        } else {
            "redis"
        }
    }

    /// Routes to the server that the Sentinels name, unless it is in use already.
    fn use_sentinel_primary(&self, host: &str, port: u16) {
        let scheme = self.sentinel_scheme();
        let url = if host.contains(':') {
            format!("{scheme}://[{host}]:{port}")
        } else {
            format!("{scheme}://{host}:{port}")
        };
        let former = self.named_by_sentinels.replace(Some(url.clone()));
        if former.as_ref() == Some(&url) {
            return;
        }

        match external(&self.loaded, &url) {
            Ok(mut server) => {
                // Sentinels may name a server that has just become a replica.
                server.must_be_primary = true;
                let route = Route::To {
                    server: Arc::new(server),
                    under: None,
                };
                tracing::info!(%host, port, "Sentinel primary selected");
                self.route.send_replace(route);
            }
            Err(error) => tracing::error!(%host, port, %error, "Sentinel primary is unusable"),
        }
    }

    /// Whether an update ends the present permit.
    pub(super) fn is_revoked_by(&self, route_update: &RedisRouteUpdate) -> bool {
        let mut holder = self.holder.borrow().clone();
        let had_permit = holder.permit().is_some();
        holder.apply(route_update);
        had_permit && holder.permit().is_none()
    }

    fn is_managed(&self) -> bool {
        self.settings.borrow().source == PrimarySource::Cluster
    }

    /// Returns the route for a permit. A renewal keeps the server, and with it the open connection.
    fn route_of(&self, permit: HeldPermit, before: Option<&HeldPermit>) -> Option<Route> {
        let server = match &*self.route.borrow() {
            Route::To { server, .. }
                if before.is_some_and(|before| before.server == permit.server) =>
            {
                Arc::clone(server)
            }
            _ => self.managed_server(permit.server)?,
        };
        let barrier = match permit.barrier {
            Some(terms) => Some(self.barrier_route(&terms)?),
            None => None,
        };

        Some(Route::To {
            server,
            under: Some(Permit {
                token: permit.token,
                until: permit.until,
                barrier,
            }),
        })
    }

    fn barrier_route(&self, terms: &BarrierTerms) -> Option<BarrierRoute> {
        let replica = |at: &SocketAddr| Some((*at, self.managed_server(*at)?));
        Some(BarrierRoute {
            version: terms.version,
            replicas: terms.replicas.iter().map(replica).collect::<Option<_>>()?,
            has_all_writes: terms.has_all_writes,
        })
    }

    fn managed_server(&self, at: SocketAddr) -> Option<Arc<RedisServer>> {
        // Without a certificate, the connection could only be clear text.
        if self.securer.is_none() && self.needs_transit(at) {
            return None;
        }
        redis_server(&self.loaded.node, at).map(Arc::new)
    }
}

impl PermitClient for Router {
    fn nodes(&self) -> Vec<NodeId> {
        if !self.is_managed() {
            return Vec::new();
        }

        let settings = self.settings.borrow();
        settings.voters.iter().map(|(node, _)| *node).collect()
    }

    fn permit_duration(&self) -> Duration {
        self.settings.borrow().permit
    }

    fn permit(&self) -> Option<HeldPermit> {
        self.holder.borrow().permit()
    }

    async fn request(&self, node: NodeId, timeout: Duration) -> Option<PermitGrant> {
        self.peers
            .as_ref()?
            .redis_permit(node, timeout)
            .await
            .ok()?
    }

    fn apply(&self, route_update: &RedisRouteUpdate) {
        let before = self.permit();
        self.holder.borrow_mut().apply(route_update);

        let permit = self.permit();
        if self.is_managed() && permit != before {
            let route = permit.and_then(|permit| self.route_of(permit, before.as_ref()));
            self.route.send_replace(
                route.unwrap_or_else(|| nowhere("the primary Redis is being selected")),
            );
        }
    }
}

fn first_route(loaded: &HostConfig, source: &PrimarySource) -> Result<Route, RedisConfigError> {
    match source {
        PrimarySource::Cluster => Ok(nowhere("no node has reported the primary Redis yet")),
        PrimarySource::Sentinels { .. } => {
            Ok(nowhere("no Sentinel has reported the primary Redis yet"))
        }
        PrimarySource::Url(url) => Ok(Route::To {
            server: Arc::new(external(loaded, url)?),
            under: None,
        }),
    }
}

/// Returns a server that this cluster does not manage.
fn external(loaded: &HostConfig, url: &str) -> Result<RedisServer, RedisConfigError> {
    let mut server = RedisServer::new(url, loaded.node.sessions.ca_file.as_deref())?;
    server.credentials = redis_credentials(&loaded.node);
    server.dial = loaded.node.dial.clone();
    Ok(server)
}

/// Returns a route without a server, on which commands wait.
fn nowhere(why: &str) -> Route {
    Route::Nowhere {
        why: why.to_owned(),
    }
}
