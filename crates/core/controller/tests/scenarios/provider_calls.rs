//! Routed addresses: one provider call at a time, under the owner's token, despite node and leader
//! failures.

mod move_results;
mod names;
mod spare;

use crate::cluster::{Cluster, GRA_1, GRA_2, SBG_1, SBG_2, WITNESS, ip, move_request};
use std::time::Duration;
use twinsite_controller::report::RoundTrip;
use twinsite_controller::{
    Alarm, Forecast, NoMoveReason, Notice, OperatorAction, ReleaseSource, RoutingView,
};
use twinsite_model::spec::{NodeKind, ProviderKind};
use twinsite_model::{
    Command, Format, Generation, MoveKind, MoveTarget, NodeId, Outcome, ProviderCall,
    ProviderCallId, ProviderCallOutcome, SafetyRule, Step, Verdict,
};

/// Returns a cluster whose address is owned by the first node and routed there.
fn routed() -> Cluster {
    let mut cluster = Cluster::new(|spec| {
        spec.floating_ips[0].provider = ProviderKind::Ovh;
        spec.floating_ips[0].interface = None;
    });
    cluster.run_until("the routing", |cluster| {
        cluster.provider.to == Some(GRA_1) && pending_call(cluster).is_none()
    });
    cluster.run(Duration::from_secs(1));
    cluster
}

fn pending_call(cluster: &Cluster) -> Option<&ProviderCall> {
    cluster.core.state.floating_ips[&ip()].call.as_ref()
}

fn sent(cluster: &Cluster) -> Vec<(NodeId, NodeId)> {
    let proposed = cluster.proposed.iter();
    let sent = proposed.filter_map(|command| match command {
        Command::SendProviderCall { by, to, .. } => Some((*by, *to)),
        _ => None,
    });
    sent.collect()
}

fn ended(cluster: &Cluster) -> Vec<(ProviderCallId, ProviderCallOutcome)> {
    let proposed = cluster.proposed.iter();
    let ended = proposed.filter_map(|command| match command {
        Command::EndProviderCall { call, end, .. } => Some((*call, *end)),
        _ => None,
    });
    ended.collect()
}

fn move_to(cluster: &mut Cluster, node: NodeId) {
    cluster
        .request(OperatorAction::Move(move_request(
            MoveKind::Switchover,
            MoveTarget::Node(node),
            &[],
        )))
        .unwrap();
}

#[test]
fn an_address_is_routed_to_its_owner_by_one_call_and_then_left_alone() {
    let mut cluster = routed();
    assert_eq!(
        cluster.core.state.format,
        Format::NEWEST,
        "no provider call before every member knows them"
    );

    let [(_, to)] = sent(&cluster)[..] else {
        panic!("{:?}", sent(&cluster))
    };

    assert_eq!(to, GRA_1);
    move_to(&mut cluster, SBG_1);
    cluster.run_until("the move", |cluster| {
        cluster.is_settled() && cluster.owner_node() == Some(SBG_1)
    });
    assert_eq!(cluster.provider.to, Some(SBG_1));
    cluster.run(Duration::from_secs(5));
    assert_eq!(sent(&cluster).len(), 2, "{:?}", sent(&cluster));
}

#[test]
fn a_move_is_observed_when_the_provider_has_done_it() {
    let mut cluster = routed();
    cluster.provider.slow = true;
    move_to(&mut cluster, SBG_1);
    cluster.run_until("the call", |cluster| sent(cluster).len() == 2);
    cluster.run_until("its end", |cluster| pending_call(cluster).is_none());
    cluster.run(Duration::from_secs(5));
    assert_eq!(cluster.step(), Some(Step::Observe));
    assert_eq!(sent(&cluster).len(), 2, "a running call is awaited");
    cluster.provider.busy = false;
    cluster.provider.to = Some(SBG_1);
    cluster.run_until("the move", Cluster::is_settled);
    assert_eq!(sent(&cluster).len(), 2);
}

#[test]
fn a_manual_routing_change_is_reverted() {
    let mut cluster = routed();
    cluster.provider.to = None;
    cluster.run_until("the repair", |cluster| cluster.provider.to == Some(GRA_1));
    assert_eq!(sent(&cluster).len(), 2);
}

#[test]
fn calls_rotate_among_nodes_that_reach_the_provider() {
    let mut cluster = routed();
    cluster.provider.unseen_by.insert(GRA_1);
    cluster.provider.to = None;
    cluster.run_until("the repair", |cluster| cluster.provider.to == Some(GRA_1));
    assert_ne!(sent(&cluster)[1].0, GRA_1);

    cluster.provider.refuses = true;
    cluster.provider.to = None;
    let before = sent(&cluster).len();
    let began = cluster.now;
    cluster.run_until("some refusals", |cluster| sent(cluster).len() >= before + 4);
    let pause = cluster
        .core
        .state
        .spec
        .as_ref()
        .unwrap()
        .timing()
        .provider_call
        / 4;
    assert!(
        cluster.since(began) >= 3 * pause,
        "a provider that refuses is not asked without end"
    );
    let callers: std::collections::BTreeSet<_> =
        sent(&cluster)[before..].iter().map(|(by, _)| *by).collect();
    assert!(callers.len() > 1, "{callers:?}");
}

