//! A drill's access to the cluster. It uses the public API like any other caller.

use crate::cluster_api::{ClusterApi, ClusterApiError, ClusterStatus, DrillEvent, RedisStatus};
use crate::live::{LiveCluster, LiveStatus, PlannedMove, RuleEvaluation};
use futures_util::future::BoxFuture;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use twinsite_api::v1::r#move::To;
use twinsite_api::{Client, WatchMessage, convert, v1};
use twinsite_model::{
    ClusterSpec, DrillId, Event, FloatingIpName, Generation, MoveKind, NodeId, NodeName, Revision,
    SiteName, UpstreamName, Verdict,
};

/// Maximum number of events queued for the drill.
const QUEUE: usize = 4_096;
/// Timeout for a replay of stored changes. It allows the watch to go on at another node.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(10);

/// The cluster's API, as drills use it.
#[derive(Clone)]
pub struct DrillApi {
    client: Client,
    nodes: Vec<(NodeName, NodeId)>,
    /// The floating IP; `None` selects the only one.
    ip: Option<FloatingIpName>,
    /// The second entrances of that address. Their owners and tokens are not those of the drill.
    entrances: Vec<FloatingIpName>,
}

impl DrillApi {
    /// Wraps a client of a cluster on this machine.
    pub fn local(client: Client, spec: &ClusterSpec) -> Self {
        let nodes = spec
            .nodes
            .iter()
            .map(|node| (node.name.clone(), node.id))
            .collect();
        let joining = spec
            .floating_ips
            .with_spares()
            .iter()
            .filter(|ip| ip.is_second_entrance());
        Self {
            client,
            nodes,
            ip: None,
            entrances: joining.map(|ip| ip.name.clone()).collect(),
        }
    }

    /// Wraps a client of a cluster with this specification, for one of its floating IPs.
    pub fn of(client: Client, spec: &ClusterSpec, ip: FloatingIpName) -> Self {
        let mut api = Self::local(client, spec);
        api.entrances.retain(|entrance| *entrance != ip);
        Self {
            ip: Some(ip),
            ..api
        }
    }

    /// Fetches the current state and the leader's view of health.
    async fn answer(&self) -> Result<v1::GetStateResponse, ClusterApiError> {
        self.client.state().await.map_err(refused)
    }

    /// Returns the events of a message, without those of the second entrances.
    fn events_of(&self, message: WatchMessage) -> Vec<DrillEvent> {
        let WatchMessage::Change {
            revision,
            at,
            events,
        } = message
        else {
            return Vec::new();
        };

        let is_own = |event: &Event| {
            event
                .floating_ip()
                .is_none_or(|ip| !self.entrances.contains(ip))
        };
        events
            .into_iter()
            .filter(is_own)
            .map(|event| DrillEvent {
                revision,
                at,
                event,
            })
            .collect()
    }

    fn named(&self) -> Option<String> {
        self.ip.as_ref().map(ToString::to_string)
    }

