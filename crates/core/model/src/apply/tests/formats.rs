//! Which commands a format allows, and when a newer format begins.

use super::Cluster;
use crate::{Command, Format, NodeId, Proposal, Refusal, State, WallTime, samples};
use std::sync::Arc;

/// Whether a cluster of five voters begins a format, if these members have started.
fn is_raised(started: &[(u64, Format)], format: Format) -> bool {
    let mut cluster = Cluster::in_format(Format::FIRST);
    let nodes = &mut cluster.state.nodes;
    nodes.retain(|node, _| started.iter().any(|(id, _)| *id == node.0));
    for (node, format_max) in started {
        nodes.get_mut(&NodeId(*node)).unwrap().format_max = *format_max;
    }

    let raise = Command::RaiseFormat { format };
    cluster.propose(raise).result.is_ok()
}

#[test]
fn a_format_needs_only_the_members_that_have_started_if_they_are_a_majority() {
    let (old, new) = (Format(16), Format(17));
    assert!(is_raised(&[(1, new), (2, new), (3, new)], new));
    assert!(
        !is_raised(&[(1, new), (2, new)], new),
        "the others are needed for a quorum"
    );
    assert!(!is_raised(&[(1, new), (2, new), (3, new), (4, old)], new));
    assert!(
        !is_raised(&[(1, new), (2, new), (3, new)], old),
        "an older program refuses this entry"
    );
}

#[test]
fn a_minority_that_has_missed_a_release_holds_back_no_format() {
    let (missed, previous, new) = (Format(18), Format(19), Format(20));
    let with_fourth = |fourth| [(1, new), (2, new), (3, new), (4, fourth)];

    assert!(is_raised(&with_fourth(missed), new));
    assert!(!is_raised(&with_fourth(previous), new));
    assert!(!is_raised(&[(1, new), (2, new), (3, missed)], new));
    assert!(
        !is_raised(&with_fourth(Format(8)), previous),
        "version 0.19 refuses this entry"
    );
}

#[test]
fn an_entry_of_a_newer_format_than_the_clusters_has_no_effect() {
    let mut cluster = Cluster::in_format(Format(8));
    let pause = Command::Pause {
        until: WallTime(9_000),
        reason: String::new(),
    };
    let pause = Proposal::by_controller(WallTime(2_000), pause);

    let refused = cluster.state.apply_entry(100, Format(9), &pause);
    assert_eq!(refused.result, Err(Refusal::FormatTooNew(Format(9))));
    assert_eq!(cluster.state.pause, None);

    cluster.state.apply_entry(101, Format(8), &pause);
    assert!(cluster.state.pause.is_some());
}

#[test]
fn a_cluster_proposes_only_what_all_its_members_can_apply() {
    let allowed = |format| {
        let state = Cluster::in_format(format).state;
        let samples = samples::proposals().into_iter();
        let allowed = samples.filter(|(_, it)| state.check_may_propose(&it.command).is_ok());
        allowed.map(|(name, _)| name).collect::<Vec<_>>()
    };

    assert_eq!(
        allowed(Format(18)),
        [
            "retire-node",
            "raise-format",
            "record-life",
            "raise-generation",
            "raise-format-17",
            "retire-lost-node"
        ]
    );
    assert!(allowed(Format::PREVIOUS).contains(&"begin-attempt"));
    assert!(!allowed(Format::PREVIOUS).contains(&"move-application"));
    assert_eq!(allowed(Format::NEWEST).len(), samples::proposals().len());
}

#[test]
fn only_a_cluster_that_was_founded_in_the_newest_format_has_unstarted_upstreams() {
    let raise = || Command::RaiseFormat {
        format: Format::NEWEST,
    };

    let mut founded = Cluster {
        state: State::default(),
        index: 0,
        wall: 0,
    };
    founded.done(raise());
    let spec = Arc::new(samples::spec());
    founded.done(Command::ApplySpec { spec });
    assert!(founded.state.has_never_served());

    let mut upgraded = Cluster::in_format(Format::FIRST);
    upgraded.done(raise());
    assert!(upgraded.state.unstarted.is_empty());
}
