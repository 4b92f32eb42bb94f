//! Drills: when the leader allows one, how an abandoned one ends, and that decisions ignore drills.

use crate::cluster::{Cluster, GRA_1, SBG_1, SBG_2, WITNESS};
use std::time::Duration;
use twinsite_controller::{OperatorAction, OperatorAnswer, OperatorRefusal};
use twinsite_model::{Command, DrillOutcome, Incarnation, NodeId, Refusal};

const LENGTH: Duration = Duration::from_secs(20);

pub(crate) fn begin(cluster: &Cluster, runner: NodeId, timeout: Duration) -> OperatorAction {
    OperatorAction::BeginDrill {
        name: "switchover-and-back".to_owned(),
        person: "operator anna".to_owned(),
        runner,
        incarnation: cluster.core.state.nodes[&runner].incarnation,
        timeout,
    }
}

/// Returns a cluster in which a drill runs on a node of the other site.
fn drilling() -> Cluster {
    let mut cluster = Cluster::new(|_| {});
    cluster.run(Duration::from_secs(2));
    let begun = cluster.request(begin(&cluster, SBG_2, LENGTH));
    assert!(
        matches!(begun, Ok(OperatorAnswer::Done { .. })),
        "{begun:?}"
    );
    cluster
}

fn last(cluster: &Cluster) -> (DrillOutcome, &str) {
    let record = cluster.core.state.drills.back().unwrap();
    (record.outcome, &record.summary)
}

#[test]
fn an_operator_begins_a_drill_and_its_runner_ends_it() {
    let mut cluster = drilling();
    let running = cluster.core.state.drill.clone().unwrap();
    assert_eq!(
        (running.by.as_str(), running.runner),
        ("operator anna", SBG_2)
    );
    assert_eq!(running.until.since(running.since), LENGTH);

    let refused = cluster.request(begin(&cluster, SBG_1, LENGTH)).unwrap_err();
    assert_eq!(
        refused,
        OperatorRefusal::Refused(Refusal::DrillRunning(running.id))
    );

    let summary = "{}".to_owned();
    let end = OperatorAction::Propose(Command::EndDrill {
        drill: running.id,
        outcome: DrillOutcome::Passed,
        summary,
    });
    assert!(cluster.request(end).is_ok());
    assert_eq!(last(&cluster), (DrillOutcome::Passed, "{}"));
    assert_eq!(
        cluster.request(OperatorAction::StopDrill {
            reason: String::new()
        }),
        Err(OperatorRefusal::NoDrill)
    );
}

#[test]
fn a_drill_is_abandoned_at_its_deadline() {
    let mut cluster = drilling();
    cluster.run(Duration::from_secs(19));
    assert!(cluster.core.state.drill.is_some());
    cluster.run(Duration::from_secs(2));
    assert_eq!(last(&cluster), (DrillOutcome::Abandoned, ""));
    // A drill begun under a former leader also times out.
    let mut cluster = drilling();
    cluster.run(Duration::from_secs(5));
    cluster.elect();
    cluster.run(LENGTH);
    assert_eq!(last(&cluster).0, DrillOutcome::Abandoned);
}

#[test]
fn a_drill_is_abandoned_when_its_runner_restarts() {
    let mut cluster = drilling();
    cluster.record_incarnation(SBG_2, 4_001);
    cluster.run_until("it is abandoned", |cluster| {
        cluster.core.state.drill.is_none()
    });
    assert_eq!(last(&cluster).0, DrillOutcome::Abandoned);
}

#[test]
fn a_stop_notifies_the_runner_or_abandons_the_drill() {
    let mut cluster = drilling();
    let stop = || OperatorAction::StopDrill {
        reason: "a big meeting".to_owned(),
    };
    assert!(cluster.request(stop()).is_ok());
    let running = cluster.core.state.drill.clone().unwrap();
    assert_eq!(
        running.stop.map(|stop| (stop.by, stop.reason)),
        Some(("anna".into(), "a big meeting".into()))
    );
    assert!(matches!(
        cluster.request(stop()),
        Ok(OperatorAnswer::Unchanged { .. })
    ));

    let mut cluster = drilling();
    cluster.silent.insert(SBG_2);
    cluster.run(Duration::from_secs(2));
    assert!(
        cluster.core.state.drill.is_some(),
        "silence alone ends no drill"
    );
    assert!(cluster.request(stop()).is_ok());
    assert_eq!(last(&cluster).0, DrillOutcome::Abandoned);
}

#[test]
fn no_drill_begins_in_an_unhealthy_cluster() {
    let mut cluster = Cluster::new(|_| {});
    cluster.run(Duration::from_secs(2));
    cluster.silent.insert(SBG_1);
    cluster.run(Duration::from_secs(2));
    let refused = cluster.request(begin(&cluster, SBG_2, LENGTH)).unwrap_err();
    assert_eq!(refused, OperatorRefusal::Unwell(vec!["redundancy-lost"]));
    cluster.silent.clear();
    cluster.run(Duration::from_secs(1));
    cluster.elect();
    assert!(cluster.request(begin(&cluster, SBG_2, LENGTH)).is_ok());
}

#[test]
fn a_runner_must_be_the_current_incarnation() {
    let mut cluster = Cluster::new(|_| {});
    cluster.run(Duration::from_secs(2));
    let OperatorAction::BeginDrill {
        name,
        person,
        runner,
        timeout,
        ..
    } = begin(&cluster, WITNESS, LENGTH)
    else {
        unreachable!()
    };

    let of_an_earlier_incarnation = OperatorAction::BeginDrill {
        name,
        person,
        runner,
        incarnation: Incarnation(1),
        timeout,
    };
    let refused = cluster.request(of_an_earlier_incarnation).unwrap_err();
    assert_eq!(
        refused,
        OperatorRefusal::Refused(Refusal::UnknownNode(WITNESS))
    );
    assert!(cluster.request(begin(&cluster, WITNESS, LENGTH)).is_ok());
}

/// Fails the owner. Returns the proposed commands without those of drills, the new owner and the
/// failover time.
fn after_a_failure(mut cluster: Cluster) -> (Vec<Command>, Option<NodeId>, Duration) {
    let before = cluster.proposed.len();
    cluster.silent.insert(GRA_1);
    let took = cluster.run_until("the address moves", |cluster| {
        cluster.owner_node() != Some(GRA_1)
    });
    cluster.run(Duration::from_secs(3));

    let mut proposed = cluster.proposed.split_off(before);
    proposed.retain(|command| !matches!(command, Command::EndDrill { .. }));
    for command in &mut proposed {
        // Operation IDs differ by the log entries that the drill itself used.
        let (Command::StartStep { operation, .. }
        | Command::FinishStep { operation, .. }
        | Command::CompleteFence { operation, .. }
        | Command::Assign { operation, .. }
        | Command::CloseOperation { operation, .. }) = command
        else {
            continue;
        };
        operation.0 = 0;
    }

    (proposed, cluster.owner_node(), took)
}

#[test]
fn a_failure_in_the_middle_of_a_drill_is_handled_as_always() {
    let mut quiet = Cluster::new(|_| {});
    quiet.run(Duration::from_secs(2));
    let drilled = after_a_failure(drilling());
    let quiet = after_a_failure(quiet);
    assert_eq!(drilled, quiet);
    assert!(
        quiet
            .0
            .iter()
            .any(|command| matches!(command, Command::BeginOperation { .. }))
    );
}
