//! Checks a drill's guards and previews its steps.

use super::admissible::not_measured;
use super::cluster::{LiveCluster, LiveStatus, PlannedMove};
use super::limits::lasts_at_most;
use super::roles::LiveRoles;
use crate::cluster_api::ClusterApiError;
use crate::scenario::{Action, LeaderRequirement, NodeTarget, Scenario, ScenarioStep};
use std::time::Duration;
use twinsite_model::drill::DRILL_LENGTH_MAX;
use twinsite_model::spec::{FloatingIpSpec, HumanDuration};
use twinsite_model::{ClusterSpec, NodeName, SiteName, Verdict};

/// Maximum number of steps listed in a preview.
const STEPS_MAX: usize = 200;

/// The reason why a drill cannot be previewed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PreviewError {
    /// A request to the cluster failed.
    #[error("the request to the cluster failed: {0}")]
    Api(#[from] ClusterApiError),
    /// The cluster's state allows no drill.
    #[error("{0}")]
    Cluster(String),
    /// The drill could last too long.
    #[error(
        "the drill could last {0}, and at most {limit} are allowed: use fewer repetitions or \
         shorter waits",
        limit = HumanDuration(DRILL_LENGTH_MAX)
    )]
    TooLong(HumanDuration),
    /// A step names a site or node that does not exist.
    #[error("step {step}: {problem}")]
    Step {
        /// The step's number, from 1.
        step: usize,
        /// Description of the problem.
        problem: String,
    },
}

/// The predicted course of a drill.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Preview {
    /// The scenario's name.
    pub name: String,
    /// The current owner of the address.
    pub owner: NodeName,
    pub owner_site: SiteName,
    /// The steps in order, including the return phase.
    pub steps: Vec<PreviewStep>,
    /// The preconditions that were checked.
    pub guards: Vec<Guard>,
    /// The drill's maximum duration.
    pub lasts_at_most: HumanDuration,
    /// Predicted time in which new connections would fail, summed over all moves.
    pub predicted_outage: Duration,
    /// Rooms whose participants would reconnect at each move.
    pub rooms: Option<u32>,
    /// Tunnels that would reconnect at each move.
    pub tunnels: Option<u32>,
    /// Whether the planned moves would keep those tunnels open.
    pub keeps_connections: bool,
    /// Limits of the scenario that are not measured here.
    pub not_measured: Vec<&'static str>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreviewStep {
    /// Description of the step.
    pub what: String,
    /// The site to which the step moves the address, if any.
    pub moves_to: Option<SiteName>,
}

/// A precondition of a drill, and its result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Guard {
    pub name: String,
    /// Whether this guard allows the drill.
    pub holds: bool,
    /// What the check has found, in one line.
    pub detail: String,
}

impl Preview {
    /// The guards that forbid the drill.
    pub fn failing(&self) -> impl Iterator<Item = &Guard> {
        self.guards.iter().filter(|guard| !guard.holds)
    }
}

/// Queries the cluster and returns a preview of the drill. Read-only. The scenario must be
/// admissible.
pub async fn prepare(
    scenario: &Scenario,
    spec: &ClusterSpec,
    ip: &FloatingIpSpec,
    live: &dyn LiveCluster,
) -> Result<Preview, PreviewError> {
    // Check the duration before expanding the steps, because it also bounds their number.
    let lasts_at_most = lasts_at_most(scenario, &spec.timing());
    if lasts_at_most.0 > DRILL_LENGTH_MAX {
        return Err(PreviewError::TooLong(lasts_at_most));
    }

    let status = live.live_status().await?;
    let places = LiveRoles::new(spec, ip, &status.cluster).map_err(PreviewError::Cluster)?;
    let steps = planned(scenario, &places)?;
    let mut guards = about_cluster(scenario, spec, &places, &status);
    let mut preview = Preview {
        name: scenario.name().to_owned(),
        owner: places.owner.clone(),
        owner_site: places.owner_site.clone(),
        steps: Vec::new(),
        guards: Vec::new(),
        lasts_at_most,
        predicted_outage: Duration::ZERO,
        rooms: None,
        tunnels: None,
        keeps_connections: false,
        not_measured: not_measured(&scenario.limits),
    };
    let moves = steps.iter().filter_map(|step| step.moves_to.as_ref());
    let count = u32::try_from(moves.clone().count()).unwrap_or(u32::MAX);

    // Plan a move to each target site. A move back to the current site cannot be planned before the
    // address has left it.
    let mut planned_sites: Vec<&SiteName> = Vec::new();
    for site in moves.filter(|site| **site != places.owner_site) {
        if planned_sites.contains(&site) {
            continue;
        }

        planned_sites.push(site);
        let plan = live.plan(site).await?;
        preview.predicted_outage = preview
            .predicted_outage
            .max(plan.outage.saturating_mul(count));
        preview.rooms = plan.rooms.or(preview.rooms);
        preview.keeps_connections =
            plan.keeps_connections && (preview.keeps_connections || preview.tunnels.is_none());
        preview.tunnels = plan.tunnels.or(preview.tunnels);
        guards.push(about_move(site, &plan));
    }

    if !planned_sites.is_empty() {
        guards.push(way_back(&places, &status));
    }
    preview.steps = steps;
    preview.steps.truncate(STEPS_MAX);
    preview.guards = guards;
    Ok(preview)
}

