//! Tests of provider calls, with a real log and a scripted provider.

use super::*;
use crate::single_node::{NoPeers, SingleNode};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use tokio::sync::watch;
use twinsite_consensus::TokioRuntime;
use twinsite_floating_ip::ProviderFuture;
use twinsite_model::spec::{HumanDuration, ProviderKind};
use twinsite_model::{Command, Fence, OperationKind, Reason, Token};
use twinsite_providers::Routing;
use twinsite_test_support::until;

const INCARNATION: Incarnation = Incarnation(7);
/// Call timeout that never expires during a test.
const LONG: Duration = Duration::from_mins(1);

#[derive(Default)]
struct FakeProvider {
    to: Mutex<Option<NodeId>>,
    /// Number of routing queries.
    looks: AtomicU32,
    calls: Mutex<Vec<ProviderCallId>>,
    /// Calls are rejected while this is set.
    refuses: AtomicBool,
    /// Reads are rejected while this is set.
    is_limited: AtomicBool,
    /// Calls hang while this is set.
    hangs: watch::Sender<bool>,
}

impl FakeProvider {
    fn calls(&self) -> Vec<ProviderCallId> {
        self.calls.lock().clone()
    }
}

impl RoutedApi for FakeProvider {
    fn routing(&self) -> ProviderFuture<'_, Result<Routing, RoutedError>> {
        self.looks.fetch_add(1, Ordering::Relaxed);
        if self.is_limited.load(Ordering::Relaxed) {
            return Box::pin(std::future::ready(Err(RoutedError::Refused(
                "429".to_owned(),
            ))));
        }
        let to = *self.to.lock();
        Box::pin(std::future::ready(Ok(Routing { to, busy: false })))
    }

    fn route<'a>(
        &'a self,
        call: &'a ProviderCall,
        until: BootTime,
    ) -> ProviderFuture<'a, Result<(), RoutedError>> {
        Box::pin(async move {
            assert!(TokioRuntime::boot_now() < until, "its time is over");
            self.calls.lock().push(call.id);
            let mut hangs = self.hangs.subscribe();
            drop(hangs.wait_for(|hangs| !hangs).await);
            if self.refuses.load(Ordering::Relaxed) {
                return Err(RoutedError::Refused("no".to_owned()));
            }
            *self.to.lock() = Some(call.to);
            Ok(())
        })
    }
}

/// A single node that owns a routed address and polls its provider.
struct RunnerFixture {
    lead: SingleNode,
    provider: Arc<FakeProvider>,
    provider_statuses: ProviderStatusMap,
    stop: CancellationToken,
}

impl RunnerFixture {
    async fn start() -> Self {
        let lead = lead().await;
        lead.commit_spec().await;

        let ip = lead.ip();
        let me = lead.spec.nodes[0].id;
        let begun = lead
            .commit(Command::BeginOperation {
                ip: ip.clone(),
                kind: OperationKind::Placement,
                reason: Reason::NoOwner,
                evidence: Vec::new(),
                from: None,
                target: me,
                target_incarnation: INCARNATION,
                detection: Duration::ZERO,
                is_attempt: false,
                overrides: Vec::new(),
            })
            .await;
        let twinsite_model::Effect::Began(operation) = begun else {
            panic!("{begun:?}")
        };

        let fence = Fence::NoOwner;
        let detail = String::new();
        lead.commit(Command::CompleteFence {
            ip: ip.clone(),
            operation,
            fence,
            detail,
        })
        .await;
        lead.commit(Command::Assign {
            ip: ip.clone(),
            operation,
        })
        .await;
        Self::run(lead)
    }

    fn run(lead: SingleNode) -> Self {
        let ip = lead.ip();
        let me = lead.spec.nodes[0].id;
        let provider = Arc::<FakeProvider>::default();
        let provider_statuses = ProviderStatusMap::default();
        let stop = CancellationToken::new();
        let runner = ProviderCallRunner {
            ip,
            me,
            incarnation: INCARNATION,
            raft: lead.raft.clone(),
            peers: NoPeers,
            api: Arc::clone(&provider) as Arc<dyn RoutedApi>,
            provider_statuses: provider_statuses.clone(),
            changed: Arc::default(),
        };
        tokio::spawn(runner.run(stop.clone()));

        Self {
            lead,
            provider,
            provider_statuses,
            stop,
        }
    }

    fn token(&self) -> Token {
        self.lead.raft.state().owner(&self.lead.ip()).unwrap().token
    }

    /// Assigns a provider call with the given timeout to the node.
    async fn send(&self, timeout: Duration) -> ProviderCallId {
        let ip = self.lead.ip();
        let me = self.lead.spec.nodes[0].id;
        let token = self.token();
        let command = Command::SendProviderCall {
            ip,
            by: me,
            incarnation: INCARNATION,
            token,
            to: me,
            timeout,
        };
        self.lead.commit(command).await;
        self.lead.raft.state().floating_ips[&self.lead.ip()].last_call
    }

    fn status(&self) -> ProviderCallStatus {
        self.provider_statuses.of::<TokioRuntime>(&self.lead.ip())
    }

    async fn ends(&self, call: ProviderCallId, end: ProviderCallOutcome) {
        until("its end", || self.status().call == Some((call, end))).await;
    }

    async fn end(&self, call: ProviderCallId, end: ProviderCallOutcome) {
        self.lead
            .commit(Command::EndProviderCall {
                ip: self.lead.ip(),
                call,
                end,
            })
            .await;
    }
}

