//! Keeps the `announcedIp` of this site's meeting instances up to date. A site announces a floating
//! IP only after it has observed the address there. The intention to move it there is not enough.
//!
//! A meeting instance *announces* the address to which its participants must send their media. A
//! *token* numbers one ownership of an address, and grows with each change of owner. A *routed*
//! address stays bound at all its possible owners, and the network brings its packets to one of
//! them.
//!
//! The *provider* controls the route. A *candidate* is a possible owner. A *lease* is the owner's
//! time-limited right to answer at the address, and a *driver* holds the address on this host.
//!
//! `DisabledRule` marks bugs that only tests switch on. Otherwise `is_seeded` is false, and `hook`
//! returns its first argument.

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
    ClusterSpec, DisabledRule, FloatingIpName, NodeId, SiteName, State, Step, StepResult, Token,
    UpstreamName,
};

/// Interval between comparisons of the announced and the desired address when no event triggers
/// one.
const COMPARE_INTERVAL: Duration = Duration::from_secs(1);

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
    /// The token of the last announcement. Unlike an owner's token, it counts the moves of all
    /// addresses. This node reports the token to the leader, to show which moves the choice of
    /// address has taken into account.
    pub announced_token: Arc<Mutex<Token>>,
    /// Notified when a change may affect the announcement.
    pub again: Arc<Notify>,
}

impl<M: NodeRuntime, I: InstanceClient> AnnouncementTask<M, I> {
    /// Delivers announcements until cancelled.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let mut route_changes = self.routes.changes();
        let mut failures = BTreeMap::new();
        loop {
            if let Some(wanted) = self.desired_announcement() {
                let Some(done) = self.instances.deliver(wanted).await else {
                    return;
                };
                self.record_delivery(&wanted, &done, &mut failures);
            }

            // The node's task table shows the time of each task's last successful pass.
            if failures.is_empty() {
                record_task_progress();
            }

            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = self.again.notified() => {}
                Ok(()) = self.outside.changed() => {}
                Ok(()) = route_changes.changed() => {}
                () = M::sleep(COMPARE_INTERVAL) => {}
            }
        }
    }

    /// Records and logs the result of a delivery. `failures` holds the current error of each
    /// instance (an *upstream* of the proxy), so that an error is logged only once. The token
    /// describes this node's choice of address, so it is stored even if an instance has failed.
    fn record_delivery(
        &self,
        wanted: &Announcement,
        outcomes: &[ReconcileResult],
        failures: &mut BTreeMap<UpstreamName, String>,
    ) {
        let previous_token = std::mem::replace(&mut *self.announced_token.lock(), wanted.token);
        // A new token counts as a change even without a write, because another node of this site
        // may have delivered the announcement first.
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

    fn desired_announcement(&mut self) -> Option<Announcement> {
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
        let has_lost_quorum = self.quorum.age::<M>().is_some_and(|age| age > lease);

        let seen = AddressObservations {
            held,
            outside,
            routed_to,
            has_lost_quorum,
        };
        desired_announcement(&state, self.me, &seen)
    }
}

