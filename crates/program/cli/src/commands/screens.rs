//! Whole screens of output, from fixed data. `INSTA_UPDATE=always` rewrites the files in
//! `snapshots/`.

use super::inspect::explain;
use super::operate::{moves, redis};
use super::tree::CliArguments;
use crate::format::NOW_MS;
use clap::CommandFactory;
use twinsite_api::v1;

const MINUTE_MS: u64 = 60_000;
const TOKEN: Option<v1::Token> = Some(v1::Token {
    generation: 1,
    epoch: 4,
});
const NODES: [(u64, &str, &str); 3] = [
    (1, "gra-1", "gra"),
    (2, "sbg-1", "sbg"),
    (3, "wit-1", "wit"),
];

/// Compares a screen with its file, without the spaces that tables leave at the end of a line.
pub(super) fn assert_screen(name: &str, screen: &str) {
    let screen = screen
        .lines()
        .map(str::trim_end)
        .collect::<Vec<_>>()
        .join("\n");
    insta::with_settings!({ prepend_module_to_snapshot => false, omit_expression => true }, {
        insta::assert_snapshot!(name, screen);
    });
}

/// The responses of a leader.
pub(super) struct SampleCluster {
    pub(super) state: v1::State,
    pub(super) health: v1::ClusterHealth,
    pub(super) explanation: v1::Explanation,
}

impl SampleCluster {
    /// Returns a cluster in which gra-1 owns the address and the witness leads.
    pub(super) fn healthy() -> Self {
        Self {
            state: state(),
            health: health(),
            explanation: explanation(),
        }
    }

    /// Returns a paused cluster that has lost sbg. The remaining instance announces a wrong
    /// address.
    pub(super) fn degraded() -> Self {
        let Self {
            mut state,
            mut health,
            mut explanation,
        } = Self::healthy();

        let silent = "sbg-1 is not heard";
        state.upstreams[0].announced_ip = "192.0.2.99".into();
        state.upstreams[1].set_verdict(v1::Verdict::Unhealthy);
        state.upstreams[1].evidence = vec!["gra-1: connection refused".into()];
        state
            .redis
            .as_mut()
            .unwrap()
            .primary
            .as_mut()
            .unwrap()
            .paired = false;

        state.pause = Some(v1::Pause {
            since_ms: NOW_MS,
            until_ms: NOW_MS + 30 * MINUTE_MS,
            by: "operator eva".into(),
            reason: "new switch at sbg".into(),
        });
        health.headline = Some(v1::Headline {
            severity: v1::Severity::Warning.into(),
            text: "Served, but a failover is not possible now".into(),
        });

        health.alarms = vec![v1::Alarm {
            title: silent.into(),
            ..Default::default()
        }];

        health.members[1].heard = Some(false);
        health.tolerated_failures = Some(0);
        health.truths[0].outside.remove(0);
        health.truths[0].outside[0].lossy = true;
        health.redis.truncate(1);
        health.redis[0].linked = false;
        health.redis[0].impairments = vec!["its disk is full".into()];
        health.redis_problems = vec![silent.into()];
        explanation.failover = Some(v1::Forecast {
            possible: Some(false),
            why_not: vec![silent.into()],
            ..Default::default()
        });

        explanation.candidates[0].rank = None;
        explanation.candidates[0].unfit = silent.into();
        explanation.tolerated_failures = Some(0);
        Self {
            state,
            health,
            explanation,
        }
    }
}

fn owner() -> v1::Owner {
    v1::Owner {
        node: 1,
        node_name: "gra-1".into(),
        site: "gra".into(),
        token: TOKEN,
        since_ms: NOW_MS - 90 * MINUTE_MS,
        ..Default::default()
    }
}

fn state() -> v1::State {
    let since_ms = owner().since_ms;
    let nodes = NODES.map(|(id, name, site)| v1::NodeState {
        id,
        name: name.into(),
        site: site.into(),
        kind: if site == "wit" { "witness" } else { "proxy" }.into(),
        since_ms: NOW_MS - 300 * MINUTE_MS,
        version: "1.2.3".into(),
        ..Default::default()
    });

    let upstream = |site: &str, address: &str, announced: &str| v1::UpstreamState {
        name: format!("{site}-meet-1"),
        site: site.into(),
        address: address.into(),
        verdict: v1::Verdict::Healthy.into(),
        since_ms,
        announced_ip: announced.into(),
        announced_since_ms: since_ms,
        expected_ip: announced.into(),
        ..Default::default()
    };

    let primary = v1::RedisPrimary {
        node: 1,
        node_name: "gra-1".into(),
        site: "gra".into(),
        token: TOKEN,
        since_ms,
        paired: true,
        synchronous: true,
        synchronous_pending: false,
    };

    let change = v1::RedisMove {
        from: "sbg-1".into(),
        to: "gra-1".into(),
        why: "the primary does not respond".into(),
        began_ms: since_ms - 420,
        ended_ms: since_ms,
        loss: Some(v1::RedisLoss {
            bytes: 0,
            last_ns: Some(1_600_000_000),
        }),
        ..Default::default()
    };

    v1::State {
        cluster: "meet".into(),
        revision: 812,
        nodes: nodes.into(),
        upstreams: vec![
            upstream("gra", "10.1.0.11:3443", "192.0.2.10"),
            upstream("sbg", "10.2.0.11:3443", "198.51.100.10"),
        ],
        floating_ips: vec![v1::FloatingIpState {
            name: "public".into(),
            address: "203.0.113.10".into(),
            owner: Some(owner()),
            ..Default::default()
        }],
        redis: Some(v1::Redis {
            primary: Some(primary),
            changing: None,
            moves: vec![change],
        }),
        ..Default::default()
    }
}

