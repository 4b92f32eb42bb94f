//! The application site follows the specification, and moves only by a command.

use super::Cluster;
use crate::samples::spec_with_one_site;
use crate::{ClusterSpec, Command, SiteName};

fn apply(edit: impl FnOnce(&mut ClusterSpec)) -> Command {
    let mut spec = spec_with_one_site();
    edit(&mut spec);
    Command::ApplySpec { spec: spec.into() }
}

fn site(cluster: &Cluster) -> Option<&str> {
    let site = cluster.state.application_site.as_ref();
    site.map(SiteName::as_str)
}

#[test]
fn the_site_outlasts_changes_that_keep_its_upstreams() {
    let mut cluster = Cluster::new();
    cluster.done(apply(|_| {}));
    assert_eq!(site(&cluster), Some("gra"));

    cluster.done(Command::MoveApplication {
        to: "sbg".parse().unwrap(),
        why: String::new(),
    });
    cluster.done(apply(|spec| spec.policy.failovers_max = 5));
    assert_eq!(site(&cluster), Some("sbg"));

    cluster.done(apply(|spec| {
        for upstream in &mut spec.upstreams {
            upstream.site = "gra".parse().unwrap();
        }
    }));
    assert_eq!(site(&cluster), Some("gra"));

    cluster.done(apply(|spec| spec.policy.one_site = false));
    assert_eq!(site(&cluster), None);
}