/// Returns the steps with repetitions expanded, plus the return phase.
fn planned(scenario: &Scenario, places: &LiveRoles) -> Result<Vec<PreviewStep>, PreviewError> {
    let mut steps = Vec::new();
    for (number, step) in scenario.steps().enumerate() {
        let problem = |problem| PreviewError::Step {
            step: number + 1,
            problem,
        };
        add(&mut steps, step, places).map_err(problem)?;
    }

    let at_end = steps.iter().rev().find_map(|step| step.moves_to.as_ref());
    if at_end.is_some_and(|site| *site != places.owner_site) {
        steps.push(PreviewStep {
            what: format!("return: switchover to {}", places.owner_site),
            moves_to: Some(places.owner_site.clone()),
        });
    }

    Ok(steps)
}

fn add(
    steps: &mut Vec<PreviewStep>,
    step: &ScenarioStep,
    places: &LiveRoles,
) -> Result<(), String> {
    let (what, moves_to) = match &step.action {
        Action::Switchover(destination) => {
            let site = places.site(&destination.to);
            let site = site.ok_or_else(|| format!("{}: there is no such site", destination.to))?;
            (format!("switchover to {site}"), Some(site))
        }
        Action::Lead(leadership) => {
            let named = matches!(leadership.to, NodeTarget::Named(_));
            if named && places.voters(&leadership.to, None).is_empty() {
                return Err(format!("{}: there is no such voter", leadership.to));
            }
            (format!("leadership to {}", leadership.to), None)
        }
        Action::Pause(duration) => (format!("pause for {duration}"), None),
        Action::Resume => ("resume".to_owned(), None),
        Action::Wait(wait) => (format!("wait until {}", wait.until.as_str()), None),
        Action::Repeat(repeat) => {
            for _ in 0..repeat.times {
                for step in &repeat.steps {
                    add(steps, step, places)?;
                }
            }
            return Ok(());
        }
        // `admissible` has already rejected this.
        _ => return Err("this action cannot be done on a live cluster".to_owned()),
    };

    steps.push(PreviewStep { what, moves_to });
    Ok(())
}

fn about_cluster(
    scenario: &Scenario,
    spec: &ClusterSpec,
    places: &LiveRoles,
    status: &LiveStatus,
) -> Vec<Guard> {
    let guard = |name: &str, holds, detail: String| Guard {
        name: name.to_owned(),
        holds,
        detail,
    };
    let mut guards = Vec::new();
    let wanted = scenario.topology.profile;
    if let Some(wanted) = wanted {
        let detail = format!(
            "the scenario requires {wanted}, and the cluster uses {}",
            spec.profile
        );
        guards.push(guard("profile", wanted == spec.profile, detail));
    }

    let leader = status.cluster.leader.as_ref();
    let leader_site = leader.and_then(|leader| places.site_of(leader));
    let (holds, placement) = match scenario.guards.leader {
        LeaderRequirement::AwayFromOwnerSite => (
            leader_site.is_some_and(|site| *site != places.owner_site),
            " away from the owner's site",
        ),
        LeaderRequirement::Witness => {
            let witnesses = places.voters(&NodeTarget::Witness, None);
            (
                leader.is_some_and(|leader| witnesses.contains(leader)),
                " on the witness",
            )
        }
        _ => (leader.is_some(), ""),
    };

    let name = leader.map_or("nobody", |leader| leader.as_str());
    let remedy = if holds {
        ""
    } else {
        "; transfer the leadership with `twinsite members lead`"
    };
    guards.push(guard(
        "leader",
        holds,
        format!("{name} leads; required: a leader{placement}{remedy}"),
    ));

    let moving = if status.cluster.moving {
        "a move is in progress"
    } else {
        "no move is in progress"
    };
    guards.push(guard(
        "address-rests",
        !status.cluster.moving,
        moving.to_owned(),
    ));

    let unheard: Vec<_> = places
        .nodes()
        .filter(|node| !status.cluster.heard.contains(*node))
        .collect();
    let names: Vec<_> = unheard.iter().map(|node| node.as_str()).collect();
    let detail = if unheard.is_empty() {
        "every node is reporting".to_owned()
    } else {
        format!("not heard: {}", names.join(", "))
    };
    guards.push(guard("nodes-heard", unheard.is_empty(), detail));
    guards
}

fn about_move(site: &SiteName, plan: &PlannedMove) -> Guard {
    let failing = plan.rules.iter().filter(|rule| !rule.holds);
    let failing: Vec<_> = failing
        .map(|rule| format!("{}: {}", rule.name, rule.detail))
        .collect();
    let detail = match (&plan.refusal, &plan.target) {
        (Some(refusal), _) if failing.is_empty() => refusal.clone(),
        (Some(_), _) => failing.join("; "),
        (None, Some(target)) => {
            let rules: Vec<_> = plan.rules.iter().map(|rule| rule.name.as_str()).collect();
            format!("to {target}; rules met: {}", rules.join(", "))
        }
        (None, None) => "no node at that site can take the address".to_owned(),
    };

    let holds = plan.refusal.is_none() && plan.target.is_some();
    Guard {
        name: format!("switchover-to-{site}"),
        holds,
        detail,
    }
}

/// Checks that the owner's site can take the address back, before the address leaves it.
fn way_back(places: &LiveRoles, status: &LiveStatus) -> Guard {
    let site = &places.owner_site;
    let upstreams = places.upstreams().filter(|(at, _)| *at == site);
    let healthy = upstreams
        .filter(|(_, name)| status.cluster.verdicts.get(*name) == Some(&Verdict::Healthy))
        .count();
    let wanted = places.healthy_upstreams_min();
    let detail = format!("site {site} has {healthy} healthy upstreams; {wanted} are needed");
    Guard {
        name: "way-back".to_owned(),
        holds: healthy >= wanted,
        detail,
    }
}
