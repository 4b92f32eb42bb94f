//! The words for headlines, problems and alarms. Every display and every notification uses these.
//!
//! The newest change of the specification is mentioned beside a problem that it can have caused.

mod alarms;
mod no_quorum;
mod runbooks;

pub use alarms::{NodeNameLookup, consequence, describe_alarm};
pub use no_quorum::{QuorumLoss, QuorumLossText};

use super::headline::{Headline, Severity, Summary};
use super::notice::{Alarm, Drift};
use super::problems::{Cause, ProbeFailure, Problem, Repair};
use crate::report::ProbeReply;
use std::fmt::Display;
use twinsite_model::spec::diff;
use twinsite_model::{FloatingIpName, NodeId, RouteId, State, UpstreamName, Verdict};

/// Maximum number of names in one line, and of consequences of one problem.
const ITEMS_MAX: usize = 5;

/// A problem for people. Commands stand between backticks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProblemText {
    /// The cause, without a full stop.
    pub title: String,
    /// The effect on users, as a sentence.
    pub effect: String,
    /// The next step, as a sentence.
    pub remedy: String,
    /// Further effects of the cause.
    pub consequences: Vec<String>,
    /// The page and heading of the manual that explain the repair.
    pub runbook: String,
}

impl Summary {
    /// Words the headline: the effect on users. An outage lists the unserved addresses, and names
    /// another entrance if one is still served.
    pub fn headline_text(&self, state: &State) -> String {
        match &self.headline {
            Headline::NotServed(ip) => {
                let others = self
                    .problems
                    .iter()
                    .flat_map(|problem| &problem.unserved)
                    .filter(|other| *other != ip);
                down(state, std::iter::once(ip).chain(others))
                    + &self.other_entrance(state, ip).unwrap_or_default()
            }
            Headline::AwaitsStart => {
                "The cluster is set up, and waits for its upstreams".to_owned()
            }
            Headline::RoutesDown(routes) => routes_down(routes),
            Headline::ProbesFail(route) => {
                format!("All probes of {route} fail, and no client has confirmed it yet")
            }
            Headline::NewLeader(node) => format!(
                "The new leader {} awaits the nodes' reports",
                state.node_name(*node)
            ),
            Headline::NoCertificate => "HTTPS is not served: every handshake fails".to_owned(),
            Headline::Moving(ip, to) => format!("{ip} is moving to {}", state.node_name(*to)),
            // The general text of `consequence` would name neither the port nor the address.
            Headline::Alarm(Alarm::Drift {
                ip,
                what: Drift::PortSilent { port },
            }) => {
                format!(
                    "DOWN: port {port} of {} does not respond",
                    address(state, ip)
                )
            }
            Headline::Alarm(alarm) => consequence(alarm).trim_end_matches('.').to_owned(),
            Headline::Lossy(ip) => format!("{ip} is served only in part: many probes fail"),
            Headline::Unconfirmed => "No external probe confirms the service now".to_owned(),
            Headline::NoFailover => "Served, but a failover is not possible now".to_owned(),
            Headline::Problems(1) => "Served, with 1 problem".to_owned(),
            Headline::Problems(count) => format!("Served, with {count} problems"),
            Headline::AwaitsConfirmation(trial) => format!(
                "A change is on trial: test it, and run `twinsite spec confirm {trial}` to keep it"
            ),
            Headline::Ready => "Served, and ready to fail over".to_owned(),
            Headline::Healthy => "The cluster is healthy".to_owned(),
        }
    }

    /// Names the entrance that is left to the clients of an unserved address. The text continues a
    /// sentence that ends in "not served".
    fn other_entrance(&self, state: &State, ip: &FloatingIpName) -> Option<String> {
        let spec = state.spec.as_ref()?;
        let mut others = spec.other_entrances(spec.floating_ip(ip)?);
        let served = others.find(|other| self.served_entrances.contains(&other.name))?;
        Some(format!(
            "; only clients that reach {} are",
            address(state, &served.name)
        ))
    }