    fn status_of(&self, answer: v1::GetStateResponse) -> Result<ClusterStatus, ClusterApiError> {
        let state = answer.state.unwrap_or_default();
        let health = answer.health.unwrap_or_default();
        let wanted = self.ip.as_ref().map(FloatingIpName::as_str);
        let ip = state
            .floating_ips
            .iter()
            .find(|ip| wanted.is_none_or(|wanted| ip.name == wanted));
        let owner = match ip.and_then(|ip| ip.owner.as_ref()) {
            Some(owner) => {
                let token = owner.token.map(convert::token).unwrap_or_default();
                Some((name(NodeName::new(owner.node_name.as_str()))?, token))
            }
            None => None,
        };

        let verdicts = state.upstreams.iter().map(|upstream| {
            let verdict = convert::verdict(upstream.verdict()).unwrap_or(Verdict::Unknown);
            Ok((name(UpstreamName::new(upstream.name.as_str()))?, verdict))
        });
        let heard = health
            .members
            .iter()
            .filter(|member| member.heard == Some(true));

        Ok(ClusterStatus {
            revision: Revision(answer.revision),
            generation: Generation(state.generation),
            leader: NodeName::new(health.leader_name.as_str()).ok(),
            owner,
            moving: ip.is_some_and(|ip| ip.operation.is_some()),
            verdicts: verdicts.collect::<Result<_, _>>()?,
            heard: heard
                .filter_map(|member| NodeName::new(member.name.as_str()).ok())
                .collect::<BTreeSet<_>>(),
            is_green: health
                .headline
                .as_ref()
                .is_some_and(|headline| headline.severity() == v1::Severity::Good),
            alarms: health
                .alarms
                .iter()
                .map(|alarm| alarm.name.clone())
                .collect(),
            redis: state
                .redis
                .filter(|redis| redis.changing.is_none())
                .and_then(|redis| {
                    let primary = redis.primary?;
                    let node = NodeName::new(primary.node_name.as_str()).ok()?;
                    Some(RedisStatus {
                        node,
                        paired: primary.paired,
                    })
                }),
        })
    }

    /// Returns a reason why a switchover to some node would be refused now, if there is one.
    pub async fn obstacle_to_moves(&self) -> Result<Option<String>, ClusterApiError> {
        let state = self.answer().await?.state.unwrap_or_default();
        if let Some(upstream) = state
            .upstreams
            .iter()
            .find(|upstream| upstream.verdict() != v1::Verdict::Healthy && !upstream.tcp)
        {
            return Ok(Some(format!(
                "{} is not healthy ({})",
                upstream.name,
                upstream.evidence.join("; ")
            )));
        }

        let explained = self
            .client
            .explain(self.named().as_deref())
            .await
            .map_err(refused)?;
        let mut unfit = explained
            .candidates
            .into_iter()
            .map(|candidate| candidate.unfit);
        let moving = explained
            .moving
            .map(|_| "the address is being placed".to_owned());
        Ok(moving.or_else(|| unfit.find(|why| !why.is_empty())))
    }

    /// Returns the names of the cluster's nodes, for human-readable output.
    pub async fn names(&self) -> twinsite_api::describe::NodeNames {
        let state = self
            .client
            .state()
            .await
            .ok()
            .and_then(|answer| answer.state);
        state
            .as_ref()
            .map(twinsite_api::describe::NodeNames::of)
            .unwrap_or_default()
    }

    async fn move_to(&self, kind: MoveKind, to: &SiteName) -> Result<(), ClusterApiError> {
        let wanted = v1::Move {
            floating_ip: self.named().unwrap_or_default(),
            to: Some(To::Site(to.to_string())),
            overrides: Vec::new(),
            plan_only: false,
            close: false,
        };
        self.client
            .move_ip(kind, wanted)
            .await
            .map(drop)
            .map_err(refused)
    }
}

/// Reads the changes of a watch up to the revision `last`. Fails if any of them is missing.
async fn replay_until(
    messages: &mut mpsc::Receiver<WatchMessage>,
    last: Revision,
) -> Result<Vec<WatchMessage>, ClusterApiError> {
    let deadline = Instant::now() + REPLAY_TIMEOUT;
    let mut changes = Vec::new();
    loop {
        let Ok(Some(message)) = timeout_at(deadline, messages.recv()).await else {
            return Err(permanent_error(format!(
                "no node sent the changes up to revision {last}"
            )));
        };

        let reached = match message {
            WatchMessage::Change { revision, .. } => {
                changes.push(message);
                revision
            }
            WatchMessage::Bookmark(revision) => revision,
            // The watch continues at another node.
            WatchMessage::NoQuorum => continue,
            WatchMessage::Snapshot(_) => {
                return Err(permanent_error(
                    "the nodes no longer have these changes".to_owned(),
                ));
            }
        };
        if reached >= last {
            return Ok(changes);
        }
    }
}

