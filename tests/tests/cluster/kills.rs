//! Repeated kill -9 of some or all processes, with commands in flight. The cluster always recovers
//! the same state, and loses no acknowledged command.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;
use twinsite_api::{Client, v1};
use twinsite_drill::process_name::ProcessName;
use twinsite_drill::scenario::topology::StoreChoice;
use twinsite_model::UpstreamName;
use twinsite_tests::{TestCluster, count, owner, require, wait_until};

/// Timeout for the cluster to recover.
const BACK: Duration = Duration::from_secs(30);
/// The longest time from the first acknowledgements of a round to the kill.
const KILL_DELAY_MAX_MS: u64 = 80;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kills_lose_no_acknowledged_command() {
    kill_again_and_again(StoreChoice::Embedded, 0x7415_17e5).await;
}

async fn kill_again_and_again(store: StoreChoice, seed: u64) {
    let mut lab = TestCluster::start(store).await;
    let mut random = fastrand::Rng::with_seed(seed);
    let client = lab.client(&lab.cluster.layout().nodes);

    // The other upstreams keep serving.
    let drained = lab.cluster.layout().instances.iter().step_by(2);
    let counters: Vec<_> = drained
        .map(|instance| Arc::new(Counter::new(instance.name.clone())))
        .collect();

    for round in 0..count("TWINSITE_KILLS", 6) {
        let before = state(&client).await;
        // Every fifth round kills all processes with no commands in flight, so the whole state must
        // come back unchanged.
        let quiet = round % 5 == 4;
        let mut writers = JoinSet::new();
        if !quiet {
            for counter in &counters {
                let earlier = counter.acknowledged();
                writers.spawn(Arc::clone(counter).increase(client.clone()));
                wait_until("an acknowledgement", BACK, || {
                    counter.acknowledged() > earlier
                });
            }
            tokio::time::sleep(Duration::from_millis(random.u64(..KILL_DELAY_MAX_MS))).await;
        }
        let victims = victims(&lab, quiet, &mut random);
        let what = format!("round {round}, killed {victims:?}");
        lab.cluster.kill_all(&victims).await.unwrap();
        // A retry after the restart would hide a lost command.
        writers.shutdown().await;
        lab.start_missing();
        lab.wait(&what, BACK, |status| {
            owner(status).is_some()
                && status["nodes"]
                    .as_array()
                    .is_some_and(|nodes| nodes.iter().all(|node| node["heard"] == true))
        });

        let after = state(&client).await;
        if quiet {
            assert_eq!(lasting(&before), lasting(&after), "{what}");
        }
        assert_eq!(
            without_drains(lasting(&before)),
            without_drains(lasting(&after)),
            "{what}"
        );
        assert_grown(&before, &after, &what);
        for counter in &counters {
            let stored = counter.stored(&after);
            let acknowledged = counter.acknowledged();
            // One further command may have been committed without its acknowledgement.
            assert!(
                (acknowledged..=acknowledged + 1).contains(&stored),
                "{what}: {} has {stored}, but {acknowledged} was acknowledged",
                counter.upstream
            );
        }
    }
    lab.stop().await;
}

/// A number that only grows. The cluster stores it as the minutes until the deadline of an
/// upstream's drain.
struct Counter {
    upstream: UpstreamName,
    acknowledged: AtomicU64,
}

impl Counter {
    fn new(upstream: UpstreamName) -> Self {
        Self {
            upstream,
            acknowledged: AtomicU64::new(0),
        }
    }

    fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::SeqCst)
    }

    /// Writes the next number again and again.
    async fn increase(self: Arc<Self>, client: Client) {
        loop {
            let next = self.acknowledged() + 1;
            if client
                .set_drain(&self.upstream, true, Some(Duration::from_mins(next)))
                .await
                .is_ok()
            {
                self.acknowledged.store(next, Ordering::SeqCst);
            }
        }
    }

    fn stored(&self, state: &v1::State) -> u64 {
        let upstream = state
            .upstreams
            .iter()
            .find(|found| found.name == self.upstream.as_str())
            .unwrap();
        upstream.drain.as_ref().map_or(0, |drain| {
            (drain.deadline_ms - drain.since_ms + 30_000) / 60_000
        })
    }
}

