//! One test for each finding: the sample specification, changed in one place, has exactly that
//! finding.

mod floating_ips;
mod policies;
mod redis;
mod rewrites;
mod routes;
mod topology;

use super::findings::Finding;
use super::{check, introduced, warnings};
use crate::ids::{InterfaceName, NodeId, SiteName};
use crate::samples::{sound_spec as spec, upstream};
use crate::spec::{
    AnnounceMode, BlockedWindow, ClusterSpec, Day, Failback, HumanDuration, NodeKind,
    OnQuorumUnknown, ProviderKind, ServerName, SessionStoreKind,
};
use floating_ips::route_first;
use std::time::Duration;

fn findings(change: impl FnOnce(&mut ClusterSpec)) -> Vec<Finding> {
    let mut spec = spec();
    change(&mut spec);
    check(&spec)
}

/// Expects exactly one finding, at this key, whose problem contains this text.
#[track_caller]
fn found(key: &str, problem: &str, change: impl FnOnce(&mut ClusterSpec)) {
    let findings = findings(change);
    let matches =
        findings.len() == 1 && findings[0].key == key && findings[0].problem.contains(problem);
    assert!(matches, "expected {key}: …{problem}…, found {findings:#?}");
    assert!(!findings[0].remedy.is_empty());
}

fn site(name: &str) -> SiteName {
    SiteName::new(name).unwrap()
}

fn ms(ms: u64) -> HumanDuration {
    HumanDuration(Duration::from_millis(ms))
}

#[test]
fn the_sample_has_no_findings() {
    assert_eq!(check(&spec()), []);
}

#[test]
fn a_specification_must_fit_into_one_entry_of_the_log() {
    let long = findings(|s| {
        for n in 0..9_990_usize {
            let mut more = s.upstreams[0].clone();
            more.name = upstream(&format!("{n}{}", "x".repeat(40)));
            more.address = format!("{}.{n}:80", "x.".repeat(60));
            s.upstreams.push(more);
        }
    });
    assert!(
        long.iter()
            .any(|f| f.key == "cluster" && f.problem.contains("as JSON")),
        "{:?}",
        long.last()
    );
}

#[test]
fn all_findings_are_reported_together() {
    let all = findings(|s| {
        s.nodes[1].id = NodeId(1);
        s.floating_ips[0].ports.clear();
        s.health.rise = 0;
    });
    assert_eq!(all.len(), 3, "{all:?}");
}

#[test]
fn times_without_drills() {
    let window = |from: &str, to: &str| BlockedWindow {
        days: vec![Day::Mon],
        from: from.parse().unwrap(),
        to: to.parse().unwrap(),
    };
    found("drills.blocked[2]", "begins and ends at 08:00", |s| {
        s.drills.blocked = vec![window("22:00", "02:00"), window("08:00", "08:00")];
    });
    found("drills.blocked", "there are 65", |s| {
        s.drills.blocked = vec![window("08:00", "18:00"); 65];
    });
}

/// Returns the sample with all nodes on one machine, as the loopback provider requires.
fn on_one_machine() -> ClusterSpec {
    let mut spec = spec();
    for (index, node) in spec.nodes.iter_mut().enumerate() {
        let port = 7_100 + 10 * u16::try_from(index).unwrap();
        node.peer = format!("127.0.0.1:{port}").parse().unwrap();
        node.http = Vec::new();
    }
    spec
}

#[test]
fn unrouted_addresses_must_stop_with_their_lease() {
    for wrong in [OnQuorumUnknown::ServeFrozen, OnQuorumUnknown::Drain] {
        found(
            "floating_ip[1] (public).on_quorum_unknown",
            "always stops with its lease",
            |s| {
                s.floating_ips[0].on_quorum_unknown = Some(wrong);
            },
        );
    }

    assert_eq!(
        findings(|s| s.floating_ips[0].on_quorum_unknown = Some(OnQuorumUnknown::Stop)),
        []
    );

    let netlink = |on_quorum_unknown| {
        findings(|s| {
            let ip = &mut s.floating_ips[0];
            ip.provider = ProviderKind::Netlink;
            ip.interface = Some(InterfaceName::new("eth0.7").unwrap());
            ip.address = "2001:db8::7".parse().ok();
            ip.on_quorum_unknown = on_quorum_unknown;
        })
    };
    assert_eq!(netlink(None), []);
    assert_eq!(netlink(Some(OnQuorumUnknown::ServeFrozen)).len(), 1);
}

