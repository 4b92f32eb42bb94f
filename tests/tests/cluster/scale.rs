//! Clusters at the limits of their specification. `cargo xtask bench scale` measures the times.

use serde_json::Value;
use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;
use twinsite_drill::scenario::topology::{ClusterShape, StoreChoice};
use twinsite_model::spec::validate::{FLOATING_IPS_MAX, NODES, SPEC_BYTES_MAX, UPSTREAMS_MAX};
use twinsite_model::spec::{self, AnnounceMode, FloatingIpSpec, HumanDuration, UpstreamSpec};
use twinsite_model::{ClusterSpec, Profile};
use twinsite_tests::{TestCluster, all_are_reporting, owner, retry};

const SOON: Duration = Duration::from_secs(90);

async fn grown_cluster(grow: impl FnOnce(&mut ClusterSpec)) -> TestCluster {
    let shape = ClusterShape {
        announce: AnnounceMode::Site,
        ..ClusterShape::default()
    };
    let lab = TestCluster::start_shaped(StoreChoice::Embedded, Profile::Wan, shape).await;
    let mut spec = lab.cluster.layout().spec();
    let file = lab.cluster.directory().join("grown.toml");
    grow(&mut spec);
    fs::write(&file, spec::to_toml(&spec).unwrap()).unwrap();
    lab.ask(&["apply", file.to_str().unwrap()]).assert_success();
    lab
}

fn count(list: &Value, wanted: impl Fn(&Value) -> bool) -> usize {
    list.as_array()
        .into_iter()
        .flatten()
        .filter(|item| wanted(item))
        .count()
}

fn incarnations(status: &Value) -> Vec<Value> {
    status["nodes"]
        .as_array()
        .unwrap()
        .iter()
        .map(|node| node["incarnation"].clone())
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn thousands_of_upstreams_get_a_verdict_and_can_be_rolled_back() {
    const MORE: usize = 9_900;

    let lab = grown_cluster(|spec| {
        spec.health.interval = HumanDuration(Duration::from_secs(10));
        spec.health.fall = 1;
        for n in 0..MORE {
            let name = format!("more-{n}").parse().unwrap();
            let site = spec.sites[n % 2].name.clone();
            spec.upstreams.push(UpstreamSpec::new(
                name,
                site,
                format!("127.60.{}.{}:1", n / 250, n % 250 + 1),
            ));
        }
    })
    .await;

    let before = lab.wait("the status", SOON, all_are_reporting);
    let after = lab.wait("a verdict on every upstream", SOON, |status| {
        std::thread::sleep(Duration::from_secs(1)); // a status of this size is expensive
        count(&status["upstreams"], |it| it["verdict"] == "unhealthy") == MORE
            && all_are_reporting(status)
    });
    assert_eq!(
        (owner(&after), incarnations(&after)),
        (owner(&before), incarnations(&before))
    );

    lab.ask(&["spec", "rollback"]).assert_success();
    lab.wait("the former upstreams", SOON, |status| {
        count(&status["upstreams"], |_| true) < MORE
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_loss_of_an_owner_of_many_addresses_is_one_failover() {
    let mut lab = grown_cluster(|spec| {
        spec.policy.failovers_max = 1;
        let first = spec.floating_ips[0].clone();
        let Some(IpAddr::V4(address)) = first.address else {
            panic!("{:?}", first.address)
        };

        let [a, b, ..] = address.octets();
        spec.floating_ips
            .with_spares_mut()
            .extend((1..FLOATING_IPS_MAX).map(|n| FloatingIpSpec {
                name: format!("ip-{n}").parse().unwrap(),
                address: Some(Ipv4Addr::new(a, b, 5, n.try_into().unwrap()).into()),
                ..first.clone()
            }));
    })
    .await;

    let served_without = |status: &Value, node: &str| {
        count(&status["floating_ips"], |ip| {
            ip["moving"].is_null() && ip["owner"]["node"].as_str().is_some_and(|it| it != node)
        })
    };
    let placed = lab.wait("every address", SOON, |status| {
        served_without(status, "") == FLOATING_IPS_MAX
    });
    retry("every standby", SOON, || {
        lab.is_ready_for_moves().then_some(()).ok_or(String::new())
    });

    let lost = placed["floating_ips"][1]["owner"]["node"].as_str().unwrap();
    assert!(
        served_without(&placed, lost) < FLOATING_IPS_MAX / 2 + 1,
        "{lost} has at least half"
    );

    lab.cluster
        .kill(&TestCluster::node(&lost.parse().unwrap()))
        .await
        .unwrap();
    lab.wait("the takeover", SOON, |status| {
        served_without(status, lost) == FLOATING_IPS_MAX
    });
}

mod sample {
    use super::*;

    #[test]
    fn the_page_of_limits_has_the_values_of_the_program() {
        let page = include_str!("../../../docs/reference/limits.md");
        for (row, limit) in [
            ("size of the specification as JSON", SPEC_BYTES_MAX),
            ("nodes", *NODES.end()),
            ("floating IPs", FLOATING_IPS_MAX),
            ("upstreams", UPSTREAMS_MAX),
            (
                "addresses of a dynamic upstream",
                spec::DYNAMIC_ADDRESSES_MAX,
            ),
            ("regular expressions in all routes", spec::REGEXES_MAX),
            ("any other list", spec::LIST_ENTRIES_MAX),
            ("any other text", spec::TEXT_BYTES_MAX / 1_024),
            ("finished moves", twinsite_model::state::HISTORY_MAX),
            (
                "earlier specifications",
                twinsite_model::state::EARLIER_SPECS_MAX,
            ),
            ("request ids", twinsite_model::state::REQUESTS_MAX),
            (
                "rooms in the embedded store",
                twinsite_model::state::EMBEDDED_PINS_MAX,
            ),
        ] {
            let cell = page
                .lines()
                .find_map(|line| line.strip_prefix(&format!("| {row} |"))?.split('|').next());
            let cell = cell
                .unwrap_or_else(|| panic!("no row `{row}`"))
                .replace(',', "");
            assert!(
                cell.split([' ', ';']).any(|word| word == limit.to_string()),
                "{row}: {cell}, not {limit}"
            );
        }
    }
}
