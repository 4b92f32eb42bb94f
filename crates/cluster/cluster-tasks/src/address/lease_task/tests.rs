//! Tests of one lease task with a real log, a real controller and a driver that only records its
//! calls.

use super::*;
use crate::single_node::{NoPeers, SingleNode, TIMEOUT};
use crate::supervise::Supervisor;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use twinsite_model::{Command, Effect, Fence, OperationKind, Profile, Reason, Refusal};
use twinsite_test_support::until;

const INCARNATION: Incarnation = Incarnation(7);

struct RecordingDriver {
    held: Mutex<Vec<Token>>,
    stopped: Mutex<Vec<(Token, LeaseStopReason)>>,
    /// Whether a stop may complete.
    gone: watch::Sender<bool>,
    failed: watch::Sender<Option<Token>>,
}

impl RecordingDriver {
    fn new(gone: bool) -> Arc<Self> {
        let gone = watch::Sender::new(gone);
        let failed = watch::Sender::new(None);
        Arc::new(Self {
            held: Mutex::default(),
            stopped: Mutex::default(),
            gone,
            failed,
        })
    }

    fn holds(&self, token: Token) -> bool {
        self.held.lock().contains(&token)
    }

    fn stopped(&self) -> Vec<(Token, LeaseStopReason)> {
        self.stopped.lock().clone()
    }
}

impl FloatingIpDriver for RecordingDriver {
    fn hold(&self, token: Token, _: BootTime) {
        self.held.lock().push(token);
    }

    fn stop(&self, token: Token, why: LeaseStopReason) -> BoxFuture<'static, ()> {
        self.stopped.lock().push((token, why));
        let mut gone = self.gone.subscribe();
        Box::pin(async move { drop(gone.wait_for(|gone| *gone).await) })
    }

    fn failed(&self) -> watch::Receiver<Option<Token>> {
        self.failed.subscribe()
    }
}

/// A single leader whose specification has one address.
struct LeaseFixture {
    lead: SingleNode,
    assigned_driver: watch::Sender<AssignedDriver>,
    stop: CancellationToken,
}

impl LeaseFixture {
    async fn start(ip_driver: &Arc<RecordingDriver>) -> Self {
        let lead = SingleNode::start(INCARNATION, |_| {}).await;
        let me = lead.spec.nodes[0].id;
        let stop = CancellationToken::new();
        let controller_task = ControllerHandle::start(
            me,
            lead.raft.clone(),
            NoPeers,
            &Supervisor::new::<twinsite_consensus::TokioRuntime>(stop.clone()),
            stop.clone(),
        );

        let assigned_driver =
            watch::Sender::new(Some(Arc::clone(ip_driver) as Arc<dyn FloatingIpDriver>));
        let identity = LeaseIdentity {
            ip: lead.ip(),
            node: me,
            incarnation: INCARNATION,
            is_reloading: Arc::default(),
        };

        let agent = LeaseTask::new(
            identity,
            lead.raft.clone(),
            controller_task,
            NoPeers,
            assigned_driver.subscribe(),
            Timing::of(Profile::Lan),
            Margins::default(),
        );

        let owners = crate::address::owner_watches::OwnerWatches::default();
        tokio::spawn(owners.clone().run(lead.raft.clone()));
        tokio::spawn(agent.run(owners.watch(&lead.ip()), stop.clone()));
        lead.commit_spec().await;
        Self {
            lead,
            assigned_driver,
            stop,
        }
    }

