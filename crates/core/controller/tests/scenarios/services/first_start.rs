//! The upstreams of a new cluster raise no alarm until they have run.

use super::{SECOND, headline};
use crate::cluster::{Cluster, WITNESS, ip};
use twinsite_controller::{Headline, Notice};

fn founded_without_upstreams() -> Cluster {
    let mut cluster = Cluster::unplaced(|_| {});
    cluster.network.far_observer = Some(WITNESS);
    cluster.fail_upstreams("gra");
    cluster.fail_upstreams("sbg");
    cluster.run(30 * SECOND);
    cluster
}

fn raised_alarms(cluster: &Cluster) -> Vec<&'static str> {
    let raised = cluster.notices.iter().filter_map(|notice| match notice {
        Notice::AlarmRaised(alarm) => Some(alarm.as_str()),
        _ => None,
    });
    raised.collect()
}

fn start(cluster: &mut Cluster, site: &str) {
    cluster.sick.retain(|name| !name.starts_with(site));
    cluster.run(30 * SECOND);
}

#[test]
fn upstreams_start_one_site_after_the_other_without_an_alarm() {
    let mut cluster = founded_without_upstreams();
    assert_eq!(headline(&cluster), Headline::AwaitsStart);

    // The next leader knows it from the state.
    cluster.elect();
    cluster.run(30 * SECOND);
    start(&mut cluster, "gra");
    assert_eq!(headline(&cluster), Headline::AwaitsStart);

    start(&mut cluster, "sbg");
    assert_eq!(headline(&cluster), Headline::Ready);
    assert_eq!(cluster.core.state.outages.last(&ip()), None);
    assert_eq!(raised_alarms(&cluster), [""; 0]);
}

#[test]
fn the_loss_of_an_upstream_that_has_run_raises_the_alarm() {
    let mut cluster = founded_without_upstreams();
    start(&mut cluster, "gra");
    cluster.fail_upstreams("gra");
    cluster.run(30 * SECOND);

    assert!(matches!(headline(&cluster), Headline::NotServed(_)));
    assert!(raised_alarms(&cluster).contains(&"not-served"));
}

#[test]
fn a_forgotten_standby_raises_an_alarm_after_an_hour() {
    let mut cluster = founded_without_upstreams();
    cluster.wall_ahead += 2 * 3_600_000;
    cluster.run(30 * SECOND);
    assert_eq!(raised_alarms(&cluster), [""; 0]);

    start(&mut cluster, "gra");
    assert!(raised_alarms(&cluster).contains(&"site-unhealthy"));
}
