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
    }
}

/// Returns a cluster with a running trial, and the command that undoes it.
fn on_trial() -> (Cluster, Command) {
    let mut cluster = Cluster::new();
    cluster.state.format = Format::NEWEST;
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
fn a_later_change_is_never_undone() {
    let (mut cluster, undo) = on_trial();
    cluster.done(Command::ApplySpec { spec: with_rise(8) });
    cluster.unchanged(undo);
    assert_eq!(result(&cluster), (Some(TrialOutcome::Superseded), 8));

    let (mut cluster, undo) = on_trial();
    cluster.done(try_spec(with_rise(9)));
    cluster.unchanged(undo);
    assert_eq!(result(&cluster), (None, 9));
}

#[test]
fn a_trial_cannot_put_the_quorum_at_risk() {
    let (mut cluster, _) = on_trial();
    let mut spec = samples::spec();
    spec.nodes[0].peer.set_port(1);
    cluster.refused(try_spec(Arc::new(spec)), &Refusal::TrialChangesMembers);
}
