//! Request ids and expected revisions.

use super::{
    ApplyResult, Arc, Cluster, Command, Effect, Format, Proposal, Refusal, Revision, WallTime,
    samples,
};
use crate::request::{CallDigest, Precondition, RequestId, StateObject};
use crate::spec::ClusterSpec;

fn pause() -> Command {
    Command::Pause {
        until: WallTime(9_000),
        reason: String::new(),
    }
}

fn call(cluster: &mut Cluster, caller: &str, command: Command) -> ApplyResult {
    let digest = CallDigest::of(caller, "", format!("{command:?}").as_bytes());
    let request = RequestId::new("job-7").map(|id| id.with_digest(Some(digest)));
    cluster.apply(&Proposal {
        request,
        ..Proposal::by_controller(WallTime(cluster.wall), command)
    })
}

fn pause_if(
    cluster: &mut Cluster,
    object: &StateObject,
    revision: Revision,
) -> Result<Effect, Refusal> {
    let preconditions = vec![Precondition {
        object: object.clone(),
        revision,
    }];
    cluster
        .apply(&Proposal {
            preconditions,
            ..Proposal::by_controller(WallTime(cluster.wall), pause())
        })
        .result
}

#[test]
fn an_id_is_rejected_for_another_call_or_caller() {
    let mut cluster = Cluster::new();
    let first = call(&mut cluster, "ada", pause()).revision;
    assert_eq!(
        call(&mut cluster, "ada", pause()).result,
        Ok(Effect::Repeated(first))
    );
    assert_eq!(
        call(&mut cluster, "bob", pause()).result,
        Err(Refusal::RequestIdReused(first))
    );

    let resume = Command::Resume { expired: false };
    assert_eq!(
        call(&mut cluster, "ada", resume).result,
        Err(Refusal::RequestIdReused(first))
    );
    assert!(cluster.state.pause.is_some());
}

#[test]
fn a_retry_across_the_upgrade_is_recognised() {
    let mut cluster = Cluster::in_format(Format(11));
    let request = RequestId::new("job-7");
    let first = cluster
        .apply(&Proposal {
            request,
            ..Proposal::by_controller(WallTime(1), pause())
        })
        .revision;
    cluster.done(Command::RaiseFormat {
        format: Format::NEWEST,
    });
    assert_eq!(
        call(&mut cluster, "ada", pause()).result,
        Ok(Effect::Repeated(first))
    );
}

#[test]
fn a_precondition_ignores_changes_of_other_objects() {
    let mut cluster = Cluster::new();
    let spec = samples::spec();
    let [drained, other] = [0, 1].map(|at| StateObject::Upstream(spec.upstreams[at].name.clone()));
    let objects = [
        drained.clone(),
        other,
        StateObject::FloatingIp(spec.floating_ips[0].name.clone()),
        StateObject::Spec,
    ];
    let seen = objects.map(|object| (cluster.state.revision_of(&object), object));
    cluster.done(Command::SetDrain {
        upstream: spec.upstreams[0].name.clone(),
        draining: true,
        deadline: None,
    });

    let actual = cluster.state.revision;
    for (expected, object) in seen {
        assert!(expected > Revision(0), "{object}");
        let wanted = if object == drained {
            Err(Refusal::ObjectChanged {
                object: object.clone(),
                expected,
                actual,
            })
        } else {
            Ok(Effect::Done)
        };
        assert_eq!(pause_if(&mut cluster, &object, expected), wanted);
    }
}

#[test]
fn a_specification_changes_only_the_objects_that_differ() {
    let mut cluster = Cluster::new();
    let spec = samples::spec();
    let before = cluster.state.spec_revision;
    let [removed, moved, same] =
        [0, 1, 2].map(|at| StateObject::Upstream(spec.upstreams[at].name.clone()));
    let mut changed = ClusterSpec::clone(&spec);
    changed.upstreams[1].address = "10.9.9.9:80".to_owned();
    changed.upstreams.remove(0);
    cluster.done(Command::ApplySpec {
        spec: Arc::new(changed),
    });

    let now = cluster.state.revision;
    let revisions = [&removed, &moved, &same, &StateObject::Spec]
        .map(|object| cluster.state.revision_of(object));
    assert_eq!(revisions, [Revision(0), now, before, now]);

    cluster.done(Command::ApplySpec {
        spec: Arc::new(spec),
    });
    assert_eq!(cluster.state.revision_of(&removed), cluster.state.revision);
}
