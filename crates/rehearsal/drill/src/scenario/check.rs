//! Parses and validates a scenario. Errors give the file, line, key and remedy.

use super::limit::Limit;
use super::network_fault::LossPercent;
use super::network_fault::NetworkFault;
use super::steps::{
    Action, Condition, Hosts, NetworkFaultStep, Processes, RepeatStep, ScenarioStep, SpecChange,
};
use super::target::{InstanceTarget, NodeTarget};
use super::topology::Family;
use super::{FORMAT_VERSION, NetworkRequirement, Scenario, StoreRequirement};
use std::fmt;
use std::ops::Range;
use std::time::Duration;
use twinsite_diagnostics::{Diagnostic, TextPosition, parse_toml};
use twinsite_model::{Profile, Timing};

/// The longest single pause or observation in a scenario.
const PAUSE_MAX: Duration = Duration::from_hours(1);

/// How often a step may be repeated.
const TIMES_MAX: u32 = 1_000;
/// Allowed size of a node's own file system. The database starts at a few MiB, and the file system
/// is in memory.
const DISK_MIB: std::ops::RangeInclusive<u32> = 8..=256;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct ScenarioError {
    pub file: String,
    /// The mistake.
    pub diagnostic: Diagnostic,
}

impl fmt::Display for ScenarioError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.diagnostic.in_file(&self.file))
    }
}

impl ScenarioError {
    /// Creates the error for a key, at a byte offset of the scenario's text.
    pub(crate) fn at(
        file: &str,
        text: &str,
        offset: Option<usize>,
        key: &str,
        message: String,
    ) -> Self {
        let position = offset.map(|offset| TextPosition::at(text, offset));
        Self {
            file: file.to_owned(),
            diagnostic: Diagnostic {
                position,
                key: Some(key.to_owned()),
                ..Diagnostic::new(message)
            },
        }
    }
}

pub(super) fn parse(file: &str, text: &str) -> Result<Scenario, Vec<ScenarioError>> {
    let scenario: Scenario = parse_toml(text).map_err(|diagnostic| {
        vec![ScenarioError {
            file: file.to_owned(),
            diagnostic,
        }]
    })?;

    let mut findings = Findings {
        file,
        text,
        errors: Vec::new(),
    };
    findings.check_scenario(&scenario);
    if findings.errors.is_empty() {
        Ok(scenario)
    } else {
        Err(findings.errors)
    }
}

/// The kinds of target that earlier steps have hit.
#[derive(Default)]
struct VictimKinds {
    nodes: bool,
    instances: bool,
}

struct Findings<'a> {
    file: &'a str,
    text: &'a str,
    errors: Vec<ScenarioError>,
}

