//! Runs a drill on this node: parses the scenario, checks the guards and registers the drill with
//! the leader. The drill then continues even if the caller disconnects, but not if the caller loses
//! its access.
//!
//! A drill acts through the cluster's public API, as a client with this node's certificate.

use super::coordinator::{DrillCoordinator, DrillLeaderClient};
use crate::peer::{DrillStartRequest, EndedDrill};
use crate::tasks::api::convert::{millis, refusal};
use crate::tasks::shared::NodeShared;
use futures_util::FutureExt;
use futures_util::future::select;
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use twinsite_api::convert::drill_with_report_to_pb;
use twinsite_api::v1::{self, run_drill_response::Message};
use twinsite_api::{
    ApiError, CallerAccess, Client, ClientOptions, DrillCall, DrillMessages, DrillSource,
    ErrorReason,
};
use twinsite_cluster_tasks::NodeRuntime;
use twinsite_consensus::TokioRuntime;
use twinsite_drill::client::DrillApi;
use twinsite_drill::cluster_api::ClusterApi;
use twinsite_drill::live::{
    self, DrillContext, Guard, HttpProbes, LiveDrillProgress, LiveDrillResult, Phase, Preview,
    PreviewError, admissible, summary,
};
use twinsite_drill::scenario::{Scenario, ScenarioError, builtin, builtins};
use twinsite_model::dial::DialMap;
use twinsite_model::node_as_author;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{ClusterName, ClusterSpec, DrillId, FloatingIpName, RequestId, State};
use twinsite_node_config::config::HostConfig;
use twinsite_node_config::identity::server_name;
use twinsite_node_config::live_credentials::LiveCredentials;

/// Capacity of the message queue to the caller. Further progress messages are dropped.
const QUEUE_CAPACITY: usize = 64;
/// Time allowed for the leader to accept a drill.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Time spent retrying to report a drill's end to the leader. An unreported drill is abandoned at
/// its deadline.
const END_TIMEOUT: Duration = Duration::from_mins(2);
/// Time allowed for this node to apply the leader's commit.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval at which a drill checks the access of its caller.
const ACCESS_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Settings with which a node calls its own cluster's public API.
#[derive(Clone)]
pub(crate) struct ClusterAccess {
    pub cluster: ClusterName,
    /// The node's certificates.
    pub credentials: LiveCredentials,
    pub dial: DialMap,
}

impl ClusterAccess {
    pub(crate) fn new(loaded: &HostConfig, shared: &NodeShared) -> Self {
        Self {
            cluster: loaded.spec.cluster.clone(),
            credentials: shared.credentials.clone(),
            dial: loaded.node.dial.clone(),
        }
    }

    /// Returns the settings of a client of these nodes, with this node's current certificate.
    pub(crate) fn options(&self, endpoints: Vec<SocketAddr>) -> ClientOptions {
        let options = ClientOptions::new(
            endpoints,
            self.credentials.now().client(),
            server_name(&self.cluster),
        );
        ClientOptions {
            dial: self.dial.clone(),
            membership: self.credentials.membership().clone(),
            ..options
        }
    }
}

/// Runs drills. The replicated state allows only one at a time.
pub(crate) struct DrillRunner {
    pub(crate) shared: Arc<NodeShared>,
    pub(crate) access: Arc<ClusterAccess>,
    /// The newest progress of the latest drill that ran here.
    pub(crate) progress: ProgressSender,
    /// The latest drill started here, so that a retried request does not run it twice.
    newest: Mutex<Option<DrillId>>,
}

type ProgressSender = watch::Sender<Option<(DrillId, v1::DrillProgress)>>;

/// A validated drill that is ready to start.
struct PreparedDrill {
    scenario: Scenario,
    spec: ClusterSpec,
    ip: FloatingIpSpec,
    api: DrillApi,
    client: Client,
    preview: Preview,
}

impl DrillRunner {
    /// Creates this node's runner.
    pub(crate) fn new(shared: Arc<NodeShared>, access: Arc<ClusterAccess>) -> Self {
        Self {
            shared,
            access,
            progress: ProgressSender::default(),
            newest: Mutex::default(),
        }
    }

