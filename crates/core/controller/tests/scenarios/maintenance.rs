//! Tests of maintenance that does not concern addresses.

use crate::cluster::Cluster;
use std::time::Duration;
use twinsite_model::spec::HumanDuration;
use twinsite_model::{Command, NewVerdict, Verdict};

/// Rooms are placed at the state's time. If that time did not advance, a new room would look
/// expired.
#[test]
fn the_state_clock_advances_in_an_idle_cluster() {
    let ttl = Duration::from_secs(8);
    let mut cluster = Cluster::new(|spec| spec.sessions.room_ttl = HumanDuration(ttl));
    cluster.run(Duration::from_secs(10));
    let late = cluster.wall().since(cluster.core.state.wall);
    assert!(late <= ttl / 4, "{late:?}");
}

/// A command with an unknown outcome is applied after the leader has recounted the votes.
#[test]
fn a_verdict_applied_late_is_corrected() {
    let mut cluster = Cluster::new(|_| {});
    let upstream = cluster.core.state.spec.as_ref().unwrap().upstreams[0]
        .name
        .clone();
    let late = NewVerdict {
        upstream: upstream.clone(),
        health: Verdict::Unhealthy,
        evidence: Vec::new(),
    };
    assert_eq!(cluster.core.state.verdict(&upstream), Verdict::Healthy);

    cluster.commit(Command::SetVerdicts {
        verdicts: vec![late],
    });
    cluster.run_until("a unanimous result becomes the verdict", |cluster| {
        cluster.core.state.verdict(&upstream) == Verdict::Healthy
    });
}