/// This node's observations of the floating IPs.
struct AddressObservations<H, R> {
    /// Returns the token under which this node serves an address.
    held: H,
    /// The result of this node's probe of each address, over the path that clients take. A response
    /// names the responding node and its token.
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
    me: NodeId,
    observations: &AddressObservations<
        impl Fn(&FloatingIpName) -> Option<Token>,
        impl Fn(&FloatingIpName) -> Option<NodeId>,
    >,
) -> Option<Announcement> {
    let spec = state.spec.as_ref()?;
    let site = spec.site(&spec.node(me)?.site)?;
    let observed = spec.first_entrances().map(|ip| {
        let seen = observed_location(state, spec, &site.name, ip, observations);
        FloatingIpObservation {
            address: ip.address,
            seen,
        }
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
/// committed one, because that owner is about to stop. With `Here`, the site may announce the
/// address. With `Elsewhere`, the site falls back to another floating IP or to its own address.
/// `Nowhere` alone changes no announcement.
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
    let is_routed = ip.provider.is_routed();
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
        // A stale token, a missing probe result or silence alone proves no location.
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
mod tests {
    use super::*;
    use twinsite_announce::{StoredAnnouncement, compare};
    use twinsite_model::Owner;
    use twinsite_model::spec::{AnnounceMode, ProviderKind};
    use twinsite_model::state::FloatingIpState;
    use twinsite_model::{
        Epoch, Incarnation, Operation, OperationId, OperationKind, Reason, StepRecord, WallTime,
    };

    /// Returns a specification with two addresses, `public` and `second`. Each site announces the
    /// address that it holds.
    fn spec() -> ClusterSpec {
        let text = include_str!("../../../../../deploy/example/cluster.toml");
        let mut spec = twinsite_model::spec::from_toml(text).unwrap();
        let mut second = spec.floating_ips[0].clone();
        second.name = "second".parse().unwrap();
        second.address = "203.0.113.99".parse().unwrap();
        spec.floating_ips.truncate(1);
        spec.floating_ips.push(second);
        for site in spec.sites.iter_mut().filter(|site| !site.witness) {
            site.announce = AnnounceMode::Floating;
        }
        spec
    }

    fn owned(spec: &ClusterSpec, moves: u64, owners: &[(NodeId, u64)]) -> State {
        let entries = spec
            .floating_ips
            .iter()
            .zip(owners)
            .map(|(ip, (node, epoch))| {
                let owner = Owner {
                    node: *node,
                    incarnation: Incarnation(1),
                    token: Token::new(1, *epoch),
                    since: WallTime::default(),
                    revoked: false,
                };
                let entry = FloatingIpState {
                    epoch: Epoch(*epoch),
                    owner: Some(owner),
                    ..FloatingIpState::default()
                };
                (ip.name.clone(), entry)
            });

        State {
            spec: Some(Arc::new(spec.clone())),
            moves: Epoch(moves),
            floating_ips: entries.collect(),
            ..State::default()
        }
    }

    fn answered(node: NodeId, epoch: u64) -> OutsideView {
        OutsideView::Answered {
            node,
            token: Token::new(1, epoch),
        }
    }

    fn silent() -> OutsideView {
        OutsideView::Silent {
            port: None,
            detail: String::new(),
        }
    }

    /// Returns a local node and a node at another site.
    fn here_and_far(spec: &ClusterSpec) -> (NodeId, NodeId) {
        let here = &spec.nodes[0];
        let may =
            |far: &&twinsite_model::spec::NodeSpec| far.site != here.site && far.kind.may_own();
        (here.id, spec.nodes.iter().find(may).unwrap().id)
    }

    #[test]
    fn responses_under_stale_tokens_are_ignored() {
        let spec = spec();
        let (here, far) = here_and_far(&spec);
        let site = &spec.node(here).unwrap().site;
        let ip = &spec.floating_ips[0];
        let state = owned(&spec, 4, &[(here, 4)]);
        let at =
            |site: &SiteName, held: Option<u64>, outside: Option<OutsideView>, has_lost_quorum| {
                let held = |_: &FloatingIpName| held.map(|epoch| Token::new(1, epoch));
                let outside = outside
                    .map(|outside| (ip.name.clone(), outside))
                    .into_iter()
                    .collect();

                observed_location(
                    &state,
                    &spec,
                    site,
                    ip,
                    &AddressObservations {
                        held,
                        outside,
                        routed_to: |_: &FloatingIpName| None,
                        has_lost_quorum,
                    },
                )
            };

        let of = |held, outside, has_lost_quorum| at(site, held, outside, has_lost_quorum);
        let nowhere = ObservedLocation::Nowhere {
            expected_here: true,
        };
        assert_eq!(of(Some(4), None, false), ObservedLocation::Here);
        assert_eq!(
            of(Some(3), Some(answered(far, 4)), false),
            nowhere,
            "held, and on its way out"
        );
        assert_eq!(
            of(None, Some(answered(here, 4)), false),
            ObservedLocation::Here
        );

        assert_eq!(of(None, Some(answered(here, 3)), false), nowhere);
        assert_eq!(
            of(None, Some(answered(far, 5)), false),
            ObservedLocation::Elsewhere,
            "newer than is known here"
        );
        assert_eq!(of(None, Some(answered(far, 3)), false), nowhere);
        assert_eq!(of(None, Some(silent()), false), nowhere);
        assert_eq!(
            of(None, Some(silent()), true),
            ObservedLocation::Elsewhere,
            "an isolated site holds no address"
        );
        assert_eq!(of(None, None, true), nowhere, "never asked");

        let elsewhere = &spec.node(far).unwrap().site;
        assert_eq!(
            at(elsewhere, None, Some(silent()), false),
            ObservedLocation::Nowhere {
                expected_here: false
            }
        );
    }

    #[test]
    fn a_node_with_a_broken_path_follows_the_leaders_observation() {
        let spec = spec();
        let (here, far) = here_and_far(&spec);
        let site = &spec.node(here).unwrap().site;

        let ip = &spec.floating_ips[0];
        let located = |owner, observed: Option<StepResult>, has_ended| {
            let now = WallTime::default();
            let finished = observed.map(|result| (now, result));
            let operation = Operation {
                id: OperationId(1),
                ip: ip.name.clone(),
                kind: OperationKind::Failover,
                reason: Reason::Unreachable,
                evidence: Vec::new(),
                from: None,
                target: owner,
                target_incarnation: Incarnation(1),
                by: String::new(),
                detection: Duration::ZERO,
                overrides: Vec::new(),
                fence: None,
                token: Some(Token::new(1, 4)),
                steps: vec![StepRecord {
                    step: Step::Observe,
                    started: now,
                    finished,
                    detail: String::new(),
                }],
                ended: None,
            };

            let mut state = owned(&spec, 4, &[(owner, 4)]);
            if has_ended {
                state.history = [Arc::new(operation)].into_iter().collect();
            } else {
                let entry = state.floating_ips.get(&ip.name).unwrap().clone();
                state.floating_ips.insert(
                    ip.name.clone(),
                    FloatingIpState {
                        operation: Some(operation),
                        ..entry
                    },
                );
            }

            let outside = BTreeMap::from([(ip.name.clone(), silent())]);
            let held = |_: &FloatingIpName| None;
            let routed_to = |_: &FloatingIpName| None;
            let observations = AddressObservations {
                held,
                outside,
                routed_to,
                has_lost_quorum: false,
            };
            observed_location(&state, &spec, site, ip, &observations)
        };

        let nowhere = |expected_here| ObservedLocation::Nowhere { expected_here };
        for has_ended in [false, true] {
            assert_eq!(
                located(far, Some(StepResult::Done), has_ended),
                ObservedLocation::Elsewhere
            );
            assert_eq!(
                located(far, Some(StepResult::TimedOut), has_ended),
                nowhere(false)
            );
            assert_eq!(
                located(here, Some(StepResult::Done), has_ended),
                nowhere(true)
            );
        }
        assert_eq!(located(far, None, false), nowhere(false));
    }

    /// The owner may hold the address long before the provider routes it there.
    #[test]
    fn a_routed_address_is_located_by_provider_routing() {
        let mut spec = spec();
        spec.floating_ips[0].provider = ProviderKind::Ovh;
        spec.floating_ips[0].interface = None;
        let (here, far) = here_and_far(&spec);
        let site = &spec.node(here).unwrap().site;
        let ip = &spec.floating_ips[0];
        let owned_by = |owner: NodeId, to: Option<NodeId>| {
            let state = owned(&spec, 4, &[(owner, 4)]);
            let held = |_: &FloatingIpName| Some(Token::new(1, 4));
            let routed_to = |_: &FloatingIpName| to;
            let outside = BTreeMap::from([(ip.name.clone(), answered(here, 4))]);
            observed_location(
                &state,
                &spec,
                site,
                ip,
                &AddressObservations {
                    held,
                    outside,
                    routed_to,
                    has_lost_quorum: false,
                },
            )
        };

        let of = |to| owned_by(here, to);
        assert_eq!(
            owned_by(far, Some(here)),
            ObservedLocation::Elsewhere,
            "the provider is moving it"
        );
        assert_eq!(
            owned_by(far, None),
            ObservedLocation::Elsewhere,
            "the leader reports no route during the provider's move"
        );
        assert_eq!(of(Some(here)), ObservedLocation::Here);
        assert_eq!(
            of(Some(far)),
            ObservedLocation::Elsewhere,
            "the holder does not matter"
        );
        assert_eq!(
            of(None),
            ObservedLocation::Nowhere {
                expected_here: true
            }
        );
    }

    /// Tokens of two addresses are not comparable. An address that rarely moved must not wait for
    /// one that moved often.
    #[test]
    fn announcements_are_ordered_across_addresses() {
        let spec = spec();
        let (here, far) = here_and_far(&spec);
        let of = |state: &State, public: OutsideView, second: OutsideView| {
            let names = spec.floating_ips.iter().map(|ip| ip.name.clone());
            let outside = names.zip([public, second]).collect();
            let held = |_: &FloatingIpName| None;
            let routed_to = |_: &FloatingIpName| None;
            desired_announcement(
                state,
                here,
                &AddressObservations {
                    held,
                    outside,
                    routed_to,
                    has_lost_quorum: false,
                },
            )
        };
        let before = of(
            &owned(&spec, 11, &[(far, 9), (far, 2)]),
            answered(far, 9),
            answered(far, 2),
        )
        .unwrap();
        assert_eq!(
            Some(before.address),
            spec.site(&spec.nodes[0].site).unwrap().announced_ip
        );
        let there = StoredAnnouncement {
            address: Some(before.address),
            token: Some(before.token),
        };

        let moved = owned(&spec, 12, &[(far, 9), (here, 3)]);
        let after = of(&moved, silent(), answered(here, 3)).unwrap();
        assert_eq!(after.address, spec.floating_ips[1].address);
        assert!(
            compare(there, &after).unwrap().address,
            "and the other one's silence does not keep it back"
        );
        assert!(
            compare(
                StoredAnnouncement {
                    address: Some(after.address),
                    token: Some(after.token)
                },
                &before
            )
            .is_err()
        );
    }
}
