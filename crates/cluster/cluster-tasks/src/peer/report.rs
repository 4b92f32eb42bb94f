//! Sends this node's observations to the leader: periodically, and immediately after a change that
//! a failover waits for.

mod votes;

use super::peers::PeerRpc;
use super::quorum::QuorumWatch;
use crate::address::provider_calls::ProviderStatusMap;
use crate::address::routes::Routes;
use crate::leader::controller_task::ControllerHandle;
use crate::runtime::NodeRuntime;
use crate::supervise::record_task_progress;
use crate::timing::timing;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use twinsite_consensus::{Consensus, RaftStatus, RaftStopReason};
use twinsite_controller::report::report_interval;
use twinsite_controller::{FaultKind, NodeReport, ProviderDigest, UpstreamView};
use twinsite_model::{BootTime, DisabledRule, NodeId, State, Timing, UpstreamName};
use votes::{Recipient, VoteTracker};

/// Every n-th report repeats unchanged votes, and lists the rooms in use.
const REPEAT_EVERY: u64 = 10;
/// Pause after a report with votes, for each vote that this node has. Changes in that time share a
/// report and a log entry.
const PAUSE_PER_VOTE: Duration = Duration::from_micros(50);
/// Pause after a report, for each further floating IP in it. A takeover changes them all, and would
/// cause a report for each.
const PAUSE_PER_ADDRESS: Duration = Duration::from_micros(500);
/// Time without a change before an early report, for each ten floating IPs. The last steps of the
/// first moves then do not compete with the takeover of the other addresses.
const QUIET_TIME_PER_TEN_ADDRESSES: Duration = Duration::from_millis(10);

/// Source of a node's observations.
pub trait ProbeSource: Send + 'static {
    /// Builds a report from the current observations, without health votes. `seq` is its number,
    /// and `with_rooms` asks for the list of rooms in use.
    fn report(&self, state: &State, seq: u64, with_rooms: bool) -> NodeReport;

    /// Returns the upstreams whose votes changed, or were withdrawn, since the last call.
    fn take_changed_votes(&mut self, state: &State) -> Vec<UpstreamName>;

    /// Returns the vote on an upstream, as of the last [`Self::take_changed_votes`].
    fn vote(&self, upstream: &UpstreamName) -> Option<UpstreamView>;

    /// Completes when a change needs an immediate report.
    fn changed(&mut self) -> impl Future<Output = ObservationChange> + Send;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObservationChange {
    /// The health vote for an upstream.
    Opinions,
    /// Anything else.
    Rest,
}

/// The changed votes in a report that awaits its acknowledgement.
struct PendingVotes {
    /// Number of the newest change that was acknowledged, shared with the reporter.
    acknowledged: Arc<AtomicU64>,
    /// Number of the newest change in the report.
    through: u64,
}

impl PendingVotes {
    fn acknowledge(self) {
        self.acknowledged.fetch_max(self.through, Ordering::Relaxed);
    }
}

/// The time of the next report, which changes in the observations bring forward.
struct ReportTimer {
    next_report_at: BootTime,
    /// No change brings the report before this time.
    earliest: BootTime,
    /// No series of changes delays the report beyond this time.
    latest: BootTime,
    /// Time without a change that an early report waits for.
    quiet_time: Duration,
}

impl ReportTimer {
    /// Starts the interval after a report. More floating IPs in it make early reports rarer.
    fn after(report: &NodeReport, now: BootTime, interval: Duration) -> Self {
        let further_addresses =
            u32::try_from(report.floating_ips.len().saturating_sub(1)).unwrap_or(u32::MAX);
        let pause = PAUSE_PER_ADDRESS.saturating_mul(further_addresses);
        Self {
            next_report_at: now + interval,
            earliest: now + pause.min(interval),
            latest: now + interval,
            quiet_time: QUIET_TIME_PER_TEN_ADDRESSES.saturating_mul(further_addresses / 10),
        }
    }

    /// Ensures a report no later than `deadline`.
    fn report_by(&mut self, deadline: BootTime) {
        self.latest = self.latest.min(deadline);
        self.next_report_at = self.next_report_at.min(self.latest);
    }

    /// Schedules the report of a change. Changed votes go as soon as their pause ends, at
    /// `next_votes_at`. Any other change restarts the quiet time.
    fn record_change<M: NodeRuntime>(
        &mut self,
        change: ObservationChange,
        next_votes_at: BootTime,
    ) {
        match change {
            ObservationChange::Opinions => self.report_by(next_votes_at.max(self.earliest)),
            ObservationChange::Rest => {
                let quiet_at = M::boot_now() + self.quiet_time;
                self.next_report_at = self.latest.min(self.earliest.max(quiet_at));
            }
        }
    }
}

