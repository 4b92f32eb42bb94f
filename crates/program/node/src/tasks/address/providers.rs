//! This host's access to the providers of routed addresses. The specification supplies the
//! addresses and servers, and `node.toml` the credentials. The tasks run for the node's whole
//! lifetime.

use super::provider_clients::ProviderClients;
use crate::tasks::shared::Context;
use futures_util::FutureExt;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use twinsite_cluster_tasks::{ProviderStatusMap, record_task_progress};
use twinsite_consensus::TokioRuntime;
use twinsite_floating_ip::ProviderFuture;
use twinsite_model::spec::{FloatingIpSpec, ProviderKind};
use twinsite_model::{
    BootTime, ClusterSpec, FloatingIpName, ProviderCall, ProviderCallId, ProviderCallOutcome,
    WallTime,
};
use twinsite_providers::{NameTargets, NodeServer, RouteTargets, RoutedApi, RoutedError, Routing};

/// Interval for repeating a preflight check that has failed.
const RECHECK_INTERVAL: Duration = Duration::from_mins(1);
/// Interval for deciding whether a check is due. The first check waits as well, until the node
/// knows the others' requests.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const CHECK_TIMEOUT: Duration = Duration::from_mins(3);

/// A floating IP, and the hosts that its provider may send the clients to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Destination {
    Address(RouteTargets),
    Name(NameTargets),
}

impl Destination {
    /// `former_addresses` has the public addresses that nodes no longer have.
    pub fn of(spec: &ClusterSpec, ip: &FloatingIpSpec, former_addresses: &[IpAddr]) -> Self {
        let Some(address) = ip.address else {
            return Self::Name(NameTargets::of(spec, ip, former_addresses));
        };

        let servers = spec.nodes.iter().filter_map(|node| {
            Some(NodeServer {
                node: node.id,
                name: node.name.clone(),
                server: node.provider_server.clone()?,
                is_candidate: spec.candidates(ip).any(|candidate| candidate.id == node.id),
            })
        });
        Self::Address(RouteTargets {
            ip: ip.name.clone(),
            address,
            block: ip.block,
            is_spare: ip.is_spare(),
            servers: servers.collect(),
        })
    }

    const fn is_spare(&self) -> bool {
        match self {
            Self::Address(to) => to.is_spare,
            Self::Name(to) => to.is_spare,
        }
    }
}

/// The provider call runners of this node: one per address, until the process ends.
#[derive(Default)]
pub(crate) struct ProviderCallRunners {
    provider_clients: ProviderClients,
    apis: BTreeMap<FloatingIpName, Arc<SwappableRoutedApi>>,
}

impl ProviderCallRunners {
    /// Creates an empty set.
    pub(crate) fn new(provider_clients: ProviderClients) -> Self {
        Self {
            provider_clients,
            apis: BTreeMap::new(),
        }
    }

    /// Starts and updates the runners to match the specification.
    ///
    /// An address gets a runner and a periodic check if its moves need a provider call, and this
    /// host has the credentials. A later specification only replaces the API client that both tasks
    /// share.
    pub(crate) fn follow(&mut self, spec: &ClusterSpec, node: &Context) {
        // A runner never ends. If its address needs no calls any more, it only loses its API.
        for (name, provider_api) in &self.apis {
            if spec
                .floating_ip(name)
                .is_none_or(|ip| !ip.reach().needs_calls())
            {
                provider_api.retarget(None, |_| None);
                // The known route, errors and problems describe the former provider.
                node.provider_statuses.forget(name);
            }
        }

        let state = node.raft.state();
        for ip in spec
            .floating_ips
            .with_spares()
            .iter()
            .filter(|ip| ip.reach().needs_calls())
        {
            let target = Some((
                ip.provider,
                Destination::of(spec, ip, &state.former_public_addresses),
            ));
            let make = |(provider, to)| self.provider_clients.routing_api(provider, to);
            if let Some(provider_api) = self.apis.get(&ip.name) {
                provider_api.retarget(target, make);
                continue;
            }

            let provider_api = Arc::new(SwappableRoutedApi::default());
            provider_api.retarget(target, make);
            if provider_api.api().is_none() {
                continue; // no credentials, and they do not change until a restart
            }
            spawn_tasks(&ip.name, &provider_api, node);
            self.apis.insert(ip.name.clone(), provider_api);
        }
    }
}