#[test]
fn an_unsound_voter_calls_only_if_no_other_node_can() {
    let mut cluster = routed();
    cluster.adjust_report = |report| {
        if report.node == SBG_2 {
            let slow_disk = RoundTrip::Takes(Duration::from_secs(2));
            report.round_trips.insert(SBG_2, slow_disk);
        }
    };
    let caller_of_repair = |cluster: &mut Cluster| {
        cluster.run(Duration::from_secs(1));
        cluster.provider.to = None;
        cluster.run_until("the repair", |cluster| cluster.provider.to == Some(GRA_1));
        sent(cluster).last().unwrap().0
    };

    for _ in 0..5 {
        assert_ne!(caller_of_repair(&mut cluster), SBG_2);
    }

    cluster.provider.bars.extend([GRA_1, GRA_2, SBG_1, WITNESS]);
    assert_eq!(caller_of_repair(&mut cluster), SBG_2);
}

/// Nodes of a site that cannot query the provider must still announce the right address.
#[test]
fn routing_seen_by_one_node_is_shared_with_all() {
    let mut cluster = routed();
    assert_eq!(cluster.route(), Some(GRA_1));
    cluster
        .provider
        .unseen_by
        .extend([GRA_1, GRA_2, SBG_1, SBG_2]);
    move_to(&mut cluster, SBG_1);
    cluster.run_until("the move", |cluster| {
        cluster.is_settled() && cluster.owner_node() == Some(SBG_1)
    });
    assert_eq!(cluster.route(), Some(SBG_1));
    cluster.provider.unseen_by.insert(WITNESS);
    cluster.run_until("silence", |cluster| cluster.route().is_none());
}

#[test]
fn an_unfinished_call_is_cancelled_and_waited_out() {
    let mut cluster = routed();
    cluster.provider.serves = false;
    cluster.provider.to = None;
    cluster.run_until("a provider call", |cluster| pending_call(cluster).is_some());

    let by = pending_call(&cluster).unwrap().by;
    cluster.silent.insert(by);
    cluster.provider.unseen_by.insert(by);
    cluster.run_until("the recall", |cluster| {
        pending_call(cluster).is_some_and(|call| call.recalled)
    });

    let recalled = cluster.now;
    let timeout = pending_call(&cluster).unwrap().timeout;
    cluster.provider.serves = true;
    cluster.run_until("its end", |cluster| pending_call(cluster).is_none());
    assert!(
        cluster.since(recalled) >= timeout,
        "{:?}",
        cluster.since(recalled)
    );
    assert_eq!(
        ended(&cluster).last(),
        Some(&(ProviderCallId(2), ProviderCallOutcome::WaitedOut))
    );

    cluster.run_until("the next", |cluster| {
        cluster.provider.to == cluster.owner_node()
    });
}

#[test]
fn a_new_leader_restarts_the_wait_for_a_cancelled_call() {
    let mut cluster = routed();
    cluster.provider.serves = false;
    cluster.provider.to = None;
    cluster.run_until("a provider call", |cluster| pending_call(cluster).is_some());
    move_to(&mut cluster, GRA_2);
    cluster.run_until("the recall", |cluster| {
        pending_call(cluster).is_some_and(|call| call.recalled)
    });

    let timeout = pending_call(&cluster).unwrap().timeout;
    cluster.run(timeout / 2);
    cluster.elect();
    let elected = cluster.now;
    cluster.run_until("its end", |cluster| pending_call(cluster).is_none());
    assert!(
        cluster.since(elected) >= timeout,
        "{:?}",
        cluster.since(elected)
    );
}

#[test]
fn a_call_under_an_older_token_is_cancelled() {
    let mut cluster = routed();
    cluster.provider.serves = false;
    cluster.provider.to = None;
    cluster.run_until("a provider call", |cluster| pending_call(cluster).is_some());
    move_to(&mut cluster, SBG_1);
    cluster.run_until("the new owner", |cluster| {
        cluster.owner_node() == Some(SBG_1)
    });
    assert!(pending_call(&cluster).is_some_and(|call| call.recalled));
    cluster.provider.serves = true;
    cluster.run_until("the routing", |cluster| cluster.provider.to == Some(SBG_1));
}

