//! Finds the parts of a scenario that are not allowed on a live cluster.

use crate::scenario::{
    Action, Condition, LeaderRequirement, Limits, MoveDestination, NetworkRequirement,
    ReturnMethod, Scenario, ScenarioError, ScenarioStep, StoreRequirement,
};
use std::ops::Range;

/// Returns an error with file, position and key for each part of a scenario that a live cluster
/// does not allow. An empty result means that the scenario can run. `text` is the scenario's
/// source.
pub fn admissible(file: &str, text: &str, scenario: &Scenario) -> Vec<ScenarioError> {
    let mut findings = Findings {
        file,
        text,
        errors: Vec::new(),
    };
    let guards = &scenario.guards;
    if guards.store == StoreRequirement::OwnRedis {
        findings.add(
            None,
            "guards.store",
            "a drill may not break the Redis of a live cluster; run it in a lab",
        );
    }

    if guards.network == NetworkRequirement::Lab {
        findings.add(
            None,
            "guards.network",
            "the scenario needs a lab network; run it in a lab",
        );
    }

    if matches!(
        guards.leader,
        LeaderRequirement::Owner | LeaderRequirement::AtOwnerSite
    ) {
        let problem = "on a live cluster the leader may not be at the owner's site, where a \
             failure costs most; use any or away-from-owner-site";
        findings.add(None, "guards.leader", problem);
    }

    if scenario.way_back.by == ReturnMethod::Rebuild {
        findings.add(
            None,
            "return.by",
            "a drill may not rebuild a live cluster; run it in a lab",
        );
    }

    if scenario.expect.forced_recoveries > 0 {
        findings.add(
            None,
            "expect.forced_recoveries",
            "a drill may not force the recovery of a live cluster",
        );
    }

    for (number, step) in scenario.steps.iter().enumerate() {
        findings.check_step(
            &step.span(),
            &format!("step {}", number + 1),
            step.get_ref(),
        );
    }

    findings.errors
}

struct Findings<'a> {
    file: &'a str,
    text: &'a str,
    errors: Vec<ScenarioError>,
}

impl Findings<'_> {
    fn add(&mut self, span: Option<&Range<usize>>, key: &str, problem: &str) {
        self.errors.push(ScenarioError::at(
            self.file,
            self.text,
            span.map(|span| span.start),
            key,
            problem.to_owned(),
        ));
    }

    fn check_step(&mut self, span: &Range<usize>, key: &str, step: &ScenarioStep) {
        if let Action::Repeat(repeat) = &step.action {
            for (number, step) in repeat.steps.iter().enumerate() {
                self.check_step(span, &format!("{key}.do.repeat.steps {}", number + 1), step);
            }
        } else if let Err((part, why)) = allowed(&step.action) {
            self.add(Some(span), &format!("{key}.do.{part}"), why);
        }
    }
}