fn spawn_tasks(ip: &FloatingIpName, provider_api: &Arc<SwappableRoutedApi>, node: &Context) {
    tokio::spawn(node.provider_task(ip.clone(), Arc::clone(provider_api) as Arc<dyn RoutedApi>));
    let checks = check_periodically(
        ip.clone(),
        Arc::clone(provider_api),
        node.provider_statuses.clone(),
        Arc::clone(&node.report_soon),
    );

    let checks = node
        .stop
        .clone()
        .run_until_cancelled_owned(checks)
        .map(drop);
    tokio::spawn(
        node.supervisor
            .permanent(format!("the check of the provider of {ip}"), checks),
    );
}

/// Checks credentials, permissions and destinations. An expired key would otherwise go unnoticed
/// until a failover.
///
/// Never returns. A check is also due when the provider, its servers or the modification time of a
/// secret file changes.
async fn check_periodically(
    ip: FloatingIpName,
    provider_api: Arc<SwappableRoutedApi>,
    statuses: ProviderStatusMap,
    report_soon: Arc<Notify>,
) {
    // With any problem, the node reports to the leader that it is unable to move the address.
    let publish = |findings: Vec<String>| {
        let has_changed = statuses.set_findings(&ip, findings);
        if has_changed {
            report_soon.notify_one();
        }
    };

    let mut due = Instant::now();
    let mut modified_at_last_check = None;
    let mut checked_call = None;

    loop {
        sleep(POLL_INTERVAL).await;
        if provider_api.changed.notified().now_or_never().is_some() {
            // The provider or the servers have changed, so the last findings are obsolete. They are
            // cleared now, because the request budget may defer the new check.
            due = Instant::now();
            publish(Vec::new());
        }

        // The address needs no calls any more, or this host lacks its new provider's credentials. A
        // later specification may bring an API back.
        let Some(api) = provider_api.api() else {
            continue;
        };

        // The rehearsals check a spare, and need all of its share of the rate limit.
        if provider_api.is_for_spare() {
            record_task_progress();
            continue;
        }

        // The reads of a name need no credentials, so only a check shows whether the cause of a
        // refusal lasts.
        let last_call = statuses.of::<TokioRuntime>(&ip).call;
        let was_refused = matches!(last_call, Some((_, ProviderCallOutcome::Refused)));
        if was_refused && last_call != checked_call && provider_api.is_for_name() {
            checked_call = last_call;
            due = Instant::now();
        }

        // Changed credentials are checked at once, so that a repair shows soon.
        let credentials_modified = api.credentials_modified();
        if Instant::now() < due && credentials_modified == modified_at_last_check {
            continue;
        }

        let result = match timeout(CHECK_TIMEOUT, api.preflight_check()).await {
            Ok(result) => result,
            Err(_) => Some(vec!["the provider does not respond to queries".to_owned()]),
        };
        let Some(findings) = result else {
            // The request budget has deferred the check.
            sleep(RECHECK_INTERVAL / 4).await;
            continue;
        };

        for finding in &findings {
            tracing::warn!(%ip, "provider preflight failed: {finding}");
        }

        let interval = if findings.is_empty() {
            api.check_interval()
        } else {
            RECHECK_INTERVAL
        };
        due = Instant::now() + interval;
        modified_at_last_check = credentials_modified;

        // The table of tasks shows the time of the last check that passed.
        if findings.is_empty() {
            record_task_progress();
        }
        publish(findings);
    }
}

/// The current provider API of one address. The API is swapped under a single runner, because two
/// runners would send the same call twice.
#[derive(Default)]
struct SwappableRoutedApi {
    binding: Mutex<ProviderBinding>,
    changed: Notify,
}

#[derive(Default)]
struct ProviderBinding {
    to: Option<(ProviderKind, Destination)>,
    api: Option<Arc<dyn RoutedApi>>,
}

impl SwappableRoutedApi {
    /// Sets the provider and destination. If they are unchanged, the client and its pending calls
    /// are kept.
    fn retarget(
        &self,
        to: Option<(ProviderKind, Destination)>,
        make: impl FnOnce((ProviderKind, Destination)) -> Option<Arc<dyn RoutedApi>>,
    ) {
        let mut binding = self.binding.lock();
        if binding.to != to {
            binding.api = to.clone().and_then(make);
            binding.to = to;
            self.changed.notify_one();
        }
    }

