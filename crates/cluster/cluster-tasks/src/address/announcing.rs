//! Keeps the `announcedIp` of this site's meeting instances up to date. A site announces a floating
//! IP only after it has observed the address there. The intention to move it there is not enough.

use super::floating_ip_driver::FloatingIpHandles;
use super::provider_calls::ProviderStatusMap;
use super::routes::Routes;
use crate::observe::outside::ExternalProbeResults;
use crate::peer::quorum::QuorumWatch;
use crate::runtime::NodeRuntime;
use crate::supervise::record_task_progress;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::future::Future;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use twinsite_announce::{
    Announcement, FloatingIpObservation, ObservedLocation, ReconcileResult, decide,
};
use twinsite_consensus::Consensus;
use twinsite_controller::{OutsideView, RoutingView};
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{
    ClusterSpec, DisabledRule, FloatingIpName, NodeId, SessionToken, SiteName, State, Step,
    StepResult, Token, UpstreamName,
};

/// Interval between comparisons of the announced and the desired address when no event triggers
/// one.
const COMPARE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between comparisons while the owner's lease may be expiring. No event tells an isolated
/// node about that.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(100);

/// Client for the meeting instances of this node's site.
pub trait InstanceClient: Send + 'static {
    /// Compares each instance's announcement with `wanted` and writes the differences. Returns
    /// `None` if the process is shutting down.
    fn deliver(
        &mut self,
        wanted: Announcement,
    ) -> impl Future<Output = Option<Vec<ReconcileResult>>> + Send;

    /// Requests an immediate poll of the address that each instance really announces. This node
    /// reports the result to the leader.
    fn read_soon(&self);
}

/// Task that delivers the announced address to the meeting instances.
pub(crate) struct AnnouncementTask<M: NodeRuntime, I: InstanceClient> {
    pub me: NodeId,
    pub raft: Consensus<M>,
    /// Time of the last known quorum.
    pub quorum: QuorumWatch,
    /// Drivers of the floating IPs that this node may hold.
    pub ip_driver: FloatingIpHandles,
    /// Provider routing as observed by this node.
    pub provider_statuses: ProviderStatusMap,
    /// Provider routing as reported by the leader. Used when this node has no observation of its
    /// own.
    pub routes: Routes,
    /// The instances that receive the announcement.
    pub instances: I,
    /// External probes of the addresses.
    pub outside: watch::Receiver<ExternalProbeResults>,
    /// The session token of the last announcement. This node reports it to the leader, to show
    /// which moves the choice of address has taken into account.
    pub announced_token: Arc<Mutex<SessionToken>>,
    /// Notified when a change may affect the announcement.
    pub again: Arc<Notify>,
}

