//! The choice of an announcement from observations.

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
    let text = include_str!("../../../../../../deploy/example/cluster.toml");
    let mut spec = twinsite_model::spec::from_toml(text).unwrap();
    let mut second = spec.floating_ips[0].clone();
    second.name = "second".parse().unwrap();
    second.address = "203.0.113.99".parse().ok();
    spec.floating_ips.with_spares_mut().truncate(1);
    spec.floating_ips.push(second);
    for site in spec.sites.iter_mut().filter(|site| !site.witness) {
        site.announce = AnnounceMode::Floating;
    }
    spec
}

fn owned(spec: &ClusterSpec, moves: u64, owners: &[(NodeId, u64)]) -> State {
    let entries = spec
        .floating_ips
        .with_spares()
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
    let may = |far: &&twinsite_model::spec::NodeSpec| far.site != here.site && far.kind.may_own();
    (here.id, spec.nodes.iter().find(may).unwrap().id)
}

#[test]
fn responses_under_stale_tokens_are_ignored() {
    let spec = spec();
    let (here, far) = here_and_far(&spec);
    let site = &spec.node(here).unwrap().site;
    let ip = &spec.floating_ips[0];
    let state = owned(&spec, 4, &[(here, 4)]);
    let at = |site: &SiteName, held: Option<u64>, outside: Option<OutsideView>, has_lost_quorum| {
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
                me: here,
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

    assert_eq!(
        of(None, Some(answered(here, 4)), true),
        ObservedLocation::Elsewhere,
        "this node has released the address since its own answer"
    );
    assert_eq!(
        of(Some(4), Some(answered(here, 4)), true),
        ObservedLocation::Here,
        "a policy lets this node serve without a quorum"
    );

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
            is_attempt: false,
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
            me: here,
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
                me: here,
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
        let names = spec
            .floating_ips
            .with_spares()
            .iter()
            .map(|ip| ip.name.clone());
        let outside = names.zip([public, second]).collect();
        let held = |_: &FloatingIpName| None;
        let routed_to = |_: &FloatingIpName| None;
        desired_announcement(
            state,
            &AddressObservations {
                me: here,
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
    assert_eq!(Some(after.address), spec.floating_ips[1].address);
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

#[test]
fn only_a_probe_without_a_recent_quorum_may_undo_a_withdrawal() {
    let mut spec = spec();
    spec.floating_ips[0].provider = ProviderKind::Netlink;
    spec.floating_ips[1].provider = ProviderKind::Ovh;
    let leased = spec.floating_ips[0].address;
    let routed = spec.floating_ips[1].address;
    let of_site = "192.0.2.77".parse().unwrap();

    let as_owner = |_: &FloatingIpName| Some(Token::new(1, 1));
    let as_standby = |_: &FloatingIpName| None;
    let recent = spec.timing().lease / 4;
    let overdue = spec.timing().lease * 3 / 4;

    assert!(may_be_withdrawn(
        &spec,
        leased.unwrap(),
        as_standby,
        overdue
    ));

    // In these cases the node must still repair a file that someone has changed.
    assert!(!may_be_withdrawn(
        &spec,
        leased.unwrap(),
        as_standby,
        recent
    ));
    assert!(!may_be_withdrawn(&spec, leased.unwrap(), as_owner, overdue));
    assert!(!may_be_withdrawn(
        &spec,
        routed.unwrap(),
        as_standby,
        overdue
    ));
    assert!(!may_be_withdrawn(&spec, of_site, as_standby, overdue));
}