    /// Registers the drill with the leader and starts it in the background. Returns the caller's
    /// stream: the preview, the acceptance, the progress and the end.
    ///
    /// A dry run sends only the preview, in which a failing guard is no error. `access` tells
    /// whether the caller's certificate is still accepted.
    pub(crate) async fn run(
        &self,
        caller: &str,
        access: CallerAccess,
        call: DrillCall,
    ) -> Result<DrillMessages, ApiError> {
        if call.mutation.expected_revision.is_some() || !call.mutation.preconditions.is_empty() {
            let problem = "mutation: expected revisions are not supported, because a drill \
                           starts at any revision at which its guards hold";
            return Err(ApiError::new(ErrorReason::InvalidArgument, problem));
        }

        let mut prepared = self.prepare(&call).await?;
        let to_leader = self.to_leader();
        // The incarnation lets the leader notice a restart of the runner, and the request id a
        // retry.
        let start = DrillStartRequest {
            name: prepared.scenario.name().to_owned(),
            person: caller.to_owned(),
            runner: self.shared.node.me,
            incarnation: self.shared.node.incarnation,
            timeout: prepared.preview.lasts_at_most.0,
            request: match &call.mutation.request {
                Some(request) => request.clone(),
                None => random_request()?,
            },
        };

        // The leader first only checks, so that a failing guard leaves no registered drill.
        let allowed = to_leader.may_begin(&start, BEGIN_TIMEOUT).await;
        let (messages, receiver) = mpsc::channel(QUEUE_CAPACITY);
        if call.mutation.dry_run {
            prepared.preview.guards.push(cluster_allows(&allowed));
            try_send(&messages, Message::Preview(self.preview_to_pb(&prepared)));
            return Ok(receiver);
        }

        allowed?;
        if let Some(why) = failed_guards(&prepared.preview) {
            return Err(ApiError::new(ErrorReason::RuleForbids, why));
        }

        // The preview lists the leader's consent as one more guard that holds.
        prepared.preview.guards.push(cluster_allows(&Ok(())));
        let begun = to_leader.begin(&start, BEGIN_TIMEOUT).await?;
        let drill = begun.ok_or_else(|| {
            ApiError::new(ErrorReason::Unavailable, "the leader returned no drill id")
        })?;

        // The leader gives a retried request the same id, and that drill must not run twice.
        let before = self.newest.lock().replace(drill);
        if before == Some(drill) {
            return Err(already_started(ErrorReason::DrillRunning, drill));
        }

        let until = TokioRuntime::wall_now().plus(start.timeout);
        try_send(&messages, Message::Preview(self.preview_to_pb(&prepared)));
        try_send(
            &messages,
            Message::Accepted(v1::DrillAccepted {
                drill: drill.0,
                until_ms: until.0,
            }),
        );

        let dial = self.access.dial.clone();
        let aborting = abort_without_access(access, prepared.client.clone()).boxed();
        let running = execute_drill(
            Arc::clone(&self.shared),
            to_leader,
            prepared,
            drill,
            dial,
            messages,
            self.progress.clone(),
        )
        .boxed();

        // A separate task, so that a failing drill cannot stop the node. An unreported drill ends
        // at its deadline. `aborting` never completes, so the task ends with the drill.
        drop(tokio::spawn(select(running, aborting).map(drop)));
        Ok(receiver)
    }