fn refused(error: twinsite_api::ApiError) -> ClusterApiError {
    let forbidden = error.reason == twinsite_api::ErrorReason::RuleForbids;
    let no_candidate = error.reason == twinsite_api::ErrorReason::NoCandidate;
    ClusterApiError {
        retryable: error.retryable(),
        forbidden,
        no_candidate,
        message: error.message,
    }
}

/// Returns an error that a retry cannot fix.
fn permanent_error(message: String) -> ClusterApiError {
    ClusterApiError {
        message,
        retryable: false,
        forbidden: false,
        no_candidate: false,
    }
}

fn name<T>(made: Result<T, twinsite_model::NameError>) -> Result<T, ClusterApiError> {
    made.map_err(|error| permanent_error(error.to_string()))
}

impl ClusterApi for DrillApi {
    fn status(&self) -> BoxFuture<'_, Result<ClusterStatus, ClusterApiError>> {
        Box::pin(async move { self.status_of(self.answer().await?) })
    }

    fn watch(&self) -> BoxFuture<'_, Result<mpsc::Receiver<DrillEvent>, ClusterApiError>> {
        Box::pin(async move {
            let now = self.client.state().await.map_err(refused)?;
            let mut messages = self
                .client
                .watch(Some(Revision(now.revision)))
                .await
                .map_err(refused)?;

            let (sender, receiver) = mpsc::channel(QUEUE);
            let api = self.clone();
            tokio::spawn(async move {
                while let Some(message) = messages.recv().await {
                    for event in api.events_of(message) {
                        if sender.send(event).await.is_err() {
                            return;
                        }
                    }
                }
            });
            Ok(receiver)
        })
    }

    fn events_between(
        &self,
        after: Revision,
        last: Revision,
    ) -> BoxFuture<'_, Result<Vec<DrillEvent>, ClusterApiError>> {
        Box::pin(async move {
            let mut messages = self.client.watch(Some(after)).await.map_err(refused)?;

            let changes = replay_until(&mut messages, last).await?;
            let events = changes
                .into_iter()
                .flat_map(|change| self.events_of(change));
            Ok(events.collect())
        })
    }

    fn switchover<'a>(&'a self, to: &'a SiteName) -> BoxFuture<'a, Result<(), ClusterApiError>> {
        Box::pin(self.move_to(MoveKind::Switchover, to))
    }

    fn failover<'a>(&'a self, to: &'a SiteName) -> BoxFuture<'a, Result<(), ClusterApiError>> {
        Box::pin(self.move_to(MoveKind::Failover, to))
    }

    fn pause(&self, duration: Duration) -> BoxFuture<'_, Result<(), ClusterApiError>> {
        Box::pin(async move {
            self.client
                .pause(Some(duration), "drill")
                .await
                .map(drop)
                .map_err(refused)
        })
    }

    fn resume(&self) -> BoxFuture<'_, Result<(), ClusterApiError>> {
        Box::pin(async move { self.client.resume().await.map(drop).map_err(refused) })
    }

    fn reset_breaker(&self) -> BoxFuture<'_, Result<(), ClusterApiError>> {
        Box::pin(async move { self.client.reset_breaker().await.map(drop).map_err(refused) })
    }

    fn spec(&self) -> BoxFuture<'_, Result<ClusterSpec, ClusterApiError>> {
        Box::pin(async move {
            let answer = self.client.state().await.map_err(refused)?;
            let json = answer.state.unwrap_or_default().spec_json;
            let spec = twinsite_model::spec::stored_from_json(json.as_bytes());
            spec.map_err(|error| permanent_error(error.to_string()))
        })
    }

    fn apply<'a>(&'a self, spec: &'a ClusterSpec) -> BoxFuture<'a, Result<(), ClusterApiError>> {
        Box::pin(async move {
            let json = String::from_utf8_lossy(&twinsite_model::spec::to_json(spec)).into_owned();
            self.client
                .apply_spec(json, None)
                .await
                .map(drop)
                .map_err(refused)
        })
    }

    fn lead<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<(), ClusterApiError>> {
        Box::pin(async move {
            let id = self
                .nodes
                .iter()
                .find(|(name, _)| name == node)
                .map(|(_, id)| *id);
            let unknown = || permanent_error(format!("there is no node {node}"));
            self.client
                .transfer_leadership(id.ok_or_else(unknown)?)
                .await
                .map_err(refused)
        })
    }
}

