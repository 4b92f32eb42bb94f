//! No removal and no withdrawal ends the quorum.

use crate::cluster::{Cluster, GRA_1, GRA_2, SBG_1, SBG_2, WITNESS, withdrawal};
use std::time::Duration;
use twinsite_controller::{CallId, Input, OperatorAction, OperatorRefusal, OperatorRequest};
use twinsite_model::{BootTime, NodeId};

const FOLLOWERS: [NodeId; 4] = [GRA_1, GRA_2, SBG_1, SBG_2];

fn cluster_without(silent: &[NodeId]) -> Cluster {
    let mut cluster = Cluster::new(|_| {});
    cluster.silent.extend(silent);
    cluster.run(Duration::from_secs(1));
    cluster
}

fn request(action: OperatorAction) -> OperatorRequest {
    OperatorRequest {
        by: "anna".to_owned(),
        request: None,
        expected_revision: None,
        preconditions: Vec::new(),
        action,
    }
}

/// Returns the verdict on a request in a cluster with these voters.
fn check(
    cluster: &mut Cluster,
    voters: &[NodeId],
    action: OperatorAction,
) -> Result<(), OperatorRefusal> {
    cluster
        .core
        .leader
        .set_voters(voters.iter().copied().collect());

    cluster.core.leader.dry_run(
        BootTime(cluster.now),
        cluster.wall(),
        &cluster.core.state,
        &request(action),
    )
}

fn subsets() -> impl Iterator<Item = Vec<NodeId>> {
    (0..16).map(|bits| {
        FOLLOWERS
            .into_iter()
            .filter(|node| bits >> (node.0 - 1) & 1 == 1)
            .collect()
    })
}

#[test]
fn a_refused_removal_names_the_silent_voters() {
    let mut cluster = cluster_without(&[GRA_2, SBG_2]);

    let refusal = cluster
        .request(OperatorAction::RemoveNode(SBG_1))
        .unwrap_err();

    assert_eq!(
        refusal.to_string(),
        "sbg-1 cannot be removed: the cluster would lose its quorum. Of the 4 voters that \
         remain, 3 are needed, and heard are: gra-1, wit-1. Not heard: gra-2, sbg-2; bring them \
         back, or remove them first"
    );
    cluster.request(OperatorAction::RemoveNode(GRA_2)).unwrap();
}

#[test]
fn a_learner_is_removable_but_the_last_voter_is_not() {
    let mut cluster = cluster_without(&[]);

    assert_eq!(
        check(&mut cluster, &[WITNESS], OperatorAction::RemoveNode(SBG_2)),
        Ok(())
    );
    let last = check(
        &mut cluster,
        &[WITNESS],
        OperatorAction::RemoveNode(WITNESS),
    );
    assert_eq!(last, Err(OperatorRefusal::LastVoter("wit-1".to_owned())));
}

#[test]
fn a_request_is_refused_exactly_if_it_would_end_the_quorum() {
    for silent in subsets() {
        let mut cluster = cluster_without(&silent);
        for mut voters in subsets().skip(1) {
            voters.push(WITNESS);
            for &node in &voters {
                let case = format!("{node} of {voters:?} without {silent:?}");
                let votes = voters
                    .iter()
                    .filter(|voter| **voter != node && !silent.contains(voter))
                    .count();

                let removal = check(&mut cluster, &voters, OperatorAction::RemoveNode(node));
                let is_refused = matches!(removal, Err(OperatorRefusal::RemovalEndsQuorum { .. }));
                assert_eq!(is_refused, 2 * votes < voters.len(), "{case}");

                let is_refused = check(&mut cluster, &voters, withdrawal(node)).is_err();
                assert_eq!(is_refused, 2 * votes <= voters.len(), "{case}");
            }
        }
    }
}

const THREE_VOTERS: [NodeId; 3] = [GRA_2, SBG_2, WITNESS];

/// Returns pairs of requests of which [`THREE_VOTERS`] can afford each, but not both.
fn conflicting_requests() -> [(OperatorAction, OperatorAction); 3] {
    [
        (withdrawal(GRA_2), withdrawal(SBG_2)),
        (withdrawal(GRA_2), OperatorAction::RemoveNode(SBG_2)),
        (OperatorAction::RemoveNode(GRA_2), withdrawal(SBG_2)),
    ]
}

#[test]
fn an_excluded_voter_does_not_count_while_its_report_is_fresh() {
    for (first, second) in conflicting_requests() {
        let mut cluster = cluster_without(&[]);
        assert_eq!(check(&mut cluster, &THREE_VOTERS, second.clone()), Ok(()));

        cluster.request(first).unwrap();

        assert!(matches!(
            cluster.request(second),
            Err(OperatorRefusal::WithdrawalEndsQuorum(_)
                | OperatorRefusal::RemovalEndsQuorum { .. })
        ));
    }
}

#[test]
fn an_exclusion_is_refused_until_the_previous_one_is_applied() {
    for (first, second) in conflicting_requests() {
        let mut cluster = cluster_without(&[]);
        assert_eq!(check(&mut cluster, &THREE_VOTERS, second.clone()), Ok(()));

        let _uncommitted = cluster.decide(Input::Operator {
            call: CallId(u64::MAX),
            request: Box::new(request(first)),
        });

        assert_eq!(cluster.request(second), Err(OperatorRefusal::NotDone));
    }
}