#[test]
fn only_newly_introduced_findings_count() {
    let mut former = spec();
    former.floating_ips[0].on_quorum_unknown = Some(OnQuorumUnknown::Drain);
    let mut new = former.clone();
    new.nodes.remove(1);
    assert_eq!(
        introduced(&former, &new),
        [],
        "an existing finding is not new"
    );

    new.nodes[3].site = site("gra");
    let [finding] = &introduced(&former, &new)[..] else {
        panic!("{:?}", introduced(&former, &new))
    };
    assert_eq!(finding.key, "node[4] (wit-1).kind");
}

#[test]
fn weak_configurations_get_warnings() {
    let warned = |key: &str, problem: &str, change: &dyn Fn(&mut ClusterSpec)| {
        let mut spec = on_one_machine();
        assert_eq!(warnings(&spec), [], "the sample is sound");
        change(&mut spec);
        assert_eq!(check(&spec), [], "a warning is no error");
        let found = warnings(&spec);
        assert!(
            found
                .iter()
                .any(|f| f.key == key && f.problem.contains(problem)),
            "{found:#?}"
        );
    };

    warned(
        "upstream[2] (gra-b).address",
        "already used by upstream[1]",
        &|s| {
            s.upstreams[1].name = "gra-b".parse().unwrap();
            s.upstreams[0].address = "meet.example:3443".to_owned();
            s.upstreams[1].address = "MEET.example:3443".to_owned();
            s.routes
                .iter_mut()
                .for_each(|route| route.upstreams.clear());
        },
    );

    warned("route[1] (old).redirect.to", "variables of nginx", &|s| {
        let redirect = crate::spec::RedirectSpec {
            to: "https://$host$request_uri".parse().unwrap(),
            status: 301,
        };
        s.routes[0] = crate::spec::RouteSpec {
            redirect: Some(redirect),
            ..crate::spec::RouteSpec::new("old".parse().unwrap())
        };
    });

    let no_witness = |s: &mut ClusterSpec| {
        s.nodes.pop();
        s.sites.pop();
    };
    warned(
        "node",
        "4 nodes vote: that tolerates 1 failures",
        &no_witness,
    );

    warned("node", "fewer than three sites vote", &no_witness);
    warned("site", "only one site serves", &|s| {
        s.sites[1].witness = true;
        s.sites[1].announced_ip = None;
        s.nodes.retain(|n| n.site != site("sbg"));
        s.upstreams.retain(|u| u.site != site("sbg"));
        s.routes[1].upstreams.pop();
        s.floating_ips
            .with_spares_mut()
            .iter_mut()
            .for_each(|ip| ip.sites = vec![site("gra")]);
    });

    warned("site[2] (sbg).name", "no upstreams", &|s| {
        s.upstreams.retain(|u| u.site != site("sbg"));
        s.routes[1].upstreams.pop();
    });
    warned(
        "floating_ip[2] (second).provider",
        "on one machine only",
        &|s| {
            s.nodes[2].peer = "10.2.0.1:7100".parse().unwrap();
            s.nodes[3].http = vec!["10.2.0.2:8080".parse().unwrap()];
        },
    );

    warned(
        "floating_ip[1] (public).provider",
        "probe it from outside",
        &|s| {
            no_witness(s);
            route_first(s, ProviderKind::Ovh);
        },
    );
    warned("floating_ip[1] (public).sites", "only one node", &|s| {
        s.floating_ips[0].sites = vec![site("gra")];
        s.nodes[1].kind = NodeKind::Edge;
    });

    warned("route[2] (static).path", "comes first", &|s| {
        s.routes[0].path = "/*".to_owned();
        s.routes[0].hosts.clear();
        s.sites[1].announce = AnnounceMode::Site;
    });
    warned("route", "404", &|s| s.routes.clear());
    warned("policy.observe_only", "automatic failover", &|s| {
        s.policy.observe_only = true;
    });
    warned("proxy.trusted_proxies", "trusts all clients", &|s| {
        s.proxy.trusted_proxies = vec!["10.0.0.0/8".parse().unwrap(), "::/0".parse().unwrap()];
    });
    warned("policy.failovers_max", "never opens", &|s| {
        s.policy.failovers_max = 65;
    });
}
