//! A minimal fake of a live cluster. Tests set the observations of its clients.

use super::super::cluster::{
    ClientObservations, LiveCluster, LiveStatus, PlannedMove, Probes, RuleEvaluation,
};
use crate::cluster_api::{ClusterApi, ClusterApiError, ClusterStatus, DrillEvent};
use crate::measure::{Kind, Recording, ResponderIdentity, ResponseRecord};
use crate::time::now;
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::mpsc;
use twinsite_model::spec::from_toml;
use twinsite_model::{
    ClusterSpec, DrillId, Event, FloatingIpName, Generation, Incarnation, NodeName, OperationId,
    OperationKind, Outcome, Owner, Reason, Revision, SiteName, Token, Verdict, WallTime,
};

pub(super) const DRILL: DrillId = DrillId(7);
/// The runner's identity.
pub(super) const ME: &str = "node 5";

const SPEC: &str = r#"
version = 1
cluster = "meet"
profile = "lan"
site = [
  { name = "gra", announced_ip = "192.0.2.10" },
  { name = "sbg", announced_ip = "198.51.100.10" },
  { name = "wit", witness = true },
]
node = [
  { id = 1, name = "gra-1", site = "gra", peer = "10.1.0.1:1", api = "10.1.0.1:2" },
  { id = 2, name = "gra-2", site = "gra", peer = "10.1.0.2:1", api = "10.1.0.2:2" },
  { id = 3, name = "sbg-1", site = "sbg", peer = "10.2.0.1:1", api = "10.2.0.1:2" },
  { id = 4, name = "sbg-2", site = "sbg", peer = "10.2.0.2:1", api = "10.2.0.2:2" },
  { id = 5, name = "wit-1", site = "wit", kind = "witness", peer = "10.3.0.1:1", api = "10.3.0.1:2" },
]
upstream = [
  { name = "gra-meet-1", site = "gra", address = "10.1.0.11:3443" },
  { name = "sbg-meet-1", site = "sbg", address = "10.2.0.11:3443" },
]
floating_ip = [{ name = "public", address = "127.0.0.10", ports = [8080], provider = "loopback" }]
route = [{ name = "all" }]
"#;

pub(super) fn spec() -> ClusterSpec {
    from_toml(SPEC).unwrap()
}

fn ip() -> FloatingIpName {
    "public".parse().unwrap()
}

pub(super) struct FakeState {
    pub(super) status: LiveStatus,
    /// Duration of a move. The move can be cancelled meanwhile, unless `forward_only` is set.
    pub(super) move_takes: Duration,
    pub(super) forward_only: bool,
    /// The reason for refusing plans, if they are refused.
    pub(super) refuses: Option<String>,
    /// If set, requests fail for lack of a quorum.
    pub(super) no_quorum: bool,
    /// The clients' observations, apart from the responding node.
    pub(super) seen: ClientObservations,
    /// The requests that the cluster received, in order.
    pub(super) requests: Vec<String>,
    recording: Recording,
    watchers: Vec<mpsc::Sender<DrillEvent>>,
    move_number: u64,
}

#[derive(Clone)]
pub(super) struct FakeLiveCluster(Arc<Mutex<FakeState>>);

impl FakeLiveCluster {
    /// Returns a healthy cluster with a running drill. gra-1 is the owner, and the witness leads.
    pub(super) fn new() -> Self {
        let spec = spec();
        let cluster = ClusterStatus {
            revision: Revision(9),
            generation: Generation(1),
            leader: Some(name("wit-1")),
            owner: Some((name("gra-1"), Token::new(1, 1))),
            moving: false,
            verdicts: spec
                .upstreams
                .iter()
                .map(|one| (one.name.clone(), Verdict::Healthy))
                .collect(),
            heard: spec.nodes.iter().map(|node| node.name.clone()).collect(),
            redis: None,
            is_green: true,
            alarms: [].into(),
        };

        Self(Arc::new(Mutex::new(FakeState {
            status: LiveStatus {
                cluster,
                paused_by: None,
                drill: Some(DRILL),
                stop: None,
            },
            move_takes: Duration::from_millis(100),
            forward_only: false,
            refuses: None,
            no_quorum: false,
            seen: ClientObservations::default(),
            requests: Vec::new(),
            recording: Recording::default(),
            watchers: Vec::new(),
            move_number: 0,
        })))
    }

