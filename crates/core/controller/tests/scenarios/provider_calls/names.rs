//! A name waits for an owner that may return, because its clients follow a change only slowly.

use super::sent;
use crate::cluster::{Cluster, GRA_1, GRA_2, ip};
use std::time::Duration;
use twinsite_controller::{Input, ReleaseSource};
use twinsite_model::spec::ProviderKind;

const SECOND: Duration = Duration::from_secs(1);

/// Returns a cluster whose name points to the first node.
fn named() -> Cluster {
    let mut cluster = Cluster::new(|spec| {
        for node in spec.nodes.iter_mut().filter(|node| node.kind.may_own()) {
            node.public_addresses = vec![[192, 0, 2, node.id.0 as u8].into()];
        }

        let ip = &mut spec.floating_ips[0];
        ip.provider = ProviderKind::Rfc2136;
        ip.records = vec!["meet.example.org".to_owned()];
        ip.address = None;
        ip.interface = None;
    });
    cluster.run(5 * SECOND);
    assert_eq!(cluster.provider.to, Some(GRA_1));
    cluster
}

/// Restarts the owner. Its new process reports that it cannot serve the name.
fn restart_with_fault(cluster: &mut Cluster, by: ReleaseSource) {
    let former = cluster.owner().unwrap();
    cluster.release(&ip(), &former, by);
    cluster.adjust_report = |report| {
        if report.node == GRA_1 {
            let view = report.floating_ips.entry(ip()).or_default();
            view.unable = Some("the address has not been checked yet".to_owned());
        }
    };

    let mut first = cluster.report(GRA_1);
    first.incarnation.0 += 1;
    cluster.send(Input::Report(Box::new(first)));
}

#[test]
fn a_short_fault_of_a_restarted_owner_changes_no_record() {
    for by in [ReleaseSource::Holder, ReleaseSource::Guardian] {
        let mut cluster = named();
        restart_with_fault(&mut cluster, by);
        cluster.run(2 * SECOND);

        cluster.adjust_report = |_| {};
        cluster.run(15 * SECOND);
        assert_eq!(cluster.owner_node(), Some(GRA_1));
        assert_eq!(sent(&cluster).len(), 1, "{by:?}");
    }
}

#[test]
fn a_lasting_fault_of_a_restarted_owner_costs_it_the_name() {
    let mut cluster = named();
    restart_with_fault(&mut cluster, ReleaseSource::Guardian);
    cluster.run(12 * SECOND);
    assert_eq!(cluster.provider.to, Some(GRA_2));
}

#[test]
fn the_time_between_a_crash_and_the_restart_is_an_outage_although_no_probe_has_failed() {
    let mut cluster = named();
    let crashed = cluster.owner().unwrap();
    cluster.release(&ip(), &crashed, ReleaseSource::Guardian);
    cluster.run(2 * SECOND);

    let mut first = cluster.report(GRA_1);
    first.incarnation.0 += 1;
    cluster.send(Input::Report(Box::new(first)));
    cluster.run(5 * SECOND);

    let outage = cluster.core.state.outages.last(&ip()).unwrap();
    let length = outage.ended.unwrap().since(outage.began);
    assert!((2 * SECOND..3 * SECOND).contains(&length), "{outage:?}");
}
