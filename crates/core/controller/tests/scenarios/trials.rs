//! The cluster undoes a change on trial only if that change makes the service fail.

use crate::cluster::{Cluster, GRA_1, GRA_2};
use crate::services::headline;
use std::time::Duration;
use twinsite_controller::{Headline, OperatorAction};
use twinsite_model::{BootTime, ClusterSpec, Command, Profile, TrialOutcome};

const SECOND: Duration = Duration::from_secs(1);

fn spec(cluster: &Cluster) -> ClusterSpec {
    ClusterSpec::clone(cluster.core.state.spec.as_ref().unwrap())
}

fn with_port(mut spec: ClusterSpec, port: &str) -> ClusterSpec {
    spec.upstreams
        .iter_mut()
        .for_each(|it| it.address = format!("{}:{port}", &it.address[..9]));
    spec
}

/// Returns a cluster in which a change is on trial for a minute, and the specification before it.
fn on_trial(change: impl FnOnce(ClusterSpec) -> ClusterSpec) -> (Cluster, ClusterSpec) {
    let mut cluster = Cluster::new(|spec| spec.profile = Profile::Wan);
    cluster.time_step = Duration::from_millis(25);
    cluster.run(10 * SECOND);
    let former = spec(&cluster);
    let command = Command::TrySpec {
        spec: change(former.clone()).into(),
        duration: 60 * SECOND,
        needs_confirmation: false,
    };
    cluster.request(OperatorAction::Propose(command)).unwrap();
    (cluster, former)
}

fn outcome(cluster: &Cluster) -> Option<&TrialOutcome> {
    cluster.core.state.trial.as_ref()?.outcome.as_ref()
}

fn fail_all_upstreams(cluster: &mut Cluster) {
    cluster.fail_upstreams("gra");
    cluster.fail_upstreams("sbg");
}

#[test]
#[ignore = "slow; `cargo xtask test` runs it"]
fn a_bad_change_is_undone_once_also_by_the_next_leader() {
    let (mut cluster, former) = on_trial(|spec| with_port(spec, "3444"));
    fail_all_upstreams(&mut cluster);
    cluster.run(3 * SECOND);
    cluster.elect();
    cluster.run_until_within("the rollback", 20 * SECOND, |it| outcome(it).is_some());

    let revision = cluster.core.state.spec_revision;
    // The upstreams stay dead, which must not bring the bad change back.
    cluster.run(90 * SECOND);
    assert_eq!(
        (spec(&cluster), cluster.core.state.spec_revision),
        (former, revision)
    );
}

#[test]
fn a_good_change_stays_through_a_lost_site_and_an_election() {
    let (mut cluster, former) = on_trial(|spec| with_port(spec, "3444"));
    cluster.run(5 * SECOND);
    cluster.silent.extend([GRA_1, GRA_2]);
    cluster.fail_upstreams("gra");
    cluster.elect();
    cluster.run(70 * SECOND);
    assert_eq!(
        (spec(&cluster), outcome(&cluster)),
        (with_port(former, "3444"), Some(&TrialOutcome::Kept))
    );
}

#[test]
fn a_failure_that_the_change_cannot_cause_undoes_nothing() {
    let (mut cluster, _) = on_trial(|mut spec| {
        spec.routes.remove(1);
        spec.health.interval.0 /= 2;
        spec
    });
    fail_all_upstreams(&mut cluster);
    cluster.run(70 * SECOND);
    assert_eq!(outcome(&cluster), Some(&TrialOutcome::Kept));
}

#[test]
fn a_second_bad_trial_goes_back_to_the_version_before_the_first() {
    let (mut cluster, former) = on_trial(|spec| with_port(spec, "3444"));
    fail_all_upstreams(&mut cluster);
    cluster.run(2 * SECOND);

    let command = Command::TrySpec {
        spec: with_port(former.clone(), "3445").into(),
        duration: 10 * SECOND,
        needs_confirmation: false,
    };
    cluster.request(OperatorAction::Propose(command)).unwrap();
    cluster.run(30 * SECOND);
    assert_eq!(
        (spec(&cluster), outcome(&cluster)),
        (former, Some(&TrialOutcome::Undone))
    );
}