impl Findings<'_> {
    fn add(&mut self, span: Option<Range<usize>>, key: &str, problem: impl Into<String>) {
        self.errors.push(ScenarioError::at(
            self.file,
            self.text,
            span.map(|span| span.start),
            key,
            problem.into(),
        ));
    }

    /// Finds a key's position by its name, for values that carry no span.
    fn find(&self, key: &str) -> Option<Range<usize>> {
        let at = self.text.lines().scan(0, |offset, line| {
            let start = *offset;
            *offset += line.len() + 1;
            Some((start, line))
        });
        let is_key = |line: &str| {
            line.trim_start()
                .strip_prefix(key)
                .is_some_and(|rest| rest.trim_start().starts_with('='))
        };
        at.into_iter()
            .find(|(_, line)| is_key(line))
            .map(|(start, line)| start..start + line.len())
    }

    fn check_scenario(&mut self, scenario: &Scenario) {
        let version = *scenario.version.get_ref();
        if version != FORMAT_VERSION {
            let problem = format!(
                "{version}: this program reads version {FORMAT_VERSION}; use a newer program, \
                 or write the older format"
            );
            self.add(Some(scenario.version.span()), "version", problem);
        }

        let name = scenario.name.get_ref();
        let well_formed = !name.is_empty()
            && name.len() <= 64
            && name
                .bytes()
                .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-');
        if !well_formed {
            self.add(
                Some(scenario.name.span()),
                "name",
                "use 1 to 64 characters from a-z, 0-9 and `-`",
            );
        }
        self.check_numbers(scenario);
        self.check_steps(scenario);
    }

    fn check_numbers(&mut self, scenario: &Scenario) {
        for (key, value) in [
            ("nodes_per_site", scenario.topology.nodes_per_site),
            ("instances_per_site", scenario.topology.instances_per_site),
        ] {
            if !(1..=8).contains(&value) {
                self.add(self.find(key), key, format!("{value}: use 1 to 8"));
            }
        }

        let load = &scenario.load;
        for (key, value, max) in [
            ("http_clients", load.http_clients, 500),
            ("participants", load.participants, 5_000),
            ("rooms", load.rooms, 5_000),
        ] {
            if value > max {
                self.add(self.find(key), key, format!("{value}: use at most {max}"));
            }
        }

        if load.logins && !scenario.topology.managed_redis {
            let problem = "sessions need a Redis; set topology.managed_redis = true";
            self.add(self.find("logins"), "logins", problem);
        }

        let limits = &scenario.limits;
        let in_lab = &scenario.limits_in_lab;
        for (key, limit) in [
            ("logins_lost", limits.logins_lost.or(in_lab.logins_lost)),
            (
                "participants_lost",
                limits.participants_lost.or(in_lab.participants_lost),
            ),
        ] {
            if limit.is_some() && !load.logins {
                self.add(
                    self.find(key),
                    key,
                    "participants do not log in; set load.logins = true",
                );
            }
        }

        if load.participants > 0 && load.rooms == 0 {
            self.add(
                self.find("rooms"),
                "rooms",
                "0: participants need at least one room",
            );
        }

        for (key, value, min) in [
            ("http_pause", load.http_pause.0, 1),
            ("connect_every", load.connect_every.0, 1),
            ("say_every", load.say_every.0, 10),
            ("silence_max", load.silence_max.0, 100),
            ("reconnect", load.reconnect.0, 1),
        ] {
            if value < Duration::from_millis(min) || value > PAUSE_MAX {
                self.add(self.find(key), key, format!("use {min}ms to 1h"));
            }
        }

        if scenario.topology.family == Family::Ipv6
            && scenario.guards.network != NetworkRequirement::Lab
        {
            let problem = "loopback addresses are IPv4 only; set guards.network = \"lab\"";
            self.add(self.find("family"), "family", problem);
        }

        if scenario.topology.provider.is_some() {
            let problem = match (scenario.guards.network, scenario.topology.family) {
                (NetworkRequirement::Any, _) => {
                    Some("packets are routed in a lab only; set guards.network = \"lab\"")
                }
                (_, Family::Ipv6) => {
                    Some("the provider routes only IPv4 addresses; remove topology.family")
                }
                _ => None,
            };

            if let Some(problem) = problem {
                self.add(
                    self.find("[topology.provider]")
                        .or_else(|| self.find("provider")),
                    "provider",
                    problem,
                );
            }
        }

        if let Some(mib) = scenario.topology.disk_mib {
            let problem = if scenario.guards.network != NetworkRequirement::Lab {
                Some(
                    "nodes have file systems of their own in a lab only; set guards.network = \
                     \"lab\""
                        .to_owned(),
                )
            } else if !DISK_MIB.contains(&mib) {
                Some(format!(
                    "{mib}: use {} to {}",
                    DISK_MIB.start(),
                    DISK_MIB.end()
                ))
            } else {
                None
            };
            if let Some(problem) = problem {
                self.add(self.find("disk_mib"), "disk_mib", problem);
            }
        }

        let limits = &scenario.limits;
        let in_lab = &scenario.limits_in_lab;
        let websocket = [
            (
                "websocket_gap",
                limits.websocket_gap.is_some() || in_lab.websocket_gap.is_some(),
            ),
            (
                "tunnels_back",
                limits.tunnels_back.is_some() || in_lab.tunnels_back.is_some(),
            ),
        ];

        for (key, limited) in websocket {
            if limited && load.participants == 0 {
                self.add(
                    self.find(key),
                    key,
                    "there are no participants; set load.participants",
                );
            }
        }
    }

    fn check_steps(&mut self, scenario: &Scenario) {
        if scenario.steps.is_empty() {
            self.add(None, "step", "missing; write at least one [[step]]");
        }
        let mut hit = VictimKinds::default();
        for (number, step) in scenario.steps.iter().enumerate() {
            let key = format!("step {}", number + 1);
            self.check_step(scenario, &step.span(), &key, step.get_ref(), &mut hit);
        }
    }

    fn check_step(
        &mut self,
        scenario: &Scenario,
        span: &Range<usize>,
        key: &str,
        step: &ScenarioStep,
        hit: &mut VictimKinds,
    ) {
        let needs_lab = scenario.guards.network != NetworkRequirement::Lab;
        let mut problem = |part: &str, problem: &str| {
            self.add(Some(span.clone()), &format!("{key}{part}"), problem);
        };
        if longest(&step.after) > PAUSE_MAX {
            problem(".after", "use at most 1h");
        }

        match &step.action {
            Action::Redis(_) if scenario.guards.store != StoreRequirement::OwnRedis => {
                problem(
                    ".do.redis",
                    "this step needs a dedicated Redis for the drill; set guards.store = \
                     \"own-redis\"",
                );
            }
            Action::Cut(cut) if cut.from == cut.to => {
                problem(".do.cut", "from and to are the same site");
            }
            Action::Shape(shaping) if shaping.from == shaping.to => {
                problem(".do.shape", "from and to are the same site");
            }
            Action::Shape(shaping) if shaping.loss_percent != LossPercent::ZERO && needs_lab => {
                let lossy = "packets are lost only in a lab; set guards.network = \"lab\"";
                problem(".do.shape.loss_percent", lossy);
            }
            Action::CutHost(_)
            | Action::NetworkFault(_)
            | Action::FreezeHost(_)
            | Action::FlushFirewall(_)
            | Action::ClosePort(_)
            | Action::OpenPort(_)
            | Action::EndCertificate(_)
                if needs_lab =>
            {
                problem(
                    ".do",
                    "nodes have hosts of their own in a lab only; set guards.network = \"lab\"",
                );
            }
            Action::NetworkFault(fault)
                if fault.kind == NetworkFault::NoUpstreams && scenario.topology.managed_redis =>
            {
                problem(
                    ".do.network-fault.kind",
                    "the upstreams run on the nodes' own hosts; remove topology.managed_redis",
                );
            }
            Action::Wait(wait) if wait.until == Condition::AlarmSent && needs_lab => {
                problem(
                    ".do.wait.until",
                    "only a lab receives notifications; set guards.network = \"lab\"",
                );
            }
            Action::EndCertificate(_) if !scenario.topology.https => {
                problem(
                    ".do",
                    "there is no certificate for clients; set topology.https = true",
                );
            }
            Action::Apply(SpecChange {
                interface: Some(_), ..
            }) if needs_lab => {
                problem(
                    ".do.apply.interface",
                    "there are interfaces in a lab only; set guards.network = \"lab\"",
                );
            }
            Action::FillDisk(_) | Action::FreeDisk(_) if scenario.topology.disk_mib.is_none() => {
                problem(
                    ".do",
                    "nodes share this machine's disk; set topology.disk_mib, as in 32",
                );
            }
            Action::Provider(_) | Action::HealProvider if scenario.topology.provider.is_none() => {
                let problem_of_plan = "no provider routes the address; set topology.provider, \
                     as in { api = \"ovh\" }";
                problem(".do.provider", problem_of_plan);
            }
            Action::Wait(wait)
                if wait.until.is_about_redis() && !scenario.topology.managed_redis =>
            {
                problem(
                    ".do.wait.until",
                    "this cluster manages no Redis; set topology.managed_redis = true",
                );
            }
            Action::Lead(leadership) if !names_leaders(&leadership.to) => {
                problem(
                    ".do.lead.to",
                    &format!(
                        "`{}` does not select a leader; write owner, owner-site, standby, \
                         other-site, witness or a name",
                        leadership.to
                    ),
                );
            }
            Action::Apply(change) if *change == SpecChange::default() => {
                problem(
                    ".do.apply",
                    "the change is empty; write one as in { policy = { failovers_max = 1 } }",
                );
            }
            Action::Repeat(repeat) => self.check_repeat(scenario, span, key, repeat, hit),
            _ => {}
        }
        self.check_targets(span, key, &step.action, hit);
    }

    fn check_repeat(
        &mut self,
        scenario: &Scenario,
        span: &Range<usize>,
        key: &str,
        repeat: &RepeatStep,
        hit: &mut VictimKinds,
    ) {
        let key = format!("{key}.do.repeat");
        if !(1..=TIMES_MAX).contains(&repeat.times) {
            let problem = format!("{}: use 1 to {TIMES_MAX}", repeat.times);
            self.add(Some(span.clone()), &format!("{key}.times"), problem);
        }

        if longest(&repeat.every) > PAUSE_MAX {
            self.add(
                Some(span.clone()),
                &format!("{key}.every"),
                "use at most 1h",
            );
        }

        if repeat.steps.is_empty() {
            self.add(
                Some(span.clone()),
                &format!("{key}.steps"),
                "missing; write at least one",
            );
        }

        for (number, step) in repeat.steps.iter().enumerate() {
            let key = format!("{key}.steps {}", number + 1);
            if let Action::Repeat(_) = step.action {
                self.add(
                    Some(span.clone()),
                    &key,
                    "a repeat step cannot be nested; write the steps out",
                );
            } else {
                self.check_step(scenario, span, &key, step, hit);
            }
        }
    }

    /// Checks that a step names a target, and that `victims` is not empty.
    fn check_targets(
        &mut self,
        span: &Range<usize>,
        key: &str,
        action: &Action,
        hit: &mut VictimKinds,
    ) {
        let (nodes, instances) = targets(action);
        let key = format!("{key}.do");
        if let Action::Kill(processes)
        | Action::Freeze(processes)
        | Action::Thaw(processes)
        | Action::Stop(processes)
        | Action::Start(processes) = action
            && *processes == Processes::default()
        {
            self.add(
                Some(span.clone()),
                &key,
                "selects no process; write nodes, guardians or instances",
            );
        }

        if nodes.contains(&&NodeTarget::Victims) && !hit.nodes {
            self.add(Some(span.clone()), &key, "no earlier step has hit a node");
        }

        if instances == Some(&InstanceTarget::Victims) && !hit.instances {
            self.add(
                Some(span.clone()),
                &key,
                "no earlier step has hit an instance",
            );
        }

        if !matches!(
            action,
            Action::Thaw(_) | Action::Start(_) | Action::FreeDisk(_) | Action::OpenPort(_)
        ) {
            hit.nodes |= !nodes.is_empty();
            hit.instances |= instances.is_some();
        }
    }
}