/// Task that sends this node's reports.
pub(crate) struct Reporter<M: NodeRuntime, P: PeerRpc, O: ProbeSource> {
    pub me: NodeId,
    pub raft: Consensus<M>,
    /// The local controller, used while this node is the leader.
    pub controller_task: ControllerHandle,
    /// Peer client, used while another node is the leader.
    pub peers: P,
    /// Time of the last known quorum.
    pub quorum: QuorumWatch,
    /// The routing of all addresses according to the leader. It also serves nodes that cannot query
    /// a provider.
    pub routes: Routes,
    /// The status of the providers that this node can query itself. It adopts newer routings, and
    /// the other nodes' request counts.
    pub provider_statuses: ProviderStatusMap,
    pub observations: O,
}

impl<M: NodeRuntime, P: PeerRpc, O: ProbeSource> Reporter<M, P, O> {
    /// Sends a report to the leader in each interval, and sooner after a change, until cancelled.
    /// Changed votes are sent until the leader acknowledges them.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let mut status = self.raft.status();
        let mut seq = 0;
        let mut tracker = VoteTracker::default();
        let acknowledged = Arc::new(AtomicU64::new(0));
        let mut next_votes_at = BootTime::default();

        let resends = DisabledRule::OpinionsToldOnce.hook(true, false);