    pub(super) fn world(&self) -> MutexGuard<'_, FakeState> {
        self.0.lock()
    }

    pub(super) fn owner(&self) -> String {
        self.world()
            .status
            .cluster
            .owner
            .as_ref()
            .unwrap()
            .0
            .to_string()
    }

    pub(super) fn requests(&self) -> Vec<String> {
        self.world().requests.clone()
    }

    /// Runs `happens` in the background once the cluster has received `request`.
    pub(super) fn after(
        &self,
        request: &'static str,
        happens: impl FnOnce(&Self) + Send + 'static,
    ) {
        let this = self.clone();
        tokio::spawn(async move {
            while !this
                .world()
                .requests
                .iter()
                .any(|known| known.starts_with(request))
            {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            happens(&this);
        });
    }

    /// Starts a move, which completes after `move_takes`.
    pub(super) fn move_to(&self, kind: OperationKind, node: &str) {
        let (takes, number) = {
            let mut world = self.world();
            world.status.cluster.moving = true;
            world.move_number += 1;
            (world.move_takes, world.move_number)
        };
        let operation = OperationId(100 + number);
        self.emit(Event::OperationBegan {
            ip: ip(),
            operation,
            kind,
            reason: Reason::Operator,
            target: spec().node_named(&name(node)).unwrap().id,
            evidence: Vec::new(),
        });

        let this = self.clone();
        let node = name(node);

        tokio::spawn(async move {
            tokio::time::sleep(takes).await;
            {
                let mut world = this.world();
                if !world.status.cluster.moving || world.move_number != number {
                    return; // cancelled
                }
                let (_, token) = world.status.cluster.owner.clone().unwrap();
                let token = Token {
                    epoch: twinsite_model::Epoch(token.epoch.0 + 1),
                    ..token
                };
                world.status.cluster.owner = Some((node.clone(), token));
                world.status.cluster.moving = false;
            }

            let (_, token) = this.world().status.cluster.owner.clone().unwrap();
            let id = spec().node_named(&node).unwrap().id;
            let owner = Owner {
                node: id,
                incarnation: Incarnation(1),
                token,
                since: WallTime(1),
                revoked: false,
            };
            this.emit(Event::OwnerChanged { ip: ip(), owner });
            this.emit(Event::OperationEnded {
                ip: ip(),
                operation,
                outcome: Outcome::Verified,
            });
        });
    }

    pub(super) fn emit(&self, event: Event) {
        let since = SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap();
        let at = WallTime(since.as_millis() as u64);
        let item = DrillEvent {
            revision: Revision(10),
            at,
            event,
        };
        self.world()
            .watchers
            .retain(|watcher| watcher.try_send(item.clone()).is_ok());
    }

    fn ask(&self, what: String) -> Result<(), ClusterApiError> {
        let mut world = self.world();
        world.requests.push(what);
        if world.no_quorum {
            Err(error("no quorum", true))
        } else {
            Ok(())
        }
    }
}

pub(super) fn name(name: &str) -> NodeName {
    name.parse().unwrap()
}

fn error(message: &str, retryable: bool) -> ClusterApiError {
    ClusterApiError {
        message: message.to_owned(),
        retryable,
        forbidden: false,
        no_candidate: false,
    }
}