impl<M: NodeRuntime, I: InstanceClient> AnnouncementTask<M, I> {
    /// Delivers announcements until cancelled.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let mut route_changes = self.routes.changes();
        let mut failures = BTreeMap::new();
        let mut delivered = None;
        loop {
            if let Some(wanted) = self.desired_announcement(delivered) {
                let Some(done) = self.instances.deliver(wanted).await else {
                    return;
                };
                self.record_delivery(&wanted, &done, &mut failures);
                delivered = failures.is_empty().then_some(wanted);
            }

            if failures.is_empty() {
                record_task_progress();
            }

            let interval = self.compare_interval();
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = self.again.notified() => {}
                Ok(()) = self.outside.changed() => {}
                Ok(()) = route_changes.changed() => {}
                () = M::sleep(interval) => {}
            }
        }
    }

    fn compare_interval(&self) -> Duration {
        let state = self.raft.state();
        let (Some(spec), Some(quorum_age)) = (&state.spec, self.quorum.age::<M>()) else {
            return COMPARE_INTERVAL;
        };

        let lease = spec.timing().lease;
        let may_be_expiring = (lease / 2..2 * lease).contains(&quorum_age);
        if may_be_expiring {
            EXPIRY_INTERVAL
        } else {
            COMPARE_INTERVAL
        }
    }

    /// Records and logs the result of a delivery. `failures` holds the current error of each
    /// instance, so that an error is logged only once. The session token describes this node's
    /// choice of address, so it is stored even if an instance has failed.
    fn record_delivery(
        &self,
        wanted: &Announcement,
        outcomes: &[ReconcileResult],
        failures: &mut BTreeMap<UpstreamName, String>,
    ) {
        let previous_token = std::mem::replace(&mut *self.announced_token.lock(), wanted.token);
        // A new session token counts as a change even without a write, because another node of this
        // site may have delivered the announcement first.
        let mut changed = previous_token != wanted.token;
        for outcome in outcomes {
            match &outcome.result {
                Ok(wrote) => {
                    changed |= *wrote;
                    failures.remove(&outcome.upstream);
                }
                Err(error) => {
                    let error = error.to_string();
                    if failures.get(&outcome.upstream) != Some(&error) {
                        tracing::warn!(
                            upstream = %outcome.upstream,
                            %error,
                            "announcedIp not delivered"
                        );
                        failures.insert(outcome.upstream.clone(), error);
                    }
                }
            }
        }

        if changed {
            tracing::info!(
                address = %wanted.address,
                token = %wanted.token,
                "announcing new media address"
            );
            self.instances.read_soon();
        }
    }

    /// Returns the announcement to deliver now, if any. `delivered` is the last complete delivery.
    fn desired_announcement(&mut self, delivered: Option<Announcement>) -> Option<Announcement> {
        let state = self.raft.state();
        let spec = state.spec.as_ref()?;

        let lease = spec.timing().lease;
        let held = |ip: &FloatingIpName| self.ip_driver.of(ip)?.observe().attached;
        let outside = self
            .outside
            .borrow_and_update()
            .iter()
            .map(|(ip, result)| (ip.clone(), result.view(&spec.cluster)))
            .collect();
        let routed_to = |ip: &FloatingIpName| {
            let routing = self.provider_statuses.of::<M>(ip).routing;
            match routing.filter(RoutingView::is_current) {
                Some(view) => view.to,
                None => self.routes.of::<M>(ip, lease),
            }
        };
        let quorum_age = self.quorum.age::<M>().unwrap_or_default();

        let seen = AddressObservations {
            me: self.me,
            held,
            outside,
            routed_to,
            has_lost_quorum: quorum_age > lease,
        };
        let wanted = desired_announcement(&state, &seen)?;

        let is_repetition = delivered == Some(wanted);
        let must_wait = is_repetition && may_be_withdrawn(spec, wanted.address, held, quorum_age);
        (!must_wait).then_some(wanted)
    }
}

/// Whether another node of this site may have withdrawn the address from their shared files. The
/// owner is the first to know that its lease has expired. An older probe of this node must not undo
/// the withdrawal.
fn may_be_withdrawn(
    spec: &ClusterSpec,
    address: IpAddr,
    held: impl Fn(&FloatingIpName) -> Option<Token>,
    quorum_age: Duration,
) -> bool {
    let is_quorum_overdue = quorum_age > spec.timing().lease / 2;
    let rests_on_probe = spec.first_entrances().any(|ip| {
        ip.address == Some(address) && !ip.reach().is_routed() && held(&ip.name).is_none()
    });
    is_quorum_overdue && rests_on_probe
}

/// This node's observations of the floating IPs.
struct AddressObservations<H, R> {
    me: NodeId,
    /// Returns the token under which this node serves an address.
    held: H,
    /// The result of this node's probe of each address, over the path that clients take.
    outside: BTreeMap<FloatingIpName, OutsideView>,
    /// Returns the node to which the provider routes an address.
    routed_to: R,
    /// Whether the last known quorum is more than a lease old.
    has_lost_quorum: bool,
}

/// Returns the announcement for the instances of a node's site, based on current observations.
/// Returns `None` if the observations are inconclusive.
fn desired_announcement(
    state: &State,
    observations: &AddressObservations<
        impl Fn(&FloatingIpName) -> Option<Token>,
        impl Fn(&FloatingIpName) -> Option<NodeId>,
    >,
) -> Option<Announcement> {
    let spec = state.spec.as_ref()?;
    let site = spec.site(&spec.node(observations.me)?.site)?;
    let observed = spec.first_entrances().filter_map(|ip| {
        Some(FloatingIpObservation {
            address: ip.address?,
            seen: observed_location(state, spec, &site.name, ip, observations),
        })
    });

    let address = decide(
        site.announce,
        site.announced_ip,
        &observed.collect::<Vec<_>>(),
    )?;
    Some(Announcement {
        address,
        token: state.session_token(),
    })
}