/// The survivor of a forced recovery may not know the previous generation's newest token, under
/// which a node has called the provider.
#[test]
fn no_call_uses_a_token_from_before_a_forced_recovery() {
    let mut cluster = routed();
    cluster.provider.to = None;
    let called = sent(&cluster).len();
    cluster.commit(Command::RaiseGeneration {
        generation: Generation(2),
        statement: String::new(),
    });
    cluster.run(Duration::from_secs(5));
    assert_eq!(sent(&cluster).len(), called, "{:?}", cluster.owner());

    cluster.record_incarnation(GRA_1, 101);
    cluster.run_until("the routing", |cluster| cluster.provider.to.is_some());
    let newest = cluster.owner().unwrap().token;
    assert_eq!(newest.generation, Generation(2));
}

fn has_notice(cluster: &Cluster, notice: &Notice) -> bool {
    cluster.notices.contains(notice)
}

/// Returns the reason that `explain` gives for a pending failover.
fn pending(cluster: &Cluster) -> Option<String> {
    cluster
        .explain()
        .quiet
        .into_iter()
        .find_map(|quiet| match quiet {
            NoMoveReason::FailoverPending { why } => Some(why),
            _ => None,
        })
}

#[test]
fn an_unreachable_provider_raises_the_failover_pending_alarm() {
    let mut cluster = routed();
    assert_eq!(pending(&cluster), None);
    cluster
        .provider
        .unseen_by
        .extend([GRA_1, GRA_2, SBG_1, SBG_2, WITNESS]);
    cluster.run(Duration::from_millis(100));
    let Forecast::Impossible { why, .. } = cluster.explain().failover else {
        panic!("it could not be moved")
    };
    assert!(why[0].contains("gra-1: no answer"), "{why:?}");
    let planned = |overrides| {
        OperatorAction::Move(move_request(
            MoveKind::Switchover,
            MoveTarget::Node(SBG_1),
            overrides,
        ))
    };
    let refusal = cluster.request(planned(&[])).unwrap_err();
    assert!(
        refusal.to_string().contains("provider-ready"),
        "no owner is drained in vain: {refusal}"
    );
    cluster
        .request(planned(&[SafetyRule::ProviderReady]))
        .unwrap();
    cluster.run_until("the new owner", |cluster| {
        cluster.owner_node() == Some(SBG_1)
    });
    let alarm = Alarm::FailoverPending { ip: ip() };
    cluster.run_until("the alarm", |cluster| {
        has_notice(cluster, &Notice::AlarmRaised(alarm.clone()))
    });
    let moving = cluster.explain().moving.expect("it waits for the provider");
    assert!(
        moving.waiting_for.contains("sbg-1 (no node gets an answer"),
        "{}",
        moving.waiting_for
    );
    cluster.run_until("the end of waiting", Cluster::is_settled);
    assert!(
        pending(&cluster).is_some_and(|why| why.contains("wit-1: no answer")),
        "{:?}",
        pending(&cluster)
    );
    assert_eq!(
        cluster.provider.to,
        Some(GRA_1),
        "and the former owner is left alone"
    );

    cluster.provider.unseen_by.clear();
    cluster.run_until("the routing", |cluster| cluster.provider.to == Some(SBG_1));
    cluster.run_until("the end of the alarm", |cluster| {
        has_notice(cluster, &Notice::AlarmCleared(alarm.clone()))
    });
    assert_eq!(pending(&cluster), None);
}

#[test]
fn a_node_with_bad_credentials_is_the_last_choice() {
    let mut cluster = routed();
    cluster.provider.bars.insert(GRA_1);
    let alarm = Notice::AlarmRaised(Alarm::ProviderUnable {
        ip: ip(),
        node: GRA_1,
    });
    cluster.run_until("the alarm", |cluster| has_notice(cluster, &alarm));
    cluster.provider.to = None;
    cluster.run_until("the repair", |cluster| cluster.provider.to == Some(GRA_1));
    assert_ne!(sent(&cluster)[1].0, GRA_1);

    cluster.provider.bars.extend([GRA_2, SBG_1, SBG_2, WITNESS]);
    cluster.run(Duration::from_millis(100));
    cluster.provider.to = None;
    cluster.run_until("the repair", |cluster| cluster.provider.to == Some(GRA_1));
}

#[test]
fn only_planned_moves_require_working_credentials() {
    let mut cluster = routed();
    cluster
        .provider
        .bars
        .extend([GRA_1, GRA_2, SBG_1, SBG_2, WITNESS]);
    cluster.run(Duration::from_millis(100));

    let wanted = move_request(MoveKind::Switchover, MoveTarget::Node(SBG_1), &[]);
    let refusal = cluster.request(OperatorAction::Move(wanted)).unwrap_err();
    assert!(
        refusal.to_string().contains("the key may not move it"),
        "{refusal}"
    );

    cluster.silent.insert(GRA_1);
    cluster.run_until("the failover", |cluster| {
        cluster.owner_node().is_some_and(|node| node != GRA_1)
    });
}