impl Drop for RunnerFixture {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

async fn lead() -> SingleNode {
    SingleNode::start(INCARNATION, |spec| {
        spec.nodes.truncate(1);
        spec.floating_ips[0].provider = ProviderKind::Ovh;
        spec.floating_ips[0].interface = None;
        spec.timing.provider_call = Some(HumanDuration(Duration::from_millis(400)));
    })
    .await
}

/// An earlier query would use the default timeout and could block further polls for ten seconds.
#[tokio::test(start_paused = true)]
async fn provider_is_not_polled_without_a_specification() {
    let away = RunnerFixture::run(lead().await);
    // On a single thread, every task that was ready has run after the yield.
    tokio::task::yield_now().await;
    assert_eq!(away.provider.looks.load(Ordering::Relaxed), 0);
    away.lead.commit_spec().await;
    until("a look", || away.status().routing.is_some()).await;
}

#[tokio::test(start_paused = true)]
async fn a_call_is_made_once_and_later_polls_show_it() {
    let away = RunnerFixture::start().await;
    until("a look", || {
        away.status().routing.is_some_and(|seen| seen.to.is_none())
    })
    .await;

    let call = away.send(LONG).await;
    away.ends(call, ProviderCallOutcome::Accepted).await;
    assert_eq!(away.provider.calls(), [call]);

    // Queries made before the outcome is committed do not count as later than the call.
    assert!(away.status().routing.is_none_or(|seen| seen.after < call));
    away.end(call, ProviderCallOutcome::Accepted).await;
    let me = away.lead.spec.nodes[0].id;
    let seen = || {
        away.status()
            .routing
            .is_some_and(|seen| seen.after == call && seen.to == Some(me))
    };
    until("a look after it", seen).await;
    assert_eq!(away.provider.calls(), [call], "once");
}

#[tokio::test(start_paused = true)]
async fn timeouts_and_rejections_are_reported() {
    let away = RunnerFixture::start().await;
    away.provider.hangs.send_replace(true);
    let first = away.send(Duration::from_millis(300)).await;
    away.ends(first, ProviderCallOutcome::Unanswered).await;
    away.end(first, ProviderCallOutcome::Unanswered).await;
    away.provider.hangs.send_replace(false);
    away.provider.refuses.store(true, Ordering::Relaxed);
    let second = away.send(LONG).await;
    away.ends(second, ProviderCallOutcome::Refused).await;
    assert_eq!(away.provider.calls(), [first, second]);
}

/// The node learns of a call only after it was cancelled, and must not make it.
#[tokio::test(start_paused = true)]
async fn cancelled_or_revoked_calls_are_not_made() {
    let away = RunnerFixture::start().await;
    away.provider.hangs.send_replace(true);
    let first = away.send(LONG).await;
    until("the call", || away.provider.calls() == [first]).await;
    // While the first call hangs, a second one is assigned and cancelled. The log allows that once
    // the first has an outcome.
    away.end(first, ProviderCallOutcome::Unanswered).await;
    let second = away.send(LONG).await;
    away.lead
        .commit(Command::RecallProviderCall {
            ip: away.lead.ip(),
            call: second,
        })
        .await;
    away.provider.hangs.send_replace(false);
    away.ends(second, ProviderCallOutcome::NotMade).await;
    away.end(second, ProviderCallOutcome::NotMade).await;

    away.provider.hangs.send_replace(true);
    let third = away.send(LONG).await;
    until("the call", || away.provider.calls().contains(&third)).await;
    away.end(third, ProviderCallOutcome::Unanswered).await;
    let fourth = away.send(LONG).await;
    // The owner loses its right to the address.
    let ip = away.lead.ip();
    let operation = away.lead.raft.state().floating_ips[&ip]
        .operation
        .as_ref()
        .map(|running| running.id);
    away.lead.finish(operation.unwrap()).await;
    away.lead
        .commit(Command::BeginOperation {
            ip,
            kind: OperationKind::Failover,
            reason: Reason::Operator,
            evidence: Vec::new(),
            from: Some(away.token()),
            target: away.lead.spec.nodes[0].id,
            target_incarnation: INCARNATION,
            detection: Duration::ZERO,
            is_attempt: false,
            overrides: Vec::new(),
        })
        .await;
    away.provider.hangs.send_replace(false);
    away.ends(fourth, ProviderCallOutcome::NotMade).await;
    let called: BTreeSet<_> = away.provider.calls().into_iter().collect();
    assert_eq!(called, BTreeSet::from([first, third]));
    assert_eq!(away.provider.calls().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_failed_read_keeps_the_last_routing_across_a_rejected_call() {
    let away = RunnerFixture::start().await;
    until("a read", || away.status().routing.is_some()).await;
    away.provider.is_limited.store(true, Ordering::Relaxed);
    away.provider.refuses.store(true, Ordering::Relaxed);

    let call = away.send(LONG).await;
    away.ends(call, ProviderCallOutcome::Refused).await;
    away.end(call, ProviderCallOutcome::Refused).await;
    until("the kept routing", || {
        away.status().routing.is_some_and(|seen| seen.after == call)
    })
    .await;
    assert!(away.status().read_error.unwrap().contains("429"));

    away.provider.is_limited.store(false, Ordering::Relaxed);
    until("the end of the error", || {
        away.status().read_error.is_none()
    })
    .await;
}