    /// Parses the scenario, checks that it may run on a live cluster, and computes its preview.
    ///
    /// Changes nothing in the cluster. The preview records failing guards, and the caller must
    /// enforce them.
    async fn prepare(&self, call: &DrillCall) -> Result<PreparedDrill, ApiError> {
        let invalid = |errors: Vec<ScenarioError>| {
            ApiError::new(
                ErrorReason::InvalidArgument,
                twinsite_diagnostics::first_lines(errors),
            )
        };

        let (file, text) = match &call.source {
            DrillSource::File { name, text } => (name.as_str(), text.as_str()),
            DrillSource::Builtin(name) => (
                name.as_str(),
                builtin(name).map_err(|_| unknown_scenario(name))?.text,
            ),
        };
        let mut scenario = Scenario::parse(file, text).map_err(invalid)?;
        // Some parts may run only in a lab, such as breaking Redis or rebuilding the cluster.
        let forbidden_parts = admissible(file, text, &scenario);
        if !forbidden_parts.is_empty() {
            return Err(invalid(forbidden_parts));
        }

        let no_spec = || ApiError::new(ErrorReason::NoSpec, "the cluster has no specification yet");
        let local_spec = self
            .shared
            .node
            .raft
            .state()
            .spec
            .clone()
            .ok_or_else(no_spec)?;
        let client = Client::new(
            self.access
                .options(local_spec.nodes.iter().map(|node| node.api).collect()),
        )?;

        // Fetch the committed specification, because this node's copy may be stale. `DrillApi`
        // needs some address for that, and the drill's own is chosen afterwards.
        let named = call.ip.clone();
        let any_ip = named.clone().or_else(|| {
            local_spec
                .floating_ips
                .with_spares()
                .first()
                .map(|ip| ip.name.clone())
        });
        let any_ip = any_ip.ok_or_else(|| unknown_ip("the specification has no floating IP"))?;
        let spec = DrillApi::of(client.clone(), &local_spec, any_ip)
            .spec()
            .await
            .map_err(from_engine_error)?;
        let ip = floating_ip(&spec, named.as_ref())?.clone();
        let api = DrillApi::of(client.clone(), &spec, ip.name.clone());
        live::fit_to_provider(&mut scenario, text, ip.provider);

        // This waits until a new leader has had the nodes' first reports. A guard of the preview
        // would otherwise take a node for lost.
        client.judged_members().await?;
        let preview =
            live::prepare(&scenario, &spec, &ip, &api)
                .await
                .map_err(|error| match error {
                    PreviewError::Api(error) => from_engine_error(error),
                    PreviewError::Cluster(_) => {
                        ApiError::new(ErrorReason::DrillBlocked, error.to_string())
                    }
                    PreviewError::TooLong(_) | PreviewError::Step { .. } => {
                        ApiError::new(ErrorReason::InvalidArgument, format!("{file}: {error}"))
                    }
                })?;

        Ok(PreparedDrill {
            scenario,
            spec,
            ip,
            api,
            client,
            preview,
        })
    }

    fn to_leader(&self) -> DrillLeaderClient {
        let shared = &self.shared;
        DrillLeaderClient {
            coordinator: DrillCoordinator::new(
                shared.node.me,
                shared.node.controller_task.clone(),
                shared.node.raft.clone(),
            ),
            peers: shared.node.peers.clone(),
        }
    }

    /// Converts the preview, which shows the caller the drill's steps, guards and expected outage.
    ///
    /// The outage is the sum over all moves.
    fn preview_to_pb(&self, prepared: &PreparedDrill) -> v1::DrillPreview {
        let preview = &prepared.preview;
        let steps = preview.steps.iter().map(|step| v1::DrillStep {
            what: step.what.clone(),
            moves: step.moves_to.is_some(),
        });
        let guards = preview.guards.iter().map(|guard| v1::DrillGuard {
            name: guard.name.clone(),
            holds: guard.holds,
            detail: guard.detail.clone(),
        });

        v1::DrillPreview {
            name: preview.name.clone(),
            floating_ip: prepared.ip.name.to_string(),
            runner: self.shared.name.to_string(),
            owner: preview.owner.to_string(),
            owner_site: preview.owner_site.to_string(),
            steps: steps.collect(),
            guards: guards.collect(),
            lasts_at_most_ms: millis(preview.lasts_at_most.0),
            predicted_outage_ms: millis(preview.predicted_outage),
            rooms: preview.rooms,
            tunnels: preview.tunnels,
            keeps_connections: preview.keeps_connections,
            not_measured: preview
                .not_measured
                .iter()
                .map(|name| (*name).to_owned())
                .collect(),
        }
    }
}

/// Rejects a request whose id has already started a drill, on whichever node.
pub(crate) fn reject_repetition(state: &State, id: &RequestId) -> Result<(), ApiError> {
    let earlier = state
        .earlier_call(id)
        .map_err(|reused| refusal(state, &reused.into()))?;

    // A drill's id is the revision at which it began.
    let Some(drill) = earlier.map(|revision| DrillId(revision.0)) else {
        return Ok(());
    };

    let is_running = state
        .drill
        .as_ref()
        .is_some_and(|running| running.id == drill);
    Err(already_started(
        if is_running {
            ErrorReason::DrillRunning
        } else {
            ErrorReason::DrillFinished
        },
        drill,
    ))
}