/// Returns the state as soon as a quorum is available.
async fn state(client: &Client) -> v1::State {
    let deadline = tokio::time::Instant::now() + BACK;
    loop {
        match client.state().await {
            Ok(answer) => return answer.state.unwrap(),
            Err(error) => assert!(tokio::time::Instant::now() < deadline, "{error}"),
        }
    }
}

fn victims(lab: &TestCluster, all: bool, random: &mut fastrand::Rng) -> Vec<ProcessName> {
    let mut victims = lab.cluster.processes();
    if !all && random.u8(..4) > 0 {
        random.shuffle(&mut victims);
        victims.truncate(random.usize(1..=3));
    }
    victims
}

/// Returns the part of the state that only operator commands change, without observations, owners
/// and effects of a kill.
fn lasting(state: &v1::State) -> v1::State {
    let mut lasting = state.clone();
    lasting.revision = 0;
    lasting.wall_ms = 0;
    for node in &mut lasting.nodes {
        node.incarnation = String::new();
        node.since_ms = 0;
        node.version.clear();
    }

    for upstream in &mut lasting.upstreams {
        upstream.verdict = 0;
        upstream.since_ms = 0;
        upstream.announced_since_ms = 0;
        upstream.evidence.clear();
        upstream.evidence_age_ms = None;
        upstream.invalid_announcement = None;
        upstream.announced_ip.clear();
        upstream.expected_ip.clear();
        upstream.announced_token = None;
        upstream.revision = 0;
    }

    for ip in &mut lasting.floating_ips {
        ip.owner = None;
        ip.operation = None;
        ip.availability = None;
        ip.revision = 0;
    }
    lasting.automatic_failovers_ms.clear();
    lasting.history.clear();
    lasting.outages.clear();
    lasting.session_token = None;
    lasting
}

fn without_drains(mut state: v1::State) -> v1::State {
    for upstream in &mut state.upstreams {
        upstream.drain = None;
    }
    state
}

/// Asserts that revision and tokens never decrease, and that the history keeps its entries.
fn assert_grown(before: &v1::State, after: &v1::State, what: &str) {
    assert!(
        after.revision >= before.revision,
        "{what}: revision {} after {}",
        after.revision,
        before.revision
    );

    let token = |token: Option<v1::Token>| token.map(|token| (token.generation, token.epoch));
    assert!(
        token(after.session_token) >= token(before.session_token),
        "{what}"
    );

    for (before, after) in before.floating_ips.iter().zip(&after.floating_ips) {
        let held =
            |ip: &v1::FloatingIpState| token(ip.owner.as_ref().and_then(|owner| owner.token));
        assert!(after.revision >= before.revision, "{what}");
        assert!(
            held(after) >= held(before),
            "{what}: {:?} after {:?}",
            held(after),
            held(before)
        );
    }

    let oldest = after.history.first().map_or(0, |operation| operation.id);
    // The outage of a move is recorded when it ends, which can be after the move.
    let without_outage = |it: &v1::Operation| v1::Operation {
        outage_ms: None,
        outage_at_least: false,
        ..it.clone()
    };

    let history: Vec<_> = after.history.iter().map(without_outage).collect();
    for operation in before
        .history
        .iter()
        .filter(|operation| operation.id >= oldest)
        .map(without_outage)
    {
        assert!(
            history.contains(&operation),
            "{what}: {operation:?} is not in {history:?}"
        );
    }

    let oldest = after.outages.first().map_or(0, |outage| outage.began_ms);
    for outage in before
        .outages
        .iter()
        .filter(|outage| outage.began_ms >= oldest)
    {
        let is_kept = after
            .outages
            .iter()
            .any(|it| it.began_ms == outage.began_ms);
        assert!(is_kept, "{what}: {outage:?} is not in {:?}", after.outages);
    }
}

mod sample {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn kills_lose_no_acknowledged_command_with_redis() {
        if require("redis-server").is_none() {
            return;
        }
        kill_again_and_again(StoreChoice::OwnRedis, 0x7265_6469).await;
    }
}