impl LiveCluster for DrillApi {
    fn live_status(&self) -> BoxFuture<'_, Result<LiveStatus, ClusterApiError>> {
        Box::pin(async move {
            let answer = self.answer().await?;
            let state = answer.state.as_ref();
            let drill = state.and_then(|state| state.drill.as_ref());
            let stopped = drill.filter(|drill| !drill.stopped_by.is_empty());
            Ok(LiveStatus {
                paused_by: state
                    .and_then(|state| state.pause.as_ref())
                    .map(|pause| pause.by.clone()),
                drill: drill.map(|drill| DrillId(drill.id)),
                stop: stopped.map(|drill| (drill.stopped_by.clone(), drill.stop_reason.clone())),
                cluster: self.status_of(answer)?,
            })
        })
    }

    fn plan<'a>(&'a self, to: &'a SiteName) -> BoxFuture<'a, Result<PlannedMove, ClusterApiError>> {
        Box::pin(async move {
            let wanted = v1::Move {
                floating_ip: self.named().unwrap_or_default(),
                to: Some(To::Site(to.to_string())),
                overrides: Vec::new(),
                plan_only: true,
                close: false,
            };
            let plan = self
                .client
                .move_ip(MoveKind::Switchover, wanted)
                .await
                .map_err(refused)?
                .plan;

            let plan =
                plan.ok_or_else(|| permanent_error("the response contains no plan".to_owned()))?;
            Ok(PlannedMove {
                target: NodeName::new(plan.target_name.as_str()).ok(),
                refusal: (!plan.refusal.is_empty()).then_some(plan.refusal),
                outage: Duration::from_millis(plan.predicted_outage_ms),
                rooms: plan.rooms,
                tunnels: plan.tunnels,
                keeps_connections: plan.keeps_connections,
                rules: plan
                    .rules
                    .into_iter()
                    .map(|rule| RuleEvaluation {
                        name: rule.rule,
                        holds: rule.satisfied,
                        detail: rule.detail,
                    })
                    .collect(),
            })
        })
    }

    fn cancel_move<'a>(&'a self, why: &'a str) -> BoxFuture<'a, Result<(), ClusterApiError>> {
        Box::pin(async move {
            self.client
                .abort(self.named().as_deref(), why)
                .await
                .map(drop)
                .map_err(refused)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_model::WallTime;

    fn change(revision: u64) -> WatchMessage {
        WatchMessage::Change {
            revision: Revision(revision),
            at: WallTime(0),
            events: Vec::new(),
        }
    }

    /// Returns the number of changes up to revision 3, from a watch that then falls silent.
    async fn replay(messages: Vec<WatchMessage>) -> Option<usize> {
        let (sender, mut receiver) = mpsc::channel(QUEUE);
        for message in messages {
            sender.send(message).await.unwrap();
        }
        let changes = replay_until(&mut receiver, Revision(3)).await;
        Some(changes.ok()?.len())
    }

    #[tokio::test(start_paused = true)]
    async fn a_replay_waits_for_a_lagging_node() {
        let lagging = WatchMessage::Bookmark(Revision(2));
        let messages = vec![change(2), lagging, WatchMessage::NoQuorum, change(3)];
        assert_eq!(replay(messages).await, Some(2));

        let complete = WatchMessage::Bookmark(Revision(3));
        assert_eq!(replay(vec![change(2), complete]).await, Some(1));
    }

    #[tokio::test(start_paused = true)]
    async fn an_incomplete_replay_is_an_error() {
        assert_eq!(replay(vec![change(2)]).await, None);

        let snapshot = WatchMessage::Snapshot(Box::default());
        assert_eq!(replay(vec![snapshot, change(3)]).await, None);
    }
}