fn already_started(reason: ErrorReason, drill: DrillId) -> ApiError {
    let problem =
        format!("this request has already started drill {drill}: follow it with FollowDrill");
    ApiError::new(reason, problem).with("drill", drill)
}

/// Lists the built-in scenarios that may run on a live cluster.
pub(crate) fn live_scenarios() -> Vec<v1::Scenario> {
    let live = builtins().iter().filter_map(|builtin| {
        let scenario = builtin
            .scenario()
            .ok()
            .filter(|it| admissible(builtin.name, builtin.text, it).is_empty())?;
        let name = builtin.name.to_owned();
        let scenario_toml = builtin.text.to_owned();
        Some(v1::Scenario {
            name,
            description: scenario.description,
            scenario_toml,
        })
    });
    live.collect()
}

fn unknown_scenario(name: &str) -> ApiError {
    let known: Vec<_> = live_scenarios()
        .into_iter()
        .map(|scenario| scenario.name)
        .collect();
    let problem = format!(
        "there is no scenario {name:?}; choose one of {}",
        known.join(", ")
    );
    ApiError::new(ErrorReason::UnknownScenario, problem)
}

/// Aborts the running drill once its caller has lost its access. It never completes, because the
/// drill must still end.
async fn abort_without_access(access: CallerAccess, client: Client) {
    let reason = "the certificate that started the drill is no longer accepted";
    while access.verify().is_ok() || client.abort_drill(reason).await.is_err() {
        tokio::time::sleep(ACCESS_CHECK_INTERVAL).await;
    }
    std::future::pending::<()>().await;
}

/// Runs a drill that the leader has registered, and reports the outcome to the leader.
///
/// `messages` goes to the caller that started the drill, and `followers` gives the progress to all
/// others. The last message is an error if the outcome could not be recorded.
async fn execute_drill(
    shared: Arc<NodeShared>,
    to_leader: DrillLeaderClient,
    prepared: PreparedDrill,
    drill: DrillId,
    dial: DialMap,
    messages: mpsc::Sender<Result<v1::RunDrillResponse, ApiError>>,
    followers: ProgressSender,
) {
    let PreparedDrill {
        scenario,
        spec,
        ip,
        api,
        ..
    } = prepared;

    // These probes measure the outage that clients see during the drill. They use the address's
    // first port without TLS. A valid address with any ports has such a port, so 80 is only a
    // fallback.
    let port = ip.probe_port().unwrap_or(80);
    let probes = HttpProbes::start({
        let shared = Arc::clone(&shared);
        let ip = ip.clone();
        move || Some(dial.resolve(SocketAddr::new(shared.node.client_address(&ip)?, port)))
    });
    let drill_context = DrillContext {
        drill,
        // A drill may pause automatic moves, and tells its own pause from an operator's by the
        // author.
        me: node_as_author(&shared.name),
        spec,
        ip,
    };

    let listener = messages.clone();
    let mut listen = move |progress: LiveDrillProgress| {
        let progress = progress_to_pb(progress);
        followers.send_replace(Some((drill, progress.clone())));
        try_send(&listener, Message::Progress(progress));
    };
    let finished = live::run(&scenario, &drill_context, &api, &probes, &mut listen).await;
    drop(probes);

    let LiveDrillResult { outcome, report } = finished;
    tracing::info!(
        %drill,
        outcome = outcome.as_str(),
        broken = %report.broken.join("; "),
        "drill has ended"
    );

    // `end` retries, and the request id lets the leader recognise those retries.
    let ended = match random_request() {
        Ok(request) => EndedDrill {
            drill,
            runner: shared.node.me,
            outcome,
            summary: summary(&report),
            request,
        },
        Err(error) => return drop(messages.send(Err(error)).await),
    };
    if let Err(error) = to_leader.end(&ended, END_TIMEOUT).await {
        tracing::warn!(%drill, %error, "drill outcome could not be recorded");
        return drop(messages.send_timeout(Err(error), END_TIMEOUT).await);
    }

    let record = wait_for_record(&shared, &ended).await;
    let message = v1::RunDrillResponse {
        message: Some(Message::Finished(v1::DrillFinished { drill: record })),
    };
    drop(messages.send_timeout(Ok(message), END_TIMEOUT).await);
}