    /// Words a problem: its cause as the title, the effect on users, the further consequences and
    /// the remedy.
    pub fn problem_text(&self, state: &State, problem: &Problem) -> ProblemText {
        let is_first = self.problems.first() == Some(problem);
        let is_down = !problem.unserved.is_empty();

        // If the most important problem is an outage, the headline is its effect. The same holds
        // for a missing or faulty node that users do not notice. There the headline tells whether a
        // failover is still possible.
        let effect = match (&problem.cause, problem.conditions.first()) {
            _ if is_first && is_down && self.headline.severity() == Severity::Critical => {
                self.headline_text(state) + "."
            }
            _ if is_down => down(state, &problem.unserved) + ".",
            _ if !problem.down_routes.is_empty() => routes_down(&problem.down_routes) + ".",
            (
                Cause::Upstreams {
                    probe: Some(probe), ..
                },
                _,
            ) if probe.is_refuted => {
                "Clients are served, but the cluster cannot tell which upstream works.".to_owned()
            }
            _ if problem.has_unconfirmed_route => {
                "The upstreams still get the clients, which may or may not be served.".to_owned()
            }
            (
                Cause::Missing { .. }
                | Cause::Stopped { .. }
                | Cause::ClosedPort { .. }
                | Cause::Withdrawn(_)
                | Cause::NoFailover(_),
                _,
            ) if !problem.is_critical => self.headline_text(state) + ".",
            (Cause::NodeFault { .. } | Cause::Provider { .. }, _)
                if matches!(self.headline, Headline::NoFailover | Headline::Problems(_)) =>
            {
                self.headline_text(state) + "."
            }
            (Cause::Unstarted(_), _) => "They get no clients, and raise no alarm yet.".to_owned(),
            (Cause::Paused | Cause::OldFormat(_), _) => {
                "A failed owner is not replaced.".to_owned()
            }
            (Cause::NoCertificate { .. }, _) => {
                "Browsers reject the service without a valid certificate.".to_owned()
            }
            (Cause::Alarm(alarm), _) | (_, Some(alarm)) => consequence(alarm).to_owned(),
            // Single unhealthy upstreams raise no alarm.
            (_, None) => "An unhealthy upstream gets no new clients.".to_owned(),
        };

        let conditions = problem.conditions.iter();
        let mut consequences: Vec<_> = conditions
            .filter_map(|alarm| follows(state, &problem.cause, alarm))
            .collect();
        consequences.dedup();

        let more = consequences.len().saturating_sub(ITEMS_MAX);
        consequences.truncate(ITEMS_MAX);
        consequences.extend((more > 0).then(|| format!("{more} more")));
        if problem.follows_change {
            consequences.extend(change(state, problem));
        }

        ProblemText {
            title: problem.cause.title(state),
            effect,
            remedy: remedy(state, problem),
            consequences,
            runbook: runbooks::of(problem),
        }
    }
}