    fn is_for_name(&self) -> bool {
        matches!(self.binding.lock().to, Some((_, Destination::Name(_))))
    }

    fn is_for_spare(&self) -> bool {
        let binding = self.binding.lock();
        binding.to.as_ref().is_some_and(|(_, to)| to.is_spare())
    }

    fn api(&self) -> Option<Arc<dyn RoutedApi>> {
        self.binding.lock().api.clone()
    }
}

fn no_provider_error() -> RoutedError {
    RoutedError::Refused("no provider routes this address any more".to_owned())
}

impl RoutedApi for SwappableRoutedApi {
    fn routing(&self) -> ProviderFuture<'_, Result<Routing, RoutedError>> {
        Box::pin(async move { self.api().ok_or_else(no_provider_error)?.routing().await })
    }

    fn route<'a>(
        &'a self,
        call: &'a ProviderCall,
        until: BootTime,
    ) -> ProviderFuture<'a, Result<(), RoutedError>> {
        Box::pin(async move {
            self.api()
                .ok_or_else(no_provider_error)?
                .route(call, until)
                .await
        })
    }

    fn follow_move(
        &self,
        after: ProviderCallId,
    ) -> ProviderFuture<'_, Result<Option<Routing>, RoutedError>> {
        Box::pin(async move {
            self.api()
                .ok_or_else(no_provider_error)?
                .follow_move(after)
                .await
        })
    }

    fn credentials_modified(&self) -> Option<WallTime> {
        self.api()?.credentials_modified()
    }

    fn ttl(&self) -> Duration {
        self.api().map_or(Duration::ZERO, |api| api.ttl())
    }

    fn task_failure(&self) -> Option<String> {
        self.api()?.task_failure()
    }

    fn poll_interval(&self, awaited: bool) -> Duration {
        self.api()
            .map_or(RECHECK_INTERVAL, |api| api.poll_interval(awaited))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec() -> ClusterSpec {
        let text = include_str!("../../../../../../deploy/example/cluster.toml");
        let mut spec = twinsite_model::spec::from_toml(text).unwrap();
        spec.floating_ips[0].provider = ProviderKind::Exec;
        spec.floating_ips[0].sites.truncate(1);
        for node in spec.nodes.iter_mut().take(3) {
            node.provider_server = Some(format!("server-{}", node.id).try_into().unwrap());
        }
        spec
    }

    #[test]
    fn an_address_may_go_to_every_server_that_is_named() {
        let spec = spec();
        let Destination::Address(to) = Destination::of(&spec, &spec.floating_ips[0], &[]) else {
            panic!("it is no name")
        };
        let servers: Vec<_> = to
            .servers
            .iter()
            .map(|on| (on.server.as_str(), on.is_candidate))
            .collect();
        assert_eq!(
            servers,
            [("server-1", true), ("server-2", true), ("server-3", false)]
        );
    }

    #[tokio::test]
    async fn the_client_is_replaced_only_when_its_destination_changes() {
        let spec = spec();
        let config = "[exec]\nprogram = \"/nothing/here\"\n";
        let provider_clients = ProviderClients::new(&toml::from_str(config).unwrap()).unwrap();
        let provider_api = SwappableRoutedApi::default();
        assert!(provider_api.api().is_none() && provider_api.routing().await.is_err());

        let to = || {
            Some((
                ProviderKind::Exec,
                Destination::of(&spec, &spec.floating_ips[0], &[]),
            ))
        };
        let make = |(provider, to)| provider_clients.routing_api(provider, to);
        provider_api.retarget(to(), make);

        let first = provider_api.api().unwrap();
        provider_api.retarget(to(), make);
        assert!(
            Arc::ptr_eq(&first, &provider_api.api().unwrap()),
            "the known state is kept"
        );

        let mut other = to();
        if let Some((_, Destination::Address(to))) = &mut other {
            to.servers.pop();
        }
        provider_api.retarget(other, make);
        assert!(!Arc::ptr_eq(&first, &provider_api.api().unwrap()));

        provider_api.retarget(None, make);
        assert!(provider_api.api().is_none());
        let without = ProviderClients::default();
        assert!(
            without
                .routing_api(
                    ProviderKind::Ovh,
                    Destination::of(&spec, &spec.floating_ips[0], &[])
                )
                .is_none()
        );
    }
}