impl ClusterApi for FakeLiveCluster {
    fn status(&self) -> BoxFuture<'_, Result<ClusterStatus, ClusterApiError>> {
        Box::pin(async move { self.live_status().await.map(|status| status.cluster) })
    }

    fn watch(&self) -> BoxFuture<'_, Result<mpsc::Receiver<DrillEvent>, ClusterApiError>> {
        let (sender, receiver) = mpsc::channel(1_000);
        self.world().watchers.push(sender);
        Box::pin(async move { Ok(receiver) })
    }

    fn events_between(
        &self,
        _: Revision,
        _: Revision,
    ) -> BoxFuture<'_, Result<Vec<DrillEvent>, ClusterApiError>> {
        panic!("the watch of this fake never lags")
    }

    fn switchover<'a>(&'a self, to: &'a SiteName) -> BoxFuture<'a, Result<(), ClusterApiError>> {
        Box::pin(async move {
            self.ask(format!("switchover {to}"))?;
            self.move_to(OperationKind::Switchover, &format!("{to}-1"));
            Ok(())
        })
    }

    fn failover<'a>(&'a self, _: &'a SiteName) -> BoxFuture<'a, Result<(), ClusterApiError>> {
        panic!("no drill on a live cluster asks for a failover")
    }

    fn pause(&self, _: Duration) -> BoxFuture<'_, Result<(), ClusterApiError>> {
        Box::pin(async move {
            self.ask("pause".to_owned())?;
            self.world().status.paused_by = Some(ME.to_owned());
            Ok(())
        })
    }

    fn resume(&self) -> BoxFuture<'_, Result<(), ClusterApiError>> {
        Box::pin(async move {
            self.ask("resume".to_owned())?;
            self.world().status.paused_by = None;
            Ok(())
        })
    }

    fn reset_breaker(&self) -> BoxFuture<'_, Result<(), ClusterApiError>> {
        panic!("no drill on a live cluster closes the breaker")
    }

    fn spec(&self) -> BoxFuture<'_, Result<ClusterSpec, ClusterApiError>> {
        Box::pin(async { Ok(spec()) })
    }

    fn apply<'a>(&'a self, _: &'a ClusterSpec) -> BoxFuture<'a, Result<(), ClusterApiError>> {
        panic!("no drill on a live cluster changes the specification")
    }

    fn lead<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<(), ClusterApiError>> {
        Box::pin(async move {
            self.ask(format!("lead {node}"))?;
            self.world().status.cluster.leader = Some(node.clone());
            Ok(())
        })
    }
}

impl LiveCluster for FakeLiveCluster {
    fn live_status(&self) -> BoxFuture<'_, Result<LiveStatus, ClusterApiError>> {
        Box::pin(async move {
            let world = self.world();
            if world.no_quorum {
                Err(error("no quorum", true))
            } else {
                Ok(world.status.clone())
            }
        })
    }

    fn plan<'a>(&'a self, to: &'a SiteName) -> BoxFuture<'a, Result<PlannedMove, ClusterApiError>> {
        Box::pin(async move {
            let world = self.world();
            let rule = RuleEvaluation {
                name: "target-healthy".to_owned(),
                holds: world.refuses.is_none(),
                detail: "injected by the test".to_owned(),
            };
            Ok(PlannedMove {
                target: Some(name(&format!("{to}-1"))),
                refusal: world.refuses.clone(),
                outage: Duration::from_millis(40),
                rooms: Some(3),
                tunnels: Some(12),
                keeps_connections: false,
                rules: vec![rule],
            })
        })
    }

    fn cancel_move<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<(), ClusterApiError>> {
        Box::pin(async move {
            self.ask("call off".to_owned())?;
            let mut world = self.world();
            if world.forward_only {
                return Err(error("it can only go forward", false));
            }
            world.status.cluster.moving = false;
            Ok(())
        })
    }
}

impl Probes for FakeLiveCluster {
    fn begin(&self) {
        self.world().requests.push("begin".to_owned());
    }

    fn seen(&self) -> ClientObservations {
        let mut world = self.world();
        let now = now();
        let identity = world.status.cluster.owner.clone();
        let identity = identity.map(|(node, token)| ResponderIdentity {
            node,
            token: Some(token),
        });

        if !world.status.cluster.moving
            && let Some(identity) = identity
        {
            let answer = ResponseRecord {
                kind: Kind::NewConnection,
                sent: Some(now),
                received: now,
                identity: Some(identity.clone()),
                floating: true,
            };
            world.recording.answers.push(answer);
            world.seen.newest = Some((now, identity));
        }
        world.seen.clone()
    }

    fn recording(&self) -> Recording {
        self.world().recording.clone()
    }
}
