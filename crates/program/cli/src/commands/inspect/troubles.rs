//! What `status` and the notifications say in the usual troubles. The real controller judges
//! scripted reports.

mod cluster;

use super::quorum::NodeSurvey;
use super::status::StatusScreen;
use crate::commands::operate::moves::plan_text;
use crate::commands::screens::assert_screen;
use cluster::{Cluster, GRA, SBG, WITNESS};
use std::time::Duration;
use twinsite_controller::wording::QuorumLoss;
use twinsite_controller::{OutsideView, PathFault, PathView, ProviderView};
use twinsite_model::ClusterSpec;
use twinsite_model::spec::{ProviderKind, RedisServerSpec};
use twinsite_node::tasks::notification_text::Notification;
use twinsite_node::tasks::problem_messages;

const HALF_MINUTE: Duration = Duration::from_secs(30);

/// Checks the rule for the night, and compares the whole texts with their file.
fn assert_texts(
    name: &str,
    status: &str,
    messages: &[Notification],
    [effect, cause, command]: [&str; 3],
) {
    let [message] = messages else {
        panic!("one cause needs one message: {messages:#?}")
    };

    let message = format!("{}\n{}", message.title, message.text);
    assert_screen(
        &format!("trouble-{name}"),
        &format!("{status}\n\n--- notification ---\n{message}"),
    );

    // `status` has the command on a line of its own.
    for (text, lines) in [(status, 3), (message.as_str(), 2)] {
        let beginning = text.lines().take(lines).collect::<Vec<_>>().join("\n");
        for part in [effect, cause, command] {
            assert!(beginning.contains(part), "`{part}` is not in:\n{beginning}");
        }
    }
}

fn assert_trouble(name: &str, mut cluster: Cluster, parts: [&str; 3]) {
    cluster.run(HALF_MINUTE);
    let views = [cluster.view()];
    assert_texts(
        name,
        &StatusScreen::of(&views, None).unwrap().text(),
        &cluster.messages(),
        parts,
    );
}

#[test]
fn a_lost_quorum() {
    let cluster = Cluster::new(|_| {});
    let mut response = cluster.view().response;
    let silent = OutsideView::Silent {
        port: Some(80),
        detail: "no response".to_owned(),
    };
    let loss = QuorumLoss {
        me: WITNESS,
        voters: [GRA, SBG, WITNESS].into(),
        heard: [WITNESS].into(),
        probes: [("public".parse().unwrap(), silent)].into(),
        have_leases_ended: true,
        quorum_age: None,
        long_leases: [].into(),
    };

    let loss = loss.text(&cluster.core.state);
    let (headline, problem) = twinsite_api::convert::quorum_loss_to_pb(&loss);
    let health = response.health.as_mut().unwrap();
    health.headline = Some(headline);
    health.problems = vec![problem];
    health.truths = Vec::new();
    health.leader = None;
    health.hears = Vec::new();
    health
        .members
        .iter_mut()
        .for_each(|member| (member.leads, member.heard) = (false, None));
    response.has_quorum = false;
    response.quorum_age_ms = Some(30_000);

    let survey = NodeSurvey::of(vec![(([10, 3, 0, 1], 7_101).into(), response)]).unwrap();
    let status = StatusScreen::of(&survey.views, Some(survey.notice_below_problems()))
        .unwrap()
        .text();
    let parts = [
        "DOWN",
        "gra-1, sbg-1 missing",
        "`systemctl start twinsite-node`",
    ];
    assert_texts(
        "lost-quorum",
        &status,
        &[problem_messages::of_quorum_loss(&loss)],
        parts,
    );
}

#[test]
fn a_lost_site() {
    let mut cluster = Cluster::new(|_| {});
    cluster.silent.insert(GRA);
    cluster.upstream_error =
        |upstream| (upstream.site.as_str() == "gra").then_some("no response within 1 s");
    assert_trouble(
        "lost-site",
        cluster,
        [
            "Served",
            "Site gra has no node",
            "`systemctl status twinsite-node`",
        ],
    );
}

#[test]
fn a_bad_change() {
    let mut cluster = Cluster::new(|_| {});
    cluster.apply("admin eva from 10.0.0.9", |spec| {
        spec.upstreams
            .iter_mut()
            .for_each(|it| it.address = it.address.replace("3443", "3444"));
    });

    cluster.upstream_error = |_| Some("connection refused");
    cluster.run(HALF_MINUTE);
    let text = cluster.messages().remove(0).text;
    assert!(
        text.contains("eva from 10.0.0.9") && text.contains("`twinsite spec rollback"),
        "{text}"
    );
    assert_trouble(
        "bad-change",
        cluster,
        ["DOWN", "No upstream is healthy", "`twinsite upstream list`"],
    );
}

