//! The end of a handover, with a next owner that lags.

use super::*;
use crate::address::floating_ip_driver::FloatingIpHandles;
use crate::example::{ip, moved_state, owner};
use crate::relay::addresses::Role;
use crate::relay::tests::{FakeKernel, FakeSocket, flow};
use crate::relay::{RelayChannel, RelayDialer, RelayMessage};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use std::sync::Weak;
use tokio::time::{Instant, sleep};
use twinsite_consensus::TokioRuntime;
use twinsite_model::{OperationKind, StepResult};

const LAG: Duration = Duration::from_millis(80);

#[derive(Default)]
struct NewSockets(Mutex<Vec<Arc<dyn KeptSocket>>>);

impl ClientSockets for NewSockets {
    fn unbound(&self, _: &FloatingIpName) -> Vec<Arc<dyn KeptSocket>> {
        std::mem::take(&mut *self.0.lock())
    }

    fn detach(&self, _: &FloatingIpName) -> bool {
        self.0.lock().is_empty()
    }
}

struct LaggingOwner(Relay);

impl RelayDialer for LaggingOwner {
    fn connect(&self, node: NodeId) -> BoxFuture<'static, Option<RelayChannel>> {
        if node != self.0.0.me {
            return std::future::pending().boxed();
        }

        let (own, mut far) = RelayChannel::pair();
        let (delayed, receiver) = tokio::sync::mpsc::channel(1);
        let channel = RelayChannel {
            sender: far.sender,
            receiver,
        };
        tokio::spawn(self.0.clone().serve::<TokioRuntime>(
            channel,
            NodeId(1),
            Some(TokioRuntime::boot_now()),
        ));

        tokio::spawn(async move {
            while let Some(message) = far.receiver.recv().await {
                sleep(LAG).await;
                delayed.send(message).await.unwrap();
            }
        });
        std::future::ready(Some(own)).boxed()
    }
}

/// Ends a handover that keeps its connections. Returns the time taken, and whether the next owner
/// diverts the late client.
async fn finish(has_late_client: bool, timeout: Duration) -> (Duration, bool) {
    let spec = include_str!("../../../../../../deploy/example/cluster.toml");
    let mut spec = twinsite_model::spec::from_toml(spec).unwrap();
    spec.floating_ips[0].address = Some(flow(1).address);
    spec.floating_ips[0].ports = vec![flow(1).tuple.port];

    let ip = &spec.floating_ips[0];
    let sockets = Arc::new(NewSockets::default());
    let [owner, next] = [1, 2].map(|id| {
        let relay = Relay::new(
            NodeId(id),
            Arc::new(FakeKernel::default()),
            Arc::clone(&sockets) as _,
        );
        relay
            .0
            .roles
            .set(ip.address.unwrap(), Role::Leased(Weak::new()));
        relay.configure(&spec);
        *relay.0.timeout.lock() = Duration::from_hours(1);
        relay
    });

    tokio::spawn(
        owner
            .clone()
            .run::<TokioRuntime>(Arc::new(LaggingOwner(next.clone()))),
    );
    owner.begin_handover::<TokioRuntime>(ip, vec![NodeId(2)]);
    assert_eq!(owner.prepared(&ip.name).await, Some(Ok(())));

    if has_late_client {
        sockets.0.lock().push(Arc::new(FakeSocket(true.into())));
    }

    let began = Instant::now();
    assert!(
        owner
            .finish_handover::<TokioRuntime>(&ip.name, timeout)
            .await
    );
    (began.elapsed(), next.diverts(flow(1)))
}

#[tokio::test(start_paused = true)]
async fn the_address_stays_until_the_next_owner_diverts_the_last_connection() {
    assert_eq!(finish(true, 10 * LAG).await, (LAG, true));
    assert_eq!(finish(false, 10 * LAG).await, (Duration::ZERO, false));
}

#[tokio::test(start_paused = true)]
async fn a_late_confirmation_does_not_close_the_other_connections() {
    assert_eq!(finish(true, LAG / 2).await, (LAG / 2, false));
}

/// The former owner sees only the state after the move's timeout, as after a snapshot.
#[tokio::test(start_paused = true)]
async fn the_handover_of_a_routed_address_lasts_until_its_route_has_changed() {
    let relay = Relay::new(
        NodeId(1),
        Arc::new(FakeKernel::default()),
        Arc::new(NewSockets::default()),
    );

    let mut state = moved_state(StepResult::TimedOut);
    let mut arrivals = Arrivals::default();
    let targets = |state: &State, arrivals: &Arrivals| {
        relay.follow::<TokioRuntime>(
            state,
            Incarnation(1),
            arrivals,
            &FloatingIpHandles::default(),
        );
        relay
            .0
            .handovers
            .lock()
            .get(&ip())
            .map(|handover| handover.sweep.targets.clone())
    };
    arrivals.update(&state, |_| Vec::new());
    assert_eq!(targets(&state, &arrivals), Some(vec![NodeId(3)]));

    state.floating_ips[&ip()].owner = Some(owner(4, 6));
    arrivals.update(&state, |_| Vec::new());
    assert_eq!(
        targets(&state, &arrivals),
        Some(vec![NodeId(4)]),
        "the first target has failed"
    );

    state.floating_ips[&ip()].owner = Some(owner(1, 7));
    arrivals.update(&state, |_| Vec::new());
    assert_eq!(
        targets(&state, &arrivals),
        Some(vec![NodeId(4)]),
        "the route may still leave for a moment"
    );
    arrivals.complete(&ip());
    assert_eq!(targets(&state, &arrivals), None);
}

/// A keeper can dial a restarted node that does not know the agreed timings yet.
#[tokio::test(start_paused = true)]
async fn an_open_link_follows_a_longer_timeout() {
    let relay = Relay::new(
        NodeId(1),
        Arc::new(FakeKernel::default()),
        Arc::new(NewSockets::default()),
    );
    let (keeper, forwarder) = RelayChannel::pair();
    let link = tokio::spawn(
        relay
            .clone()
            .serve::<TokioRuntime>(forwarder, NodeId(1), None),
    );
    sleep(Duration::from_millis(100)).await;
    *relay.0.timeout.lock() = Duration::from_secs(3);
    keeper.sender.send(RelayMessage::default()).await.unwrap();

    let began = Instant::now();
    link.await.unwrap();
    assert_eq!(began.elapsed(), Duration::from_secs(3));
}

#[tokio::test(start_paused = true)]
async fn a_restarted_node_keeps_its_connections_unless_the_fault_may_last() {
    let relay = Relay::new(
        NodeId(1),
        Arc::new(FakeKernel::default()),
        Arc::new(NewSockets::default()),
    );
    let state = moved_state(StepResult::TimedOut);
    let routed = &state.spec.as_ref().unwrap().floating_ips[0];
    let keeps = |reason, incarnation| {
        let failover = Operation {
            kind: OperationKind::Failover,
            reason,
            ..Operation::clone(&state.history[0])
        };
        relay.needs_handover(&failover, routed, Incarnation(incarnation))
    };

    for reason in [
        Reason::OwnerSilent,
        Reason::OwnerReleased,
        Reason::OwnerRestarted,
    ] {
        assert!(keeps(reason, 2), "{reason:?}");
        assert!(!keeps(reason, 1), "the failed process itself: {reason:?}");
    }
    for reason in [
        Reason::Unreachable,
        Reason::SiteUnhealthy,
        Reason::OperatorClose,
    ] {
        assert!(!keeps(reason, 2), "{reason:?}");
    }
}