#[test]
fn the_next_leader_undoes_a_working_change_unless_it_is_confirmed() {
    for is_confirmed in [false, true] {
        let (mut cluster, former) = on_trial(|spec| with_port(spec, "3444"));
        let changed = with_port(former.clone(), "3445");
        let command = Command::TrySpec {
            spec: changed.clone().into(),
            duration: 20 * SECOND,
            needs_confirmation: true,
        };
        cluster.request(OperatorAction::Propose(command)).unwrap();
        cluster.run(SECOND);
        cluster.elect();
        cluster.run(15 * SECOND);

        let trial = cluster.core.state.running_trial().unwrap().revision;
        assert_eq!(headline(&cluster), Headline::AwaitsConfirmation(trial));
        if is_confirmed {
            let command = Command::ConfirmTrial { trial };
            cluster.request(OperatorAction::Propose(command)).unwrap();
        }
        cluster.run(6 * SECOND);
        assert_eq!(headline(&cluster), Headline::Ready);
        assert_eq!(spec(&cluster), if is_confirmed { changed } else { former });
    }
}

#[test]
#[ignore = "slow; `cargo xtask test` runs it"]
fn no_trial_passes_beside_an_older_failure_that_it_could_cause() {
    let (mut cluster, _) = on_trial(|spec| with_port(spec, "3444"));
    cluster.run(70 * SECOND);
    fail_all_upstreams(&mut cluster);
    cluster.run(20 * SECOND);

    let command = Command::TrySpec {
        spec: with_port(spec(&cluster), "3445").into(),
        duration: 30 * SECOND,
        needs_confirmation: false,
    };
    cluster.request(OperatorAction::Propose(command)).unwrap();
    cluster.run(29 * SECOND);
    assert_eq!(outcome(&cluster), None, "a repair has its whole time");
    cluster.run(10 * SECOND);
    assert_eq!(outcome(&cluster), Some(&TrialOutcome::Undone));
}

#[test]
fn a_harmless_change_does_not_end_the_trial_of_a_bad_one() {
    for pause in [Duration::ZERO, 3 * SECOND] {
        let (mut cluster, former) = on_trial(|spec| with_port(spec, "3444"));
        fail_all_upstreams(&mut cluster);
        cluster.run(pause);

        let mut later = spec(&cluster);
        later.health.interval.0 /= 2;
        cluster
            .request(OperatorAction::Propose(Command::ApplySpec {
                spec: later.into(),
            }))
            .unwrap();
        cluster.run(20 * SECOND);
        assert_eq!(
            (spec(&cluster), outcome(&cluster)),
            (former, Some(&TrialOutcome::Undone))
        );
    }
}

#[test]
#[ignore = "slow; `cargo xtask test` runs it"]
fn a_repair_is_not_blamed_for_a_later_failure() {
    for (repaired_port, pause, is_blamed) in [
        (None, 100, false),
        (Some("3445"), 100, false),
        (None, 0, true),
    ] {
        let (mut cluster, former) = on_trial(|spec| with_port(spec, "3444"));
        let repaired =
            repaired_port.map_or_else(|| former.clone(), |port| with_port(former.clone(), port));
        cluster.run(3 * SECOND);
        cluster
            .request(OperatorAction::Propose(Command::ApplySpec {
                spec: repaired.into(),
            }))
            .unwrap();

        cluster.run(pause * SECOND);
        fail_all_upstreams(&mut cluster);
        cluster.run(20 * SECOND);
        assert_eq!(
            is_change_blamed(&cluster),
            is_blamed,
            "{repaired_port:?}, {pause} s"
        );
    }
}

#[test]
#[ignore = "slow; `cargo xtask test` runs it"]
fn neither_a_passed_change_nor_a_rollback_is_blamed_for_a_late_fault_of_the_nodes() {
    for is_rolled_back in [false, true] {
        let (mut cluster, former) = on_trial(|mut spec| {
            spec.proxy.connections_max /= 2;
            spec
        });
        if is_rolled_back {
            cluster
                .request(OperatorAction::Propose(Command::ApplySpec {
                    spec: former.into(),
                }))
                .unwrap();
        }

        cluster.run(100 * SECOND);
        cluster
            .expired
            .extend(spec(&cluster).nodes.iter().map(|node| node.id));
        cluster.run(20 * SECOND);
        assert!(!is_change_blamed(&cluster), "{is_rolled_back}");
    }
}

fn is_change_blamed(cluster: &Cluster) -> bool {
    let summary =
        cluster
            .core
            .leader
            .summary(BootTime(cluster.now), cluster.wall(), &cluster.core.state);
    summary.unwrap().problems[0].follows_change
}