impl Cause {
    /// Words the cause, as a problem's title or as the reason for which a trial has failed.
    pub(crate) fn title(&self, state: &State) -> String {
        let names = |nodes: &[NodeId]| list(nodes.iter().map(|node| state.node_name(*node)));
        match self {
            Self::OldFormat(nodes) if nodes.is_empty() => {
                format!(
                    "The cluster is converting its data from format {}",
                    state.format.0
                )
            }
            Self::OldFormat(nodes) => format!(
                "The cluster does nothing while its data has format {}, and {} last ran another version",
                state.format.0,
                names(nodes)
            ),
            Self::NoFailover(why) => format!("A failover would not keep the service: {why}"),
            Self::Stopped { node, why } => format!("{} has stopped: {why}", state.node_name(*node)),
            Self::ClosedPort { node, callers } => {
                let spec = state.spec.as_ref().and_then(|spec| spec.node(*node));
                format!(
                    "{} runs, but its peer port {} is closed to {}",
                    state.node_name(*node),
                    spec.map(|it| it.peer.to_string()).unwrap_or_default(),
                    names(callers)
                )
            }
            Self::Withdrawn(nodes) => format!("The certificate of {} is withdrawn", names(nodes)),
            Self::Paused => state.pause.as_ref().map_or_else(String::new, |pause| {
                let reason = twinsite_diagnostics::one_line(&pause.reason);
                let reason = if reason.is_empty() {
                    String::new()
                } else {
                    format!(": {reason}")
                };
                format!(
                    "{} paused automatic moves until {}{reason}",
                    author(&pause.by),
                    pause.until.to_minute()
                )
            }),
            // `state.nodes` has only the nodes that have ever started.
            Self::Missing {
                nodes,
                tolerated: None,
            } if nodes.iter().all(|it| !state.nodes.contains_key(it)) => {
                format!("{} was added, but has not started yet", names(nodes))
            }
            Self::Missing { nodes, tolerated } => {
                let tolerance =
                    tolerated.map(|tolerated| format!("; {}", alarms::tolerance(tolerated)));
                format!(
                    "{}{} missing{}",
                    lost_site(state, nodes),
                    names(nodes),
                    tolerance.unwrap_or_default()
                )
            }
            Self::LongLease { holders, until } => format!(
                "{} is silent, but may still serve under a long lease; no successor takes over \
                 before {}",
                names(holders),
                until.to_minute()
            ),
            Self::Provider { ip, nodes, why } => {
                format!("{} cannot move {ip} at its provider: {why}", names(nodes))
            }
            Self::NoCertificate { .. } => {
                let error = state
                    .acme
                    .certificates
                    .values()
                    .find_map(|record| Some(&record.failure.as_ref()?.error));
                error.map_or_else(
                    || "There is no certificate yet".to_owned(),
                    |error| format!("There is no certificate: {error}"),
                )
            }
            Self::Upstreams { names, probe } => unhealthy(state, names, probe.as_ref()),
            Self::Unstarted(names) => format!("Not started yet: {}", list(names)),
            Self::NodeFault { nodes, why, .. } => {
                format!("{} cannot serve clients: {why}", names(nodes))
            }
            Self::Cached { ip, node } => format!(
                "DNS caches may still send clients of {ip} to {}, which does not serve",
                state.node_name(*node)
            ),
            // No running node has the address, but a move may have begun.
            Self::Vacant(ip) => match state
                .floating_ips
                .get(ip)
                .and_then(|entry| entry.operation.as_ref())
            {
                Some(operation) => {
                    format!(
                        "{ip} has not arrived at {} yet",
                        state.node_name(operation.target)
                    )
                }
                None => format!("No running node has {ip}"),
            },
            Self::Alarm(alarm) => describe_alarm(alarm, &|node| state.node_name(node)).0,
        }
    }
}