/// Checks whether an action is allowed. The error holds its key and the reason.
fn allowed(action: &Action) -> Result<(), (&'static str, &'static str)> {
    const PROCESS: &str = "a drill may not touch a live cluster's processes; run it in a lab, \
         or with `twinsite demo`";
    const NETWORK: &str =
        "a drill may not touch a live cluster's network; run it in a lab, or with `twinsite demo`";
    const HOST: &str = "a drill may not touch a live cluster's hosts; run it in a lab";
    const PROVIDER: &str =
        "a drill may not inject faults at a live cluster's provider; run it in a lab";
    const SPECIFICATION: &str = "a drill may not change the specification of a live cluster";

    match action {
        Action::Switchover(MoveDestination { refused: false, .. })
        | Action::Pause(_)
        | Action::Resume
        | Action::Lead(_)
        | Action::Repeat(_) => Ok(()),
        Action::Wait(wait) => match wait.until {
            Condition::Silent => Err((
                "wait.until",
                "a drill may not wait for an outage on a live cluster",
            )),
            Condition::AlarmSent => Err((
                "wait.until",
                "a drill may not wait for an alarm on a live cluster",
            )),
            Condition::VictimsUnhealthy | Condition::VictimsEnded => Err((
                "wait.until",
                "a drill on a live cluster injects no faults, so it has no victims",
            )),
            Condition::OwnerChanged
            | Condition::OwnerAtOtherSite
            | Condition::OwnerAtOwnerSite
            | Condition::Answering
            | Condition::Healthy
            | Condition::Led
            | Condition::ParticipantsBack
            | Condition::MovesEnded
            | Condition::RedisPaired
            | Condition::RedisAtOtherSite => Ok(()),
        },
        Action::Switchover(_) => Err((
            "switchover.refused",
            "if the move were accepted, it would affect real users; check it safely with \
             `twinsite switchover --plan`",
        )),
        Action::Failover(_) => Err((
            "failover",
            "a failover drains no connections, so users would notice it; use switchover, or run \
             it in a lab",
        )),
        Action::Kill(_) => Err(("kill", PROCESS)),
        Action::Freeze(_) => Err(("freeze", PROCESS)),
        Action::Thaw(_) => Err(("thaw", PROCESS)),
        Action::Stop(_) => Err(("stop", PROCESS)),
        Action::Start(_) => Err(("start", PROCESS)),
        Action::RestartRolling => Err(("restart-rolling", PROCESS)),
        Action::Upstream(_) => Err(("upstream", PROCESS)),
        Action::Provider(_) => Err(("provider", PROVIDER)),
        Action::HealProvider => Err(("heal-provider", PROVIDER)),
        Action::Redis(_) => Err(("redis", PROCESS)),
        Action::Cut(_) => Err(("cut", NETWORK)),
        Action::Isolate(_) => Err(("isolate", NETWORK)),
        Action::Shape(_) => Err(("shape", NETWORK)),
        Action::HealLinks => Err(("heal-links", NETWORK)),
        Action::CutHost(_) => Err(("cut-host", HOST)),
        Action::NetworkFault(_) => Err(("network-fault", HOST)),
        Action::FreezeHost(_) => Err(("freeze-host", HOST)),
        Action::FlushFirewall(_) => Err(("flush-firewall", HOST)),
        Action::ClosePort(_) => Err(("close-port", HOST)),
        Action::OpenPort(_) => Err(("open-port", HOST)),
        Action::EndCertificate(_) => Err(("end-certificate", HOST)),
        Action::FillDisk(_) => Err(("fill-disk", HOST)),
        Action::FreeDisk(_) => Err(("free-disk", HOST)),
        Action::ResetBreaker => Err((
            "reset-breaker",
            "the breaker of a live cluster must be closed by an operator who knows why it opened",
        )),
        Action::Apply(_) => Err(("apply", SPECIFICATION)),
        Action::Rollback => Err(("rollback", SPECIFICATION)),
        Action::Recover(_) => Err((
            "recover",
            "a drill may not force the recovery of a live cluster",
        )),
    }
}

/// Returns the scenario's limits that are not measured on a live cluster, where the drill has no
/// participants or keep-alive connections.
pub fn not_measured(limits: &Limits) -> Vec<&'static str> {
    [
        ("keep_alive_gap", limits.keep_alive_gap.is_some()),
        ("websocket_gap", limits.websocket_gap.is_some()),
        ("tunnels_back", limits.tunnels_back.is_some()),
        ("tunnels_lost", limits.tunnels_lost.is_some()),
        ("logins_lost", limits.logins_lost.is_some()),
        ("participants_lost", limits.participants_lost.is_some()),
    ]
    .into_iter()
    .filter_map(|(name, limited)| limited.then_some(name))
    .collect()
}

/// Returns the limits without those that are not measured.
pub(super) fn measured(limits: &Limits) -> Limits {
    Limits {
        keep_alive_gap: None,
        websocket_gap: None,
        tunnels_back: None,
        tunnels_lost: None,
        logins_lost: None,
        participants_lost: None,
        ..limits.clone()
    }
}