#[test]
fn dead_upstreams() {
    let mut cluster = Cluster::new(|_| {});
    cluster.upstream_error = |_| Some("connection refused");
    assert_trouble(
        "dead-upstreams",
        cluster,
        ["DOWN", "No upstream is healthy", "`twinsite upstream list`"],
    );
}

#[test]
fn a_lost_redis() {
    let mut cluster = Cluster::new(|spec: &mut ClusterSpec| {
        let server = |node: &twinsite_model::spec::NodeSpec| RedisServerSpec {
            node: node.name.clone(),
            address: (node.peer.ip(), 6_380).into(),
        };
        spec.redis.servers = spec.nodes[..2].iter().map(server).collect();
    });
    cluster.fault = |report| {
        report.redis.server = None;
        report.redis.server_error = Some("connection refused".to_owned());
    };

    assert_trouble(
        "lost-redis",
        cluster,
        ["log in", "Redis", "`twinsite redis show`"],
    );
}

#[test]
fn an_expired_certificate() {
    let mut cluster = Cluster::new(|spec| {
        spec.floating_ips[0].ports.push(443);
        spec.floating_ips[0].tls_ports.push(443);
        spec.certificates
            .push(twinsite_model::spec::CertificateSpec {
                name: "meet".parse().unwrap(),
                chain: "/etc/twinsite/tls/meet.pem".into(),
                key: "/etc/twinsite/tls/meet.key".into(),
            });
    });
    cluster.fault = |report| {
        let why = "certificate `meet` has ended: renew it (it was good until 2027-01-14)";
        if report.node != WITNESS {
            report.certificate_fault = Some(twinsite_controller::report::CertificateFault::Expired);
            for seen in report.floating_ips.values_mut() {
                seen.unable = Some(why.to_owned());
            }
        }
    };

    assert_trouble(
        "expired-certificate",
        cluster,
        ["DOWN", "`meet` has ended", "`twinsite certificate list`"],
    );
}

#[test]
fn a_refusing_provider() {
    let mut cluster = Cluster::new(|spec| {
        spec.floating_ips[0].provider = ProviderKind::Ovh;
        spec.floating_ips[0].interface = None;
    });
    cluster.fault = |report| {
        let why = "OVH refuses the consumer key: create a new one";
        for seen in report.floating_ips.values_mut() {
            seen.provider = Some(ProviderView::Unable {
                why: why.to_owned(),
            });
        }
    };

    assert_trouble(
        "refusing-provider",
        cluster,
        [
            "a failover is not possible",
            "refuses the consumer key",
            "`twinsite check --all`",
        ],
    );
}

#[test]
fn a_pulled_cable() {
    let mut cluster = Cluster::new(|_| {});
    cluster.fault = |report| {
        let why = "the interface `eth0` has no carrier: check its cable and its switch port";
        if report.node == GRA {
            for seen in report.floating_ips.values_mut() {
                seen.path = PathView::Broken {
                    fault: PathFault::NoCarrier,
                    why: why.to_owned(),
                };
            }
        }
    };

    assert_trouble(
        "pulled-cable",
        cluster,
        ["Served", "check its cable", "`twinsite explain`"],
    );
}

#[test]
fn a_plan_is_refused_once_the_target_has_a_fault() {
    let mut cluster = Cluster::new(|_| {});
    cluster.fault = |report| {
        report.load.relays = true;
        (report.load.rooms, report.load.tunnels) = if report.node == GRA {
            (30, 212)
        } else {
            (0, 0)
        };
    };
    cluster.run(HALF_MINUTE);
    assert_screen("plan-healthy", &plan_text(&cluster.plan("sbg")));

    cluster.fault = |report| {
        if report.node == SBG {
            for seen in report.floating_ips.values_mut() {
                let why = "the interface `eth0` has no carrier".to_owned();
                seen.path = PathView::Broken {
                    fault: PathFault::NoCarrier,
                    why,
                };
            }
        }
    };
    cluster.run(HALF_MINUTE);
    assert_screen("plan-refused", &plan_text(&cluster.plan("sbg")));
}