/// Words the operator's next step for a problem.
fn remedy(state: &State, problem: &Problem) -> String {
    let text = match &problem.cause {
        Cause::OldFormat(nodes) if nodes.is_empty() => "Wait a few seconds.",
        Cause::OldFormat(_) => {
            "Stop each node of another version. Then install this version on its host, and start \
             it again. The cluster serves as soon as a majority has this version, and no other \
             version runs."
        }
        Cause::NoFailover(_) => "`twinsite explain` lists all reasons.",
        Cause::LongLease { holders, .. } => {
            let names: Vec<_> = holders.iter().map(|it| state.node_name(*it)).collect();
            return format!(
                "If you have made sure that {} is powered off, `twinsite members attest-power-off \
                 {}` ends the wait.",
                list(&names),
                names.join(" ")
            );
        }
        Cause::Withdrawn(_) => {
            "`twinsite members remove NAME` takes such a node out of the quorum."
        }
        // A new leader does not know the certificate of a silent node.
        Cause::Missing { .. } if !state.withdrawn_certificates.is_empty() => {
            "Check the power and network of each missing host, and then `systemctl status \
             twinsite-node` there. A host whose certificate is withdrawn needs `twinsite members \
             remove NAME` instead."
        }
        Cause::Stopped { .. } => "`df` and `dmesg` on that host show the state of its disk.",
        Cause::ClosedPort { .. } => {
            "Open that TCP port to the other nodes, in the firewall of that host and in any before \
             it. `twinsite check --network` on another host tests it."
        }
        Cause::Paused => "`twinsite resume` ends the pause.",
        Cause::Missing { .. } => {
            "Check the power and network of each missing host, and then `systemctl status \
             twinsite-node` there."
        }
        Cause::Provider { .. } => {
            "After the repair, `twinsite check --all` shows whether a move would work."
        }
        Cause::NoCertificate { .. } => {
            "`twinsite certificate list` shows the order, and `twinsite certificate renew` \
             repeats it."
        }
        Cause::Upstreams {
            probe: Some(probe), ..
        } if let Some(keys) = helpful_keys(probe) => {
            return format!(
                "If the upstream works, correct the probe with {keys}. `twinsite upstream list` \
                 shows each probe."
            );
        }
        Cause::Upstreams { .. } => "`twinsite upstream list` shows each probe.",
        Cause::Unstarted(_) => {
            "Start them. If they run, `twinsite upstream list` shows each probe."
        }
        // For the remaining causes, a failover that would end the outage comes before the
        // diagnosis.
        _ if problem.repair == Some(Repair::Failover)
            && let Some(ip) = &problem.ip =>
        {
            return format!("`twinsite failover --ip {ip}` moves the address.");
        }
        Cause::NodeFault {
            certificate: Some(_),
            ..
        } => "`twinsite certificate list` shows each host's certificates.",
        Cause::NodeFault { .. } => "`twinsite explain` shows each candidate.",
        Cause::Cached { .. } => "Wait for the records' TTL; all other clients are served already.",
        Cause::Vacant(_) => "`twinsite explain` shows what the cluster waits for.",
        // Only an alarm's summary needs the names of nodes, and its remedy does not.
        Cause::Alarm(alarm) => describe_alarm(alarm, &|_| String::new()).1,
    };
    text.to_owned()
}

/// Returns the keys that repair a probe which may itself be wrong.
const fn helpful_keys(probe: &ProbeFailure) -> Option<&'static str> {
    match probe.reply {
        // Servers respond in these ways to a host name that they do not know.
        ProbeReply::Rejection(400 | 403 | 421) => Some("health.host or health.status"),
        ProbeReply::Rejection(_) => Some("health.path or health.status"),
        ProbeReply::Error if probe.is_refuted => Some("health.path, health.port or health.timeout"),
        ProbeReply::Error | ProbeReply::Unreached => None,
    }
}

/// Words an alarm as a consequence, without its reason. Returns `None` if the cause says as much.
fn follows(state: &State, cause: &Cause, alarm: &Alarm) -> Option<String> {
    let is_said = match (cause, alarm) {
        (Cause::Alarm(own), _) => own == alarm,
        (Cause::NodeFault { why: own, .. }, Alarm::NodeDegraded { why, .. }) => own == why,
        (Cause::ClosedPort { .. }, Alarm::NodeDegraded { kind, .. }) => {
            *kind == crate::FaultKind::Distance
        }
        (Cause::Stopped { .. }, Alarm::NodeDegraded { kind, .. }) => {
            *kind == crate::FaultKind::Disk
        }
        (Cause::Upstreams { .. }, Alarm::SiteUnhealthy { .. })
        | (Cause::NoCertificate { .. }, Alarm::CertificateNotRenewed { .. }) => true,
        _ => false,
    };

    match alarm {
        Alarm::RedundancyLost { .. }
        | Alarm::ProviderUnable { .. }
        | Alarm::NodeUnable { .. }
        | Alarm::NotServed { .. }
        | Alarm::Drift {
            what: Drift::OutsideSilent,
            ..
        } => None,
        _ if is_said => None,
        Alarm::RequestsFail { node, .. } => {
            Some(format!("Requests through {} fail", state.node_name(*node)))
        }
        _ => Some(describe_alarm(alarm, &|node| state.node_name(node)).0),
    }
}

