use super::Overview;
use super::problems::Repair;
use super::sources::{Observations, Severity};
use crate::terminal;
use std::net::SocketAddr;
use twinsite_api::v1;
use twinsite_api::view::NodeView;

const SITES: [&str; 3] = ["gra", "sbg", "wit"];

/// Returns the view of one of three nodes. Node 1 owns the address.
fn view(node: u64, leader: u64, term: u64) -> NodeView {
    let nodes = (1..).zip(SITES).map(|(id, site)| v1::NodeState {
        id,
        name: format!("{site}-1"),
        site: site.to_owned(),
        ..v1::NodeState::default()
    });
    let owner = v1::Owner {
        node: 1,
        node_name: "gra-1".to_owned(),
        site: "gra".to_owned(),
        ..v1::Owner::default()
    };

    let ip = v1::FloatingIpState {
        name: "public".to_owned(),
        owner: Some(owner),
        ..v1::FloatingIpState::default()
    };
    let state = v1::State {
        revision: term,
        nodes: nodes.collect(),
        floating_ips: vec![ip],
        ..v1::State::default()
    };

    let probe = v1::OutsideProbe {
        asked_by: "wit-1".to_owned(),
        node: Some(1),
        ..v1::OutsideProbe::default()
    };
    let health = v1::ClusterHealth {
        node,
        node_name: state.nodes[usize::try_from(node).unwrap() - 1].name.clone(),
        leader: Some(leader),
        term,
        hears: vec![1, 2, 3],
        headline: Some(v1::Headline {
            severity: v1::Severity::Good.into(),
            text: "Served, and ready to fail over".to_owned(),
        }),
        truths: vec![v1::FloatingIpTruth {
            floating_ip: "public".to_owned(),
            outside: vec![probe],
            ..v1::FloatingIpTruth::default()
        }],
        ..v1::ClusterHealth::default()
    };

    let forecast = v1::Forecast {
        possible: Some(true),
        target_name: "sbg-1".to_owned(),
        ..v1::Forecast::default()
    };
    let explanation = v1::Explanation {
        floating_ip: "public".to_owned(),
        failover: Some(forecast),
        ..v1::Explanation::default()
    };

    let response = v1::GetStateResponse {
        state: Some(state),
        revision: term,
        has_quorum: true,
        health: Some(health),
        ..v1::GetStateResponse::default()
    };
    NodeView {
        response,
        explanations: vec![explanation],
        connections: Vec::new(),
    }
}

fn overview<const N: usize>(views: [Result<NodeView, String>; N]) -> Overview {
    let nodes = (1..)
        .map(|port| SocketAddr::from(([127, 0, 0, 1], port)))
        .zip(views)
        .collect();
    Overview::of(
        &Observations {
            nodes,
            ..Observations::default()
        },
        5_000,
    )
}

#[test]
fn a_healthy_cluster_has_no_problem() {
    let overview = overview([Ok(view(1, 2, 1)), Ok(view(2, 2, 1))]);
    assert_eq!(
        overview.headline,
        Severity::Good.of("Served, and ready to fail over")
    );
    assert_eq!(
        (
            overview.problems.len(),
            overview.sites.len(),
            overview.links.len()
        ),
        (0, 3, 3)
    );
}

#[test]
fn a_replaced_leader_is_not_believed() {
    let overview = overview([Ok(view(1, 1, 1)), Ok(view(3, 2, 2))]);
    assert_eq!(overview.addresses[0].served.severity, Severity::Unknown);
    assert_eq!(overview.headline.severity, Severity::Unknown);
}

#[test]
fn silent_probes_outrank_a_healthy_owner() {
    let mut leader = view(2, 2, 1);
    leader.response.health.as_mut().unwrap().truths[0].outside[0].node = None;
    assert_eq!(
        overview([Ok(leader)]).addresses[0].served.severity,
        Severity::Critical
    );
}

#[test]
fn a_tls_port_without_a_certificate_is_not_shown_as_served() {
    let mut leader = view(2, 2, 1);
    leader.response.health.as_mut().unwrap().truths[0].lacks_certificate = true;
    assert_eq!(
        overview([Ok(leader)]).addresses[0].served.severity,
        Severity::Critical
    );
}

#[test]
fn a_broken_owner_is_not_shown_as_serving() {
    let mut leader = view(2, 2, 1);
    let unable = v1::UnableNode {
        node: 1,
        why: "eth0 has no carrier".to_owned(),
        ..v1::UnableNode::default()
    };
    leader.response.health.as_mut().unwrap().truths[0]
        .unable
        .push(unable);
    assert_eq!(
        overview([Ok(leader)]).addresses[0].served,
        Severity::Critical.of("No: eth0 has no carrier")
    );
}

#[test]
fn without_a_quorum_no_failover_is_promised() {
    let mut alone = view(2, 2, 1);
    alone.response.has_quorum = false;
    alone.response.health.as_mut().unwrap().hears.clear();
    let overview = overview([Ok(alone), Err("refused".to_owned())]);
    assert_eq!(overview.addresses[0].failover.severity, Severity::Critical);
    assert_eq!(overview.problems[0].title, "Missing: gra-1, wit-1");

    let links: Vec<_> = overview
        .links
        .iter()
        .map(|link| link.status.text.as_str())
        .collect();
    assert_eq!(links, ["down", "unknown", "down"]);
}