/// Waits briefly for the drill's record to appear in this node's state.
async fn wait_for_record(shared: &NodeShared, ended: &EndedDrill) -> Option<v1::Drill> {
    let (_, mut changes) = shared.node.raft.subscribe();
    let known = || {
        let state = shared.node.raft.state();
        let record = state
            .drills
            .iter()
            .find(|record| record.id == ended.drill)?;
        Some(drill_with_report_to_pb(&state, record))
    };

    let wait = async {
        loop {
            if let Some(record) = known() {
                return Some(record);
            }
            changes.next().await.ok()?;
        }
    };
    tokio::time::timeout(APPLY_TIMEOUT, wait)
        .await
        .ok()
        .flatten()
}

/// Sends a message to the caller, or drops it if the caller is gone or too slow.
fn try_send(messages: &mpsc::Sender<Result<v1::RunDrillResponse, ApiError>>, message: Message) {
    drop(messages.try_send(Ok(v1::RunDrillResponse {
        message: Some(message),
    })));
}

fn progress_to_pb(progress: LiveDrillProgress) -> v1::DrillProgress {
    let phase = match progress.phase {
        Phase::Before => v1::DrillPhase::Before,
        Phase::Steps => v1::DrillPhase::Steps,
        Phase::Settling => v1::DrillPhase::Settling,
        Phase::WayBack => v1::DrillPhase::WayBack,
    };
    v1::DrillProgress {
        phase: phase.into(),
        what: progress.what,
        gap_ms: millis(progress.seen.gap),
        probes_ok: progress.seen.ok,
        probes_failed: progress.seen.failed,
        aborting: progress.aborting.unwrap_or_default(),
    }
}

fn cluster_allows(allowed: &Result<(), ApiError>) -> Guard {
    let (holds, detail) = match allowed {
        Ok(()) => (
            true,
            "no window, pause, move, alarm or other drill blocks it".to_owned(),
        ),
        Err(error) => (false, error.message.clone()),
    };
    Guard {
        name: "cluster-allows".to_owned(),
        holds,
        detail,
    }
}

/// Returns why the guards block the drill, if they do.
fn failed_guards(preview: &Preview) -> Option<String> {
    let failing: Vec<_> = preview
        .failing()
        .map(|guard| format!("{}: {}", guard.name, guard.detail))
        .collect();
    (!failing.is_empty()).then(|| format!("the drill was not started: {}", failing.join("; ")))
}

fn floating_ip<'a>(
    spec: &'a ClusterSpec,
    named: Option<&FloatingIpName>,
) -> Result<&'a FloatingIpSpec, ApiError> {
    let first_entrances: Vec<_> = spec.first_entrances().collect();
    match (named, first_entrances.as_slice()) {
        (Some(name), _) => spec
            .floating_ip(name)
            .ok_or_else(|| unknown_ip(&format!("there is no floating IP `{name}`"))),
        (None, [only]) => Ok(only),
        (None, []) => Err(unknown_ip("the specification has no floating IP")),
        (None, several) => {
            let names: Vec<_> = several.iter().map(|ip| ip.name.as_str()).collect();
            let problem = format!("floating_ip: name one of {}", names.join(", "));
            Err(ApiError::new(ErrorReason::InvalidArgument, problem))
        }
    }
}

fn unknown_ip(problem: &str) -> ApiError {
    ApiError::new(ErrorReason::UnknownFloatingIp, problem)
}

fn from_engine_error(error: twinsite_drill::cluster_api::ClusterApiError) -> ApiError {
    let reason = match (error.forbidden, error.retryable) {
        (true, _) => ErrorReason::RuleForbids,
        (false, true) => ErrorReason::NoQuorum,
        (false, false) => ErrorReason::Refused,
    };
    ApiError::new(reason, error.message)
}

fn random_request() -> Result<RequestId, ApiError> {
    let drawn = getrandom::u64()
        .ok()
        .and_then(|number| RequestId::new(format!("drill-{number:016x}")));
    drawn.ok_or_else(|| {
        ApiError::new(
            ErrorReason::Unavailable,
            "the system's random number generator failed",
        )
    })
}
