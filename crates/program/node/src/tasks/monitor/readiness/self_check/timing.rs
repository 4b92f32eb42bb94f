//! Measures the stalls of this process, keeps the week's measurements on the disk, and warns after
//! a close call.

use crate::tasks::shared::{Context, NodeShared};
use crate::week_file;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use twinsite_cluster_tasks::{CloseCall, NodeRuntime, Week, urgent_runtime};
use twinsite_consensus::TokioRuntime;
use twinsite_controller::FaultKind;
use twinsite_model::spec::{ProviderKind, TimingOverrides};
use twinsite_model::{ClusterSpec, Timing};

/// Interval of the wake-ups that reveal a stall. A stall can be longer than measured by this much.
const TICK: Duration = Duration::from_millis(100);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between two writes of the file while the worst values stay the same.
const STORE_INTERVAL: Duration = Duration::from_mins(10);

/// Never returns.
pub(super) async fn run(shared: &NodeShared, data: &Path) {
    let node = &shared.node;
    let data: Arc<Path> = data.into();
    let stored = in_data(&data, week_file::read).await.flatten();
    let mut stored = stored.unwrap_or_default();
    let mut stored_at = Instant::now();
    node.margins.week().clone_from(&stored);

    // Only a stall of the threads that renew the leases counts.
    let stalls = urgent_runtime().spawn(measure_stalls(Arc::clone(node)));
    let _stalls = AbortOnDropHandle::new(stalls);

    loop {
        TokioRuntime::next_round(CHECK_INTERVAL).await;
        let Some(spec) = node.raft.state().spec.clone() else {
            continue;
        };

        if in_data(&data, week_file::take_kill_note).await == Some(true) {
            // The stall might have lasted any time, but the guardian has waited this long.
            let stall = spec.timing().detection_unit();
            let mut week = node.margins.week();
            week.record_stall(stall);
            week.note_owner_delay(stall, spec.profile);
        }

        let week = node.margins.week().clone();
        node.faults.set(FaultKind::Timing, warning(&spec, &week));

        if !week.has_worst_of(&stored) || stored_at.elapsed() >= STORE_INTERVAL {
            (stored, stored_at) = (week.clone(), Instant::now());
            in_data(&data, move |data| week_file::write(data, &week)).await;
        }
    }
}

/// Runs a blocking call on the data directory. `None` if the process is shutting down.
async fn in_data<T: Send + 'static>(
    data: &Arc<Path>,
    call: impl FnOnce(&Path) -> T + Send + 'static,
) -> Option<T> {
    let data = Arc::clone(data);
    spawn_blocking(move || call(&data)).await.ok()
}

async fn measure_stalls(node: Arc<Context>) {
    let mut woke_at = Instant::now();
    loop {
        // After a stall, the state may already show the successor.
        let state = node.raft.state();
        let mut owners = state.service_ips().filter_map(|(ip, _)| state.owner(ip));
        let is_owner = owners.any(|owner| owner.node == node.me);

        TokioRuntime::next_round(TICK).await;
        let before = std::mem::replace(&mut woke_at, Instant::now());
        let passed = woke_at - before;
        let stall = passed.saturating_sub(TICK);

        let mut week = node.margins.week();
        week.advance(passed, is_owner);

        // An election bridges the stall of a node that never owns an address.
        let may_own = |spec: &&ClusterSpec| spec.node(node.me).is_some_and(|me| me.kind.may_own());
        if let Some(spec) = state.spec.as_deref().filter(may_own) {
            week.record_stall(stall);
            if is_owner {
                week.note_owner_delay(stall, spec.profile);
            }
        }
    }
}

/// Returns the warning after a close call, if another profile is the remedy.
fn warning(spec: &ClusterSpec, week: &Week) -> Option<String> {
    // A demo freezes its nodes on purpose, and `[timing]` would outlast a change of the profile.
    let is_demo = spec
        .service_ips()
        .all(|ip| ip.provider == ProviderKind::Loopback);
    if is_demo || spec.timing != TimingOverrides::default() {
        return None;
    }

    let CloseCall {
        delay,
        profile,
        remedy,
        ..
    } = week.close_call(spec.profile)?;
    let [delay, tolerated, by_remedy] = [
        delay,
        Timing::of(profile).renewal_delay_max(),
        Timing::of(remedy).renewal_delay_max(),
    ]
    .map(|time| time.as_millis());
    let outcome = if delay > tolerated {
        "lost"
    } else {
        "nearly lost"
    };

    Some(format!(
        "it {outcome} its lease in the last day, because it or its way to the leader stalled for \
         {delay} ms; `{profile}` tolerates {tolerated} ms, and `twinsite spec profile {remedy}` \
         raises that to {by_remedy} ms"
    ))
}