#[test]
fn the_connections_of_a_dead_node_are_not_counted() {
    let mut leader = view(2, 2, 1);
    let upstream = v1::UpstreamState {
        name: "meet".to_owned(),
        site: "gra".to_owned(),
        ..v1::UpstreamState::default()
    };
    leader
        .response
        .state
        .as_mut()
        .unwrap()
        .upstreams
        .push(upstream);
    leader.response.health.as_mut().unwrap().hears = vec![3];

    let upstreams = vec![v1::UpstreamConnections {
        upstream: "meet".to_owned(),
        connections: 4,
    }];
    let counts = |node| v1::NodeConnections {
        node,
        upstreams: upstreams.clone(),
        ..v1::NodeConnections::default()
    };
    leader.connections = vec![counts(1), counts(2)];

    let gra = overview([Ok(leader)]).sites.remove(0);
    assert_eq!(
        (gra.nodes[0].connections, gra.upstreams[0].connections),
        (None, Some(4))
    );
}

#[test]
fn an_unreachable_cluster_names_the_errors() {
    let overview = overview([Err("connection refused".to_owned())]);
    assert!(
        !overview.is_reachable
            && overview.problems[0]
                .title
                .contains("127.0.0.1:1 (connection refused)")
    );
}

#[test]
fn a_reason_cannot_control_the_terminal() {
    let mut leader = view(2, 2, 1);
    let reason = "\u{1b}[2Jwiped\nline".to_owned();
    leader.response.state.as_mut().unwrap().pause = Some(v1::Pause {
        reason,
        ..v1::Pause::default()
    });

    let overview = overview([Ok(leader)]);
    assert_eq!(overview.problems[0].action, Some(Repair::Resume));
    let lines = terminal::lines(&overview, 200);
    assert!(lines.iter().any(|line| line.contains("wiped")));
    assert!(
        lines
            .iter()
            .all(|line| !line.contains("\u{1b}[2J") && !line.contains('\n')),
        "{lines:?}"
    );
}

/// `INSTA_UPDATE=always` rewrites the file in `snapshots/`.
#[test]
fn top_shows_the_address_the_problems_and_the_sites() {
    let mut leader = view(2, 2, 812);
    let state = leader.response.state.as_mut().unwrap();
    state.cluster = "meet".into();
    state.floating_ips[0].address = "203.0.113.10".into();
    state.floating_ips[0].owner.as_mut().unwrap().token = Some(v1::Token {
        generation: 1,
        epoch: 4,
    });
    for (node, kind) in state.nodes.iter_mut().zip(["proxy", "proxy", "witness"]) {
        node.kind = kind.into();
    }
    for (name, site, verdict) in [
        ("gra-meet-1", "gra", v1::Verdict::Healthy),
        ("gra-meet-2", "gra", v1::Verdict::Unhealthy),
        ("sbg-meet-1", "sbg", v1::Verdict::Healthy),
    ] {
        let name = name.into();
        let site = site.into();
        let verdict = verdict.into();
        state.upstreams.push(v1::UpstreamState {
            name,
            site,
            verdict,
            ..v1::UpstreamState::default()
        });
    }
    let health = leader.response.health.as_mut().unwrap();
    let severity = v1::Severity::Warning.into();
    health.tolerated_failures = Some(1);
    health.headline = Some(v1::Headline {
        severity,
        text: "Served, with 2 problems".into(),
    });
    health.alarms.push(v1::Alarm {
        name: "certificate".into(),
        title: "A certificate expires in 6 days".into(),
        consequence: "Clients will reject it.".into(),
        remedy: "Renew it.".into(),
        severity,
    });
    health.links.push(v1::Link {
        node: 1,
        node_name: "gra-1".into(),
        round_trip_us: 9_800,
    });
    let forecast = leader.explanations[0].failover.as_mut().unwrap();
    forecast.target = 2;
    forecast.after_crash_ms = 60;
    forecast.after_silence_ms = 540;
    let upstreams = vec![v1::UpstreamConnections {
        upstream: "gra-meet-1".into(),
        connections: 12,
    }];
    leader.connections.push(v1::NodeConnections {
        node: 1,
        node_name: "gra-1".into(),
        rooms: 3,
        upstreams,
    });

    let lines = terminal::lines(&overview([Ok(view(1, 2, 812)), Ok(leader)]), 120);
    let plain = |line: &String| {
        anstream::adapter::strip_str(line)
            .to_string()
            .trim_end()
            .to_owned()
    };
    let screen = lines.iter().map(plain).collect::<Vec<_>>().join("\n");
    insta::with_settings!({ prepend_module_to_snapshot => false, omit_expression => true }, {
        insta::assert_snapshot!("top", screen);
    });
}

#[test]
fn the_last_state_stays_when_no_node_responds() {
    let shown =
        overview([Err("refused".to_owned())]).with_last_state(overview([Ok(view(2, 2, 1))]));
    assert!(
        !shown.is_reachable
            && !shown.has_quorum
            && shown.headline.text.starts_with("No node responds")
    );
    assert_eq!(
        (shown.sites.len(), shown.addresses[0].served.severity),
        (3, Severity::Unknown)
    );
}

#[test]
fn the_timeline_begins_with_the_detection() {
    let mut leader = view(2, 2, 1);
    let fence = v1::StepRecord {
        step: v1::Step::Fence.into(),
        started_ms: 4_000,
        ..v1::StepRecord::default()
    };
    let operation = v1::Operation {
        steps: vec![fence],
        detection_ms: 3_100,
        ended_ms: 4_050,
        ..v1::Operation::default()
    };

    leader
        .response
        .state
        .as_mut()
        .unwrap()
        .history
        .push(operation);

    let entry = overview([Ok(leader)]).timeline.remove(0);
    let phases: Vec<_> = entry
        .phases
        .iter()
        .map(|phase| (phase.name, phase.offset_ms))
        .collect();
    assert_eq!(
        (entry.duration_ms, phases),
        (3_150, vec![("detect", 0), ("fence", 3_100)])
    );
}