fn health() -> v1::ClusterHealth {
    let members = NODES.map(|(id, ..)| v1::Member {
        id,
        votes: true,
        leads: id == 3,
        heard: Some(true),
        ..Default::default()
    });
    let probe = |by: &str| v1::OutsideProbe {
        asked_by: by.into(),
        node: Some(1),
        node_name: "gra-1".into(),
        token: TOKEN,
        ..Default::default()
    };

    let server = |name: &str, primary: bool| v1::RedisServer {
        node_name: name.into(),
        primary,
        linked: true,
        behind_bytes: (!primary).then_some(96),
        keys: 1_204,
        version: "7.0.15".into(),
        ..Default::default()
    };

    v1::ClusterHealth {
        leader_name: "wit-1".into(),
        members: members.into(),
        tolerated_failures: Some(1),
        headline: Some(v1::Headline {
            severity: v1::Severity::Good.into(),
            text: "Served, and ready to fail over".into(),
        }),
        truths: vec![v1::FloatingIpTruth {
            floating_ip: "public".into(),
            held_by: vec![v1::Holder {
                node: 1,
                node_name: "gra-1".into(),
                token: TOKEN,
            }],
            outside: vec![probe("sbg-1"), probe("wit-1")],
            ..Default::default()
        }],
        redis: vec![server("gra-1", true), server("sbg-1", false)],
        ..Default::default()
    }
}

fn explanation() -> v1::Explanation {
    v1::Explanation {
        floating_ip: "public".into(),
        by_leader: true,
        owner: Some(v1::OwnerExplanation {
            owner: Some(owner()),
            operation: 640,
            kind: v1::OperationKind::Failover.into(),
            reason: v1::MoveReason::OwnerSilent.into(),
            last_grant_age_ms: Some(35),
            heard: true,
        }),
        failover: Some(v1::Forecast {
            possible: Some(true),
            target: 2,
            target_name: "sbg-1".into(),
            after_crash_ms: 60,
            after_silence_ms: 3_100,
            after_silence_moves: 3,
            ..Default::default()
        }),
        candidates: vec![v1::Candidate {
            node_name: "sbg-1".into(),
            rank: Some(0),
            ..Default::default()
        }],
        tolerated_failures: Some(1),
        ..Default::default()
    }
}

fn samples() -> [(&'static str, SampleCluster); 2] {
    [
        ("healthy", SampleCluster::healthy()),
        ("degraded", SampleCluster::degraded()),
    ]
}

#[test]
fn explain_shows_the_owner_and_its_successor() {
    for (
        name,
        SampleCluster {
            state, explanation, ..
        },
    ) in samples()
    {
        let screen = [
            explain::text(&explanation),
            explain::announced_text(&state.upstreams),
        ]
        .join("\n");
        assert_screen(&format!("explain-{name}"), &screen);
    }
}

#[test]
fn redis_show_lists_servers_and_changes() {
    for (name, SampleCluster { state, health, .. }) in samples() {
        let screen = redis::text(&state.redis.unwrap(), &health.redis, &health.redis_problems);
        assert_screen(&format!("redis-show-{name}"), &screen);
    }
}

#[test]
fn a_plan_shows_steps_rules_and_the_refusal() {
    let step = |step: v1::Step, what: &str, at_most_ms| v1::PlannedStep {
        step: step.into(),
        what: what.into(),
        at_most_ms,
    };

    let rule = |rule: &str, satisfied, overridden, detail: &str| v1::RuleResult {
        rule: rule.into(),
        satisfied,
        overridden,
        detail: detail.into(),
    };

    let plan = v1::Plan {
        floating_ip: "public".into(),
        kind: v1::OperationKind::Switchover.into(),
        from_name: "gra-1".into(),
        target_name: "sbg-1".into(),
        steps: vec![
            step(
                v1::Step::Drain,
                "the owner accepts no new requests and finishes the running ones",
                5_000,
            ),
            step(
                v1::Step::Move,
                "the target gets the next token and the address",
                200,
            ),
            step(
                v1::Step::Verify,
                "another node reaches the address and sees the new token",
                3_000,
            ),
        ],
        rules: vec![
            rule("target-ready", true, false, "sbg-1 reports and is ready"),
            rule(
                "store-reachable",
                false,
                true,
                "sbg-1 does not reach the session store",
            ),
            rule(
                "target-healthy",
                false,
                false,
                "site sbg has 0 healthy upstreams; 2 are needed",
            ),
        ],
        refusal: "forbidden by target-healthy".into(),
        predicted_outage_ms: 40,
        predicted_from_moves: 5,
        rooms: Some(3),
        tunnels: Some(12),
        streams: 0,
        keeps_connections: false,
        stranded_tunnels: 0,
        failed_relays: Vec::new(),
        moves_media: false,
        other_receivers: Vec::new(),
        carried_connections: [("sbg-1".to_owned(), 3)].into(),
    };
    assert_screen("plan", &moves::plan_text(&plan));
}

#[test]
fn the_help_lists_commands_examples_and_exit_codes() {
    // The width would otherwise be that of the terminal in which the test runs.
    let help = CliArguments::command()
        .term_width(110)
        .try_get_matches_from(["twinsite", "--help"]);
    assert_screen("help", &help.unwrap_err().to_string());
}