/// Every candidate for a routed address has it bound locally, so it cannot probe from outside.
#[test]
fn provider_routing_verifies_a_move_without_external_probes() {
    let mut cluster = Cluster::new(|spec| {
        spec.floating_ips[0].provider = ProviderKind::Ovh;
        spec.floating_ips[0].interface = None;
        let gra = spec.nodes[0].site.clone();
        spec.nodes[4].site = gra;
        spec.nodes[4].kind = NodeKind::Proxy;
        spec.sites.pop();
    });
    cluster.run_until("the routing", |cluster| cluster.provider.to == Some(GRA_1));
    cluster.outside = false;
    move_to(&mut cluster, SBG_1);
    cluster.run_until("the move", |cluster| {
        cluster.is_settled() && cluster.owner_node() == Some(SBG_1)
    });

    let last = cluster.core.state.history.back().unwrap();
    assert_eq!(
        last.ended.map(|(_, outcome)| outcome),
        Some(Outcome::Verified),
        "{last:?}"
    );
}

#[test]
fn the_last_routing_counts_while_no_node_may_read() {
    let mut cluster = routed();
    let after = ProviderCallId(1);
    let age = Duration::from_mins(30);
    let lifetime = Duration::from_mins(1);
    cluster.provider.last_read = Some(RoutingView {
        to: Some(GRA_1),
        busy: false,
        after,
        by: GRA_1,
        age,
        lifetime,
        ttl: Duration::ZERO,
    });
    cluster.run(Duration::from_secs(1));
    assert_eq!(
        (cluster.route(), pending(&cluster)),
        (None, None),
        "too old for announcements only"
    );
    move_to(&mut cluster, SBG_1);
    cluster.run_until("the call", |cluster| cluster.provider.to == Some(SBG_1));

    // The result of that call is unknown. The next call waits for the usual duration of a move, and
    // no longer.
    cluster.provider.to = None;
    let limit = 12
        * cluster
            .core
            .state
            .spec
            .as_ref()
            .unwrap()
            .timing()
            .provider_call;
    cluster.run(limit.saturating_sub(Duration::from_secs(1)));
    assert_eq!(sent(&cluster).len(), 2);
    cluster.run(Duration::from_secs(3));
    assert_eq!(
        (sent(&cluster).len(), cluster.provider.to),
        (3, Some(SBG_1))
    );
}

/// Returns the cluster one second after its owner has released the address for a reload, and the
/// number of provider calls.
fn reloading() -> (Cluster, usize) {
    let mut cluster = routed();
    let owner = cluster.owner().unwrap();
    let calls = sent(&cluster).len();
    cluster.silent.insert(GRA_1);
    cluster.release(&ip(), &owner, ReleaseSource::ReloadingHolder);
    cluster.run(Duration::from_secs(1));
    assert_eq!(cluster.owner(), Some(owner));
    (cluster, calls)
}

#[test]
fn a_reload_of_the_owner_calls_no_provider() {
    let (mut cluster, calls) = reloading();
    let before = cluster.owner().unwrap();
    cluster.silent.remove(&GRA_1);
    cluster.record_incarnation(GRA_1, before.incarnation.0 + 1);
    cluster.run_until("the successor", |cluster| {
        cluster.owner().unwrap().token > before.token && cluster.is_settled()
    });
    assert_eq!(
        (cluster.owner_node(), sent(&cluster).len()),
        (Some(GRA_1), calls)
    );
    assert!(
        cluster.core.state.automatic_failovers.is_empty()
            && cluster.core.state.lost_incarnations.is_empty()
    );
}

#[test]
fn an_address_leaves_a_node_whose_successor_does_not_start() {
    let (mut cluster, _) = reloading();
    cluster.run(Duration::from_secs(11));
    assert!(cluster.provider.to.is_some_and(|node| node != GRA_1));
}

#[test]
fn the_site_that_still_gets_the_clients_decides_a_tie_of_health_votes() {
    let mut cluster = routed();
    cluster.provider.slow = true;
    move_to(&mut cluster, SBG_1);
    cluster.run_until("the new owner", |cluster| {
        cluster.owner_node() == Some(SBG_1)
    });
    cluster.network.are_sites_apart = true;
    cluster.run(Duration::from_secs(10));

    let verdicts = cluster
        .core
        .state
        .verdicts
        .iter()
        .filter(|(_, record)| record.health == Verdict::Unhealthy);
    let unhealthy: Vec<_> = verdicts.map(|(upstream, _)| upstream.as_str()).collect();
    assert!(
        !unhealthy.is_empty() && unhealthy.iter().all(|name| name.starts_with("sbg")),
        "{unhealthy:?}"
    );
}