/// Describes the newest change of the specification, and how it is undone.
fn change(state: &State, problem: &Problem) -> Option<String> {
    let undo = if state.running_trial().is_some() && problem.is_critical {
        "The trial undoes that if the problem lasts"
    } else if matches!(problem.repair, Some(Repair::Rollback(_))) {
        "`twinsite spec rollback` undoes that"
    } else {
        "`twinsite spec history` lists the changes"
    };

    let former = state.earlier_specs.back()?;
    let changes = diff::changes(&former.spec, state.wanted_spec()?);
    let more = if changes.len() > 1 {
        format!(" and {} more", changes.len() - 1)
    } else {
        String::new()
    };
    let by = author(&former.replaced_by);
    let at = former.until.to_minute();
    Some(format!(
        "It began after {by} changed the specification at {at}: {}{more}. {undo}",
        changes.first()?.key
    ))
}

/// Omits the role of a caller whose name is the same, as in `admin admin`.
fn author(by: &str) -> &str {
    by.split_once(' ')
        .filter(|(role, rest)| rest.split(' ').next() == Some(role))
        .map_or(by, |(_, rest)| rest)
}

fn unhealthy(state: &State, upstreams: &[UpstreamName], probe: Option<&ProbeFailure>) -> String {
    let example = probe.map(|probe| format!(" ({}: {})", probe.upstream, probe.detail));
    let may_be_wrong = probe.and_then(helpful_keys).is_some();

    let mut all = state.spec.iter().flat_map(|spec| &spec.upstreams);
    let subject = if may_be_wrong {
        format!("The probes of {} fail", list(upstreams))
    } else if all.all(|it| state.verdict(&it.name) == Verdict::Unhealthy) {
        "No upstream is healthy".to_owned()
    } else {
        format!("Unhealthy: {}", list(upstreams))
    };
    subject + &example.unwrap_or_default()
}

/// Returns the beginning of a title if the nodes are all of one site that serves.
fn lost_site(state: &State, nodes: &[NodeId]) -> String {
    let Some(spec) = &state.spec else {
        return String::new();
    };

    let is_lost = |site: &&twinsite_model::spec::SiteSpec| {
        let mut here = spec
            .nodes
            .iter()
            .filter(|node| node.site == site.name)
            .peekable();
        !site.witness && here.peek().is_some() && here.all(|node| nodes.contains(&node.id))
    };
    spec.sites
        .iter()
        .find(is_lost)
        .map(|site| format!("Site {} has no node: ", site.name))
        .unwrap_or_default()
}

fn down<'a>(state: &State, ips: impl IntoIterator<Item = &'a FloatingIpName>) -> String {
    let ips: Vec<_> = ips.into_iter().map(|ip| address(state, ip)).collect();
    format!(
        "DOWN: {} {} not served",
        list(&ips),
        if ips.len() == 1 { "is" } else { "are" }
    )
}

fn routes_down(routes: &[RouteId]) -> String {
    let verb = if routes.len() == 1 { "is" } else { "are" };
    // The leader lists only some routes, so their number is unknown.
    let more = if routes.len() > ITEMS_MAX {
        " and others"
    } else {
        ""
    };
    format!(
        "DOWN: {}{more} {verb} not served",
        list(routes.iter().take(ITEMS_MAX))
    )
}

fn address(state: &State, ip: &FloatingIpName) -> String {
    let spec = state.spec.as_ref().and_then(|spec| spec.floating_ip(ip));
    spec.map_or_else(|| ip.to_string(), |spec| format!("{ip} ({})", spec.label()))
}

fn list(names: impl IntoIterator<Item = impl Display>) -> String {
    let mut names = names.into_iter();
    let shown: Vec<_> = names
        .by_ref()
        .take(ITEMS_MAX)
        .map(|name| name.to_string())
        .collect();
    match names.count() {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}