        loop {
            let timing = timing(&self.raft);
            let state = self.raft.state();
            seq += 1;
            let (leader, term) = {
                let status = status.borrow_and_update();
                (status.leader, status.term)
            };

            self.track_changed_votes(&state, &mut tracker);
            // The responses to earlier reports arrive in other tasks, which raise this number. The
            // tracker stops sending the changes up to it.
            tracker.acknowledged(acknowledged.load(Ordering::Relaxed));

            // A new leader, term or generation starts without votes, so the tracker sends all
            // again.
            if resends && let Some(leader) = leader {
                tracker.set_recipient(Recipient {
                    leader,
                    term,
                    generation: state.generation,
                });
            }

            let is_repeat_round = seq % REPEAT_EVERY == 0;
            let mut report = self.build_report(&state, seq, is_repeat_round, &timing);

            let now = M::boot_now();
            let interval = report_interval(&timing);
            let mut timer = ReportTimer::after(&report, now, interval);

            // Votes have a slower pace than reports, so that close changes share a log entry.
            let repeats_votes = is_repeat_round && resends;
            let has_votes_to_send = tracker.has_pending() || repeats_votes;
            // Changes are numbered from 1, so an acknowledgement of zero covers none.
            let mut newest_sent_change = 0;
            let are_votes_paused = now < next_votes_at;
            if are_votes_paused && tracker.has_pending() {
                timer.report_by(next_votes_at);
            } else if !are_votes_paused && leader.is_some() && has_votes_to_send {
                newest_sent_change = self.add_votes(&mut report, &mut tracker, repeats_votes);
                next_votes_at = now + pause_after_votes(tracker.count(), interval);
            }

            if DisabledRule::OpinionsToldOnce.is_seeded() {
                tracker.acknowledged(newest_sent_change);
            }

            self.spread_fault(leader, &state, &report, &timing);
            self.send(
                leader,
                report,
                PendingVotes {
                    acknowledged: Arc::clone(&acknowledged),
                    through: newest_sent_change,
                },
                &timing,
            );

            // Session placement must learn when the last known quorum has become too old. No event
            // marks that moment, so this loop also serves as its timer.
            self.quorum.refresh(&self.raft, &timing);
            record_task_progress();

            // A change brings the next report forward, and a new leader gets one at once.
            while M::boot_now() < timer.next_report_at {
                tokio::select! {
                    biased;
                    () = stop.cancelled() => return,
                    change = self.observations.changed() => {
                        timer.record_change::<M>(change, next_votes_at);
                    }
                    () = leader_changes(&mut status, leader) => break,
                    () = M::sleep(timer.next_report_at.since(M::boot_now())) => break,
                }
            }
        }
    }

    /// Gives each changed or withdrawn vote to the tracker, which numbers the changes from 1 and
    /// keeps them pending until they are acknowledged.
    fn track_changed_votes(&mut self, state: &State, tracker: &mut VoteTracker) {
        for upstream in self.observations.take_changed_votes(state) {
            let has_vote = self.observations.vote(&upstream).is_some();
            tracker.changed(upstream, has_vote);
        }
    }

    /// Builds a report without votes.
    fn build_report(
        &self,
        state: &State,
        seq: u64,
        with_rooms: bool,
        timing: &Timing,
    ) -> NodeReport {
        let mut report = self.observations.report(state, seq, with_rooms);
        // All nodes share a provider's rate limit, so they exchange their recent requests.
        *report.provider_requests = self.provider_statuses.requests::<M>();
        // A leader cannot observe a time without a quorum, so each node reports its own.
        report.quorum_gap = self
            .quorum
            .gap::<M>(timing, serves_without_quorum(state, &report));
        report.application_site = self.quorum.long_leases.application_site();

        // The node is about to exit, and its last reports tell the others why.
        if let Some(RaftStopReason::Disk(error)) = &self.raft.status().borrow().stopped {
            report.draining = true;
            report.faults.insert(FaultKind::Disk, error.to_string());
        }
        report
    }

    /// Adds votes to a report, and returns the number of the newest change among them.
    fn add_votes(&self, report: &mut NodeReport, tracker: &mut VoteTracker, repeats: bool) -> u64 {
        let selection = tracker.select_changes(repeats);
        for upstream in selection.upstreams {
            match self.observations.vote(&upstream) {
                Some(vote) => report.vote_changes.votes.push(vote),
                None => report.vote_changes.withdrawn.push(upstream),
            }
        }

        selection.through
    }

    /// Sends the report to the other voters if this node has a disk or descriptor fault, and has
    /// seen no quorum for half a lease. Such a node may be unable to store an election's vote, or
    /// to accept a new leader's connection. It then never learns who leads, but the leader must
    /// still show the fault to the operator. The known `leader` gets the ordinary report instead.
    fn spread_fault(
        &self,
        leader: Option<NodeId>,
        state: &State,
        report: &NodeReport,
        timing: &Timing,
    ) {
        let has_recent_quorum = || {
            self.quorum
                .age::<M>()
                .is_some_and(|age| age < timing.lease / 2)
        };
        let follows_leader = report.fatal_fault().is_none() && has_recent_quorum();
        if !report.may_miss_elections() || follows_leader {
            return;
        }

        // The node would not learn of an address assigned to it, so it must not count as ready.
        let not_ready = Some("it does not follow the leader".to_owned());
        let report = NodeReport {
            not_ready,
            ..report.clone()
        };
        let voters = state
            .spec
            .iter()
            .flat_map(|spec| &spec.nodes)
            .filter(|node| node.kind.votes());

        for voter in voters
            .map(|node| node.id)
            .filter(|node| *node != self.me && Some(*node) != leader)
        {
            let peers = self.peers.clone();
            let report = report.clone();
            let timeout = timing.lease;
            drop(M::spawn(async move {
                drop(peers.report(voter, report, timeout).await);
            }));
        }
    }

    /// Sends a report to the leader, without waiting. The response acknowledges the votes, and
    /// brings the leader's view of the quorum, the providers' routing and the cluster's health. A
    /// lost report is not retried, because the next one replaces it.
    fn send(
        &self,
        leader: Option<NodeId>,
        report: NodeReport,
        votes: PendingVotes,
        timing: &Timing,
    ) {
        let Some(leader) = leader else { return };
        let routes = self.routes.clone();
        let statuses = self.provider_statuses.clone();
        // Ages in the response count from before the request, in case this node is suspended.
        let sent_at = M::boot_now();
        let adopt_routing = move |digest: ProviderDigest| {
            statuses.adopt(sent_at, &digest);
            routes.update(sent_at, digest);
        };

        // For the local controller, a place in its queue counts as the acknowledgement. Only the
        // routing is fetched: the controller task stores the health digest itself, and `run` reads
        // the quorum's age from Raft.
        if leader == self.me {
            if self.controller_task.report(report).is_ok() {
                votes.acknowledge();
            }

            let controller_task = self.controller_task.clone();
            let raft = self.raft.clone();
            drop(M::spawn(async move {
                if let Ok(digest) = controller_task.provider_digest(&raft).await {
                    adopt_routing(digest);
                }
            }));
            return;
        }

        let peers = self.peers.clone();
        let quorum = self.quorum.clone();
        let timeout = timing.lease;
        let controller_task = self.controller_task.clone();
        drop(M::spawn(async move {
            let Ok(response) = peers.report(leader, report, timeout).await else {
                return;
            };
            if let Some(age) = response.quorum_age {
                quorum.record_quorum::<M>(age);
            }
            // The recipient may have lost the leadership. It then neither counts votes nor has
            // valid digests.
            if response.leads {
                votes.acknowledge();
                adopt_routing(response.providers);
                controller_task.store_health_digest(response.health);
            }
        }));
    }
}

/// Returns the time for which no further votes follow a report with some. `vote_count` is the number
/// of all votes that this node has.
fn pause_after_votes(vote_count: usize, interval: Duration) -> Duration {
    let pause = PAUSE_PER_VOTE.saturating_mul(u32::try_from(vote_count).unwrap_or(u32::MAX));
    pause.min(interval / 4)
}

fn serves_without_quorum(state: &State, report: &NodeReport) -> bool {
    let mut ips = state
        .spec
        .iter()
        .flat_map(|spec| spec.service_ips())
        .filter(|ip| ip.serves_without_quorum());
    ips.any(|ip| {
        state
            .owner(&ip.name)
            .is_some_and(|it| (it.node, it.incarnation) == (report.node, report.incarnation))
    })
}

async fn leader_changes(status: &mut watch::Receiver<RaftStatus>, from: Option<NodeId>) {
    if status
        .wait_for(|status| status.leader != from)
        .await
        .is_err()
    {
        std::future::pending::<()>().await;
    }
}