/// Returns the observed location of an address. Ignores a response under a token older than the
/// committed one, because that owner is about to stop.
fn observed_location(
    state: &State,
    spec: &ClusterSpec,
    own_site: &SiteName,
    ip: &FloatingIpSpec,
    observations: &AddressObservations<
        impl Fn(&FloatingIpName) -> Option<Token>,
        impl Fn(&FloatingIpName) -> Option<NodeId>,
    >,
) -> ObservedLocation {
    let is_routed = ip.reach().is_routed();
    let ip = &ip.name;
    let owner = state.owner(ip);
    let is_at_own_site = |node: NodeId| spec.node(node).is_some_and(|node| node.site == *own_site);
    let location = |is_here: bool| {
        if is_here {
            ObservedLocation::Here
        } else {
            ObservedLocation::Elsewhere
        }
    };

    let is_newest = |token: Token| {
        let is_newest = owner.is_none_or(|owner| token >= owner.token);
        DisabledRule::OldAnswerCounts.hook(is_newest, true)
    };

    if DisabledRule::AnnounceFromIntention.is_seeded()
        && let Some(owner) = owner
    {
        return location(is_at_own_site(owner.node));
    }

    // The result if no observation shows a location. An owner at this site may answer at any
    // moment. `expected_here` then prevents a fallback, so a short outage changes no announcement.
    let nowhere = ObservedLocation::Nowhere {
        expected_here: owner.is_some_and(|owner| is_at_own_site(owner.node)),
    };
    if is_routed {
        // A site gives the address up as soon as another site owns it. The route is unknown while
        // the provider changes it, and the site would notice the new route only after its
        // participants have reconnected.
        let is_owned_elsewhere = owner.is_some_and(|owner| !is_at_own_site(owner.node));
        if is_owned_elsewhere {
            return ObservedLocation::Elsewhere;
        }

        // Every candidate has a routed address bound, so holding it or probing it locally proves no
        // location. Packets go where the provider routes them.
        return (observations.routed_to)(ip).map_or(nowhere, |node| location(is_at_own_site(node)));
    }

    // The local driver's evidence comes first. Only a node without the address relies on its probe,
    // which shows the node that answers there.
    let held_token = (observations.held)(ip);
    let probe_result = observations.outside.get(ip);
    match (held_token, probe_result) {
        (Some(token), _) if is_newest(token) => ObservedLocation::Here,
        // This node's lease has expired since it answered its own probe. The next probe would show
        // the silence only after its timeout.
        (None, Some(OutsideView::Answered { node, .. }))
            if *node == observations.me && observations.has_lost_quorum =>
        {
            ObservedLocation::Elsewhere
        }
        (None, Some(OutsideView::Answered { node, token })) if is_newest(*token) => {
            location(is_at_own_site(*node))
        }
        // An owner needs a quorum to renew. The probe got no response and no quorum was seen for a
        // whole lease, so this site is partitioned. It does not hold the address, whether or not
        // another site does.
        (None, Some(OutsideView::Silent { .. })) if observations.has_lost_quorum => {
            ObservedLocation::Elsewhere
        }
        // A node whose own public path is broken never reaches the address, so it uses the leader's
        // observation.
        (None, Some(OutsideView::Silent { .. }))
            if observed_owner(state, ip).is_some_and(|node| !is_at_own_site(node)) =>
        {
            ObservedLocation::Elsewhere
        }
        _ => nowhere,
    }
}

/// Returns the owner of an address, if the leader has seen it hold the address.
fn observed_owner(state: &State, ip: &FloatingIpName) -> Option<NodeId> {
    let owner = state.owner(ip)?;
    let running = state.floating_ips.get(ip)?.operation.as_ref();
    let operation = running
        .filter(|operation| operation.token == Some(owner.token))
        .or_else(|| state.move_to(ip, owner))?;
    matches!(
        operation.step(Step::Observe)?.finished,
        Some((_, StepResult::Done))
    )
    .then_some(owner.node)
}

#[cfg(test)]
mod tests;