    /// Assigns the address to this incarnation under a new token.
    async fn assign(&self) -> Token {
        let ip = self.lead.ip();
        let deadline = Instant::now() + TIMEOUT;

        let before = self.lead.raft.state().owner(&ip).map(|owner| owner.token);
        let operation = loop {
            let owner = self.lead.raft.state().owner(&ip).cloned();
            let kind = if owner.is_some() {
                OperationKind::Failover
            } else {
                OperationKind::Placement
            };

            let begin = Command::BeginOperation {
                ip: ip.clone(),
                kind,
                reason: Reason::Operator,
                evidence: Vec::new(),
                from: owner.map(|owner| owner.token),
                target: self.lead.spec.nodes[0].id,
                target_incarnation: INCARNATION,
                detection: Duration::ZERO,
                is_attempt: false,
                overrides: Vec::new(),
            };

            match self.lead.propose(begin).await {
                Ok(Effect::Began(operation)) => break operation,
                // The previous move is still running; the controller may be working on it too.
                Err(Refusal::OperationRunning(running)) => self.lead.finish(running).await,
                Err(Refusal::OwnerChanged { .. }) => {}
                other => panic!("{other:?}"),
            }

            assert!(
                Instant::now() < deadline,
                "the move before this one never ends"
            );
        };

        // The controller drives the move too; the later proposal is rejected.
        let fence = Fence::Released;
        let detail = String::new();
        drop(
            self.lead
                .propose(Command::CompleteFence {
                    ip: ip.clone(),
                    operation,
                    fence,
                    detail,
                })
                .await,
        );

        drop(
            self.lead
                .propose(Command::Assign {
                    ip: ip.clone(),
                    operation,
                })
                .await,
        );

        let given = || {
            let state = self.lead.raft.state();
            state
                .owner(&ip)
                .map(|owner| owner.token)
                .filter(|token| Some(*token) > before)
        };
        until("assigned", || given().is_some()).await;
        given().unwrap()
    }
}

impl Drop for LeaseFixture {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_driver_starts_after_the_old_one_has_released() {
    let old = RecordingDriver::new(false);
    let new = RecordingDriver::new(true);
    let alone = LeaseFixture::start(&old).await;
    let first = alone.assign().await;
    until("held", || old.holds(first)).await;
    alone
        .assigned_driver
        .send_replace(Some(Arc::clone(&new) as Arc<dyn FloatingIpDriver>));
    until("ordered to stop", || {
        old.stopped() == [(first, LeaseStopReason::Planned)]
    })
    .await;
    old.gone.send_replace(true);

    // A token assigned during the driver change is given up; a later one is held.
    let deadline = Instant::now() + TIMEOUT;
    let mut second = alone.assign().await;
    while !new.holds(second) {
        assert!(Instant::now() < deadline, "the new hands never hold");
        if old.stopped().iter().any(|(token, _)| *token == second)
            || new.stopped().iter().any(|(token, _)| *token == second)
        {
            second = alone.assign().await;
        }
        sleep(Duration::from_millis(5)).await;
    }
    assert!(second > first);
    assert!(
        !new.holds(first),
        "a token that was given up was asked for again"
    );
    assert!(!old.holds(second), "the old hands were used again");
}

#[tokio::test(start_paused = true)]
async fn a_token_that_cannot_be_held_is_released() {
    let ip_driver = RecordingDriver::new(true);
    let alone = LeaseFixture::start(&ip_driver).await;
    let token = alone.assign().await;
    until("held", || ip_driver.holds(token)).await;
    ip_driver.failed.send_replace(Some(token));
    until("ordered to stop", || {
        ip_driver.stopped() == [(token, LeaseStopReason::Planned)]
    })
    .await;
}

/// An address that was removed and added again gets its token and its new driver in any order.
#[tokio::test(start_paused = true)]
async fn a_token_that_arrives_before_its_driver_is_held() {
    let old = RecordingDriver::new(true);
    let new = RecordingDriver::new(true);
    let alone = LeaseFixture::start(&old).await;
    alone.assigned_driver.send_replace(None);
    let token = alone.assign().await;
    sleep(Duration::from_millis(20)).await;
    alone
        .assigned_driver
        .send_replace(Some(Arc::clone(&new) as Arc<dyn FloatingIpDriver>));
    until("held", || new.holds(token)).await;
    assert!(!old.holds(token));
}
