//! Trials of a specification.

use super::*;
use crate::spec::ClusterSpec;
use crate::state::trial::TrialOutcome;

fn with_rise(rise: u32) -> Arc<ClusterSpec> {
    let mut spec = samples::spec();
    spec.health.rise = rise;
    Arc::new(spec)
}

fn try_spec(spec: Arc<ClusterSpec>) -> Command {
    Command::TrySpec {
        spec,
        duration: Duration::from_mins(1),
        needs_confirmation: false,
    }
}

/// Returns a cluster with a running trial, and the command that undoes it.
fn on_trial() -> (Cluster, Command) {
    on_trial_in(Format::NEWEST)
}

fn on_trial_in(format: Format) -> (Cluster, Command) {
    let mut cluster = Cluster::new();
    cluster.state.format = format;
    cluster.done(try_spec(with_rise(7)));
    let undo = Command::EndTrial {
        trial: cluster.state.revision,
        failure: Some("it is down".to_owned()),
    };
    (cluster, undo)
}

fn result(cluster: &Cluster) -> (Option<TrialOutcome>, u32) {
    (
        cluster.state.trial.as_ref().unwrap().outcome,
        cluster.state.spec.as_ref().unwrap().health.rise,
    )
}

#[test]
fn a_failed_trial_is_undone_once() {
    let (mut cluster, undo) = on_trial();
    cluster.done(undo.clone());
    cluster.unchanged(undo);
    assert_eq!(
        result(&cluster),
        (Some(TrialOutcome::Undone), samples::spec().health.rise)
    );
}

#[test]
fn format_17_never_undoes_a_later_change() {
    let (mut cluster, undo) = on_trial_in(Format(17));
    cluster.done(Command::ApplySpec { spec: with_rise(8) });
    cluster.unchanged(undo);
    assert_eq!(result(&cluster), (Some(TrialOutcome::Superseded), 8));

    let (mut cluster, undo) = on_trial_in(Format(17));
    cluster.done(try_spec(with_rise(9)));
    cluster.unchanged(undo);
    assert_eq!(result(&cluster), (None, 9));
    assert_eq!(cluster.state.trial_base(), Some(&with_rise(7)));
}

#[test]
fn a_trial_cannot_put_the_quorum_at_risk() {
    let (mut cluster, _) = on_trial();
    let mut spec = samples::spec();
    spec.nodes[0].peer.set_port(1);
    cluster.refused(try_spec(Arc::new(spec)), &Refusal::TrialChangesMembers);
}

#[test]
fn the_base_outlasts_later_changes_and_the_history() {
    let (mut cluster, first_undo) = on_trial();
    cluster.done(try_spec(with_rise(8)));
    let trial = cluster.state.revision;
    for rise in (9..).take(crate::state::EARLIER_SPECS_MAX) {
        cluster.done(Command::ApplySpec {
            spec: with_rise(rise),
        });
    }

    cluster.unchanged(first_undo);
    let failure = Some("it is down".to_owned());
    cluster.done(Command::EndTrial { trial, failure });
    assert_eq!(
        result(&cluster),
        (Some(TrialOutcome::Undone), samples::spec().health.rise)
    );
    cluster.refused(
        Command::ConfirmTrial { trial },
        &Refusal::TrialNotRunning(trial),
    );
}

#[test]
fn a_rollback_ends_the_trial() {
    let (mut cluster, undo) = on_trial();
    let spec = Arc::new(samples::spec());
    cluster.done(Command::ApplySpec { spec });
    cluster.done(Command::ApplySpec { spec: with_rise(8) });
    cluster.unchanged(undo);
    assert_eq!(result(&cluster), (Some(TrialOutcome::Superseded), 8));
}

#[test]
fn a_change_of_the_members_neither_ends_a_trial_nor_is_undone() {
    let (mut cluster, undo) = on_trial();
    let mut expected = samples::spec();
    expected.nodes[0].peer.set_port(17_001);
    let node = expected.nodes[0].clone();
    cluster.done(Command::PutNode { node });
    cluster.done(undo);
    assert_eq!(cluster.state.wanted_spec(), Some(&Arc::new(expected)));
}

#[test]
fn a_further_trial_needs_its_own_confirmation() {
    let (mut cluster, _) = on_trial();
    cluster.done(Command::TrySpec {
        spec: with_rise(8),
        duration: Duration::from_mins(1),
        needs_confirmation: true,
    });
    let first = cluster.state.revision;
    cluster.done(try_spec(with_rise(9)));
    let trial = cluster.state.revision;
    assert!(cluster.state.running_trial().unwrap().needs_confirmation);

    cluster.refused(
        Command::ConfirmTrial { trial: first },
        &Refusal::TrialNotRunning(first),
    );
    cluster.done(Command::ConfirmTrial { trial });
    cluster.unchanged(Command::ConfirmTrial { trial });
    assert!(cluster.state.newest_change_passed_trial());

    cluster.done(Command::ApplySpec { spec: with_rise(7) });
    assert!(!cluster.state.newest_change_passed_trial());
}