fn targets(action: &Action) -> (Vec<&NodeTarget>, Option<&InstanceTarget>) {
    match action {
        Action::Kill(processes)
        | Action::Freeze(processes)
        | Action::Thaw(processes)
        | Action::Stop(processes)
        | Action::Start(processes) => {
            let nodes = [&processes.nodes, &processes.guardians];
            (
                nodes.into_iter().flatten().collect(),
                processes.instances.as_ref(),
            )
        }
        Action::CutHost(Hosts { nodes })
        | Action::NetworkFault(NetworkFaultStep { nodes, .. })
        | Action::FreezeHost(Hosts { nodes })
        | Action::FlushFirewall(Hosts { nodes })
        | Action::ClosePort(Hosts { nodes })
        | Action::OpenPort(Hosts { nodes })
        | Action::EndCertificate(Hosts { nodes })
        | Action::FillDisk(Hosts { nodes })
        | Action::FreeDisk(Hosts { nodes }) => (vec![nodes], None),
        Action::Upstream(upstream) => (Vec::new(), Some(&upstream.instances)),
        _ => (Vec::new(), None),
    }
}

/// Whether the leadership can be transferred to this target.
fn names_leaders(target: &NodeTarget) -> bool {
    matches!(
        target,
        NodeTarget::Owner
            | NodeTarget::OwnerSite
            | NodeTarget::Standby
            | NodeTarget::OtherSite
            | NodeTarget::Witness
            | NodeTarget::Named(_)
    )
}

/// Returns the pause under the slower profile.
fn longest(pause: &Limit) -> Duration {
    pause.in_timing(&Timing::of(Profile::Wan))
}
