//! Interprets the responses of a cluster's nodes. `status`, `explain`, `top` and the console all
//! show these facts.

use crate::{convert, v1};

/// One node's own view. Only the leader has explanations and connections.
#[derive(Debug, Clone, Default)]
pub struct NodeView {
    pub response: v1::GetStateResponse,
    pub explanations: Vec<v1::Explanation>,
    pub connections: Vec<v1::NodeConnections>,
}

impl From<v1::GetStateResponse> for NodeView {
    fn from(response: v1::GetStateResponse) -> Self {
        Self {
            response,
            ..Self::default()
        }
    }
}

impl NodeView {
    pub fn leads(&self) -> bool {
        self.response.has_quorum
            && self
                .response
                .health
                .as_ref()
                .is_some_and(|it| it.leader == Some(it.node))
    }

    /// Returns a key that is greater for a newer view. A restored cluster counts its revisions
    /// again.
    pub fn recency(&self) -> impl Ord + use<> {
        let generation = self.response.state.as_ref().map(|state| state.generation);
        (
            self.response.has_quorum,
            generation,
            self.response.revision,
            self.leads(),
        )
    }

    fn term(&self) -> Option<u64> {
        self.response.health.as_ref().map(|health| health.term)
    }
}

/// The cluster according to the nodes that respond.
#[derive(Debug)]
pub struct ClusterView<'a> {
    /// The newest state.
    pub state: &'a v1::State,
    /// The response with that state.
    pub newest: &'a v1::GetStateResponse,
    /// The view of a leader that has a quorum.
    pub leader: Option<&'a NodeView>,
    /// The health that each responding node reports.
    pub healths: Vec<&'a v1::ClusterHealth>,
    /// The leader's view, or else the newest.
    best: &'a NodeView,
}

impl<'a> ClusterView<'a> {
    /// Returns `None` if no node has sent a state.
    pub fn of(views: impl IntoIterator<Item = &'a NodeView>) -> Option<Self> {
        let views: Vec<_> = views.into_iter().collect();
        let newest = *views.iter().max_by_key(|view| view.recency())?;

        // A leader that was just cut off still claims a quorum, but in an older term.
        let leaders = views
            .iter()
            .copied()
            .filter(|view| view.leads() && view.term() >= newest.term());

        let leader = leaders.max_by_key(|view| view.term());
        Some(Self {
            state: newest.response.state.as_ref()?,
            newest: &newest.response,
            leader,
            healths: views
                .iter()
                .filter_map(|view| view.response.health.as_ref())
                .collect(),
            best: leader.unwrap_or(newest),
        })
    }

    pub fn leader_health(&self) -> Option<&'a v1::ClusterHealth> {
        self.leader?.response.health.as_ref()
    }

    /// Returns the health according to the leader, or else to the node with the newest state.
    pub fn health(&self) -> Option<&'a v1::ClusterHealth> {
        self.best.response.health.as_ref()
    }

    pub fn member(&self, node: u64) -> Option<&'a v1::Member> {
        self.health()?
            .members
            .iter()
            .find(|member| member.id == node)
    }

    /// Whether a node is up: according to the leader, or else to the nodes that respond.
    pub fn is_up(&self, node: u64) -> bool {
        let responds = || {
            self.healths
                .iter()
                .any(|health| health.node == node || health.hears.contains(&node))
        };
        self.leader
            .and_then(|_| self.member(node)?.heard)
            .unwrap_or_else(responds)
    }

    /// Returns the number of connections that a host keeps from before a move or a reload, if it
    /// has any.
    pub fn carried(&self, node: u64) -> Option<u32> {
        self.member(node)?
            .carried_connections
            .filter(|count| *count > 0)
    }

    pub fn voters(&self) -> impl Iterator<Item = &'a v1::Member> + use<'a> {
        self.health()
            .into_iter()
            .flat_map(|health| &health.members)
            .filter(|member| member.votes)
    }

    /// Returns the names of the voters that are not up.
    pub fn missing_voters(&self) -> Vec<&'a str> {
        self.voters()
            .filter(|voter| !self.is_up(voter.id))
            .map(|voter| voter.name.as_str())
            .collect()
    }

    /// Returns what kernels, probes and providers report about an address.
    pub fn truth(&self, ip: &str) -> Option<&'a v1::FloatingIpTruth> {
        self.health()?
            .truths
            .iter()
            .find(|truth| truth.floating_ip == ip)
    }

    fn explanation(&self, ip: &str) -> Option<&'a v1::Explanation> {
        self.best
            .explanations
            .iter()
            .find(|explanation| explanation.floating_ip == ip)
    }

    /// Returns why an address is not routed to its committed owner, if that is the case.
    pub fn pending(&self, ip: &str) -> Option<&'a str> {
        Some(
            &self
                .explanation(ip)?
                .quiet
                .iter()
                .find(|quiet| quiet.code == "failover-pending")?
                .text,
        )
    }

    /// Returns what a failure of the owner would cause, if the leader knows it.
    pub fn forecast(&self, ip: &str) -> Option<&'a v1::Forecast> {
        self.explanation(ip)?
            .failover
            .as_ref()
            .filter(|forecast| forecast.possible.is_some())
    }

    /// Returns what the leader knows of each part of a client's path to an address.
    pub fn proofs(&self, ip: &str) -> &'a [v1::Proof] {
        self.explanation(ip).map_or(&[], |it| &it.proofs)
    }

    /// Returns the problems according to the leader, or to a node without a quorum.
    pub fn problems(&self) -> &'a [v1::Problem] {
        self.health().map_or(&[], |health| &health.problems)
    }

    /// Removes the reason at the end of a line if a problem states it already.
    pub fn without_known_reason<'t>(&self, line: &'t str) -> &'t str {
        let mut known = self
            .problems()
            .iter()
            .flat_map(|it| std::iter::once(&it.title).chain(&it.consequences));
        let Some((head, reason)) = line.split_once(": ") else {
            return line;
        };

        let is_quoted = known.any(|text| {
            text.rsplit_once(": ")
                .is_some_and(|(_, end)| reason.ends_with(end))
        });
        let mut repeating = self.problems().iter().flat_map(|it| &it.node_reasons);
        let is_known = is_quoted || repeating.any(|it| reason.ends_with(it));
        if is_known { head } else { line }
    }

    /// Returns the reasons against a failover as one line.
    pub fn why_no_failover(&self, forecast: &v1::Forecast) -> String {
        forecast
            .why_not
            .iter()
            .map(|line| self.without_known_reason(line))
            .collect::<Vec<_>>()
            .join("; ")
    }

    /// Whether a node other than the owner could take an address now, if an operator asked.
    pub fn has_able_standby(&self, ip: &v1::FloatingIpState) -> bool {
        let owner = ip.owner.as_ref().map(|owner| owner.node);
        let mut candidates = self
            .explanation(&ip.name)
            .into_iter()
            .flat_map(|it| &it.candidates);
        candidates.any(|it| Some(it.node) != owner && it.rank.is_some() && it.grade != "dead")
    }

    /// Returns the site at which a second entrance and its first both are. The loss of that site
    /// takes both.
    pub fn shared_site<'i>(&self, ip: &'i v1::FloatingIpState) -> Option<&'i str> {
        let first = self
            .state
            .floating_ips
            .iter()
            .find(|first| first.name == ip.joins)?;
        let site = &ip.owner.as_ref()?.site;
        (first.owner.as_ref()?.site == *site).then_some(site)
    }

    /// Returns the recorded outage of a whole address that still lasts.
    pub fn running_outage(&self, ip: &str) -> Option<&'a v1::Outage> {
        self.state
            .outages
            .iter()
            .filter(|outage| outage.route.is_none())
            .find(|outage| outage.floating_ip == ip && outage.ended_ms == 0)
    }

    /// Lists the sources that disagree with the committed owner.
    pub fn disagreements(&self, ip: &v1::FloatingIpState) -> Vec<String> {
        let Some(truth) = self.truth(&ip.name) else {
            return Vec::new();
        };

        let agreed = ip.owner.as_ref().map(|owner| owner.node);
        let held = truth
            .held_by
            .iter()
            .filter(|holder| Some(holder.node) != agreed);
        let held = held.map(|holder| {
            format!(
                "{} holds the address, but is not the owner",
                holder.node_name
            )
        });

        let answered = truth
            .outside
            .iter()
            .filter(|probe| probe.node.is_some() && probe.node != agreed);
        let answered = answered
            .map(|probe| format!("{} got a response from {}", probe.asked_by, probe.node_name));
        let silent = truth
            .outside
            .iter()
            .filter(|probe| probe.node.is_none() && agreed.is_some());
        let silent =
            silent.map(|probe| format!("{} got no answer: {}", probe.asked_by, probe.silent));
        let lossy = truth.outside.iter().filter(|probe| probe.lossy);
        let lossy = lossy.map(|probe| format!("many large probes of {} fail", probe.asked_by));
        held.chain(answered).chain(silent).chain(lossy).collect()
    }
}

impl v1::ClusterHealth {
    /// Returns the addresses whose clients may still arrive at a node. A leader before version
    /// 0.19.0 names none.
    pub fn addresses_reaching(&self, node: u64) -> impl Iterator<Item = &str> {
        let truths = self.truths.iter();
        truths
            .filter(move |truth| truth.receivers.contains(&node))
            .map(|truth| truth.floating_ip.as_str())
    }
}

impl v1::Operation {
    /// Returns the kind of move as people read it.
    pub fn title(&self) -> &'static str {
        let known = convert::kind(self.kind())
            .ok()
            .zip(convert::reason(self.reason()).ok());
        known.map_or("move", |(kind, reason)| kind.title(reason))
    }
}

impl v1::CheckHostsResponse {
    /// Returns a warning if hosts may still found a cluster. It is no difference, because a new
    /// cluster has it too.
    pub fn bootstrap_warning(&self) -> Option<String> {
        let founders: Vec<_> = self
            .hosts
            .iter()
            .filter(|host| host.bootstrap)
            .map(|host| &*host.node_name)
            .collect();
        (!founders.is_empty()).then(|| {
            format!(
                "{}: remove `bootstrap = true` from node.toml, or hosts that lose their disks \
                 can found a second cluster",
                founders.join(", ")
            )
        })
    }
}

impl v1::Outage {
    /// Returns its length so far.
    pub const fn length_ms(&self, now_ms: u64) -> u64 {
        (if self.ended_ms == 0 {
            now_ms
        } else {
            self.ended_ms
        })
        .saturating_sub(self.began_ms)
    }
}

impl v1::Spare {
    /// Returns where the spare is, as the end of a sentence.
    pub fn place(&self) -> String {
        let has_passed = |owner: &v1::Owner| {
            let mut own = self.rehearsals.iter().filter(|it| it.node == owner.node);
            own.any(|it| it.passed_ms.is_some() && it.failure.is_empty())
        };

        match (&self.operation, &self.owner) {
            (Some(operation), _) => format!("is moving to {}", operation.target_name),
            (None, Some(owner)) if has_passed(owner) => format!("rests at {}", owner.node_name),
            (None, Some(owner)) => format!("is assigned to {}", owner.node_name),
            (None, None) => "is at no node".to_owned(),
        }
    }
}

impl v1::Rehearsal {
    /// Describes the result. `age` words the time since a Unix time in milliseconds.
    pub fn text(&self, age: impl Fn(u64) -> String) -> String {
        let node = &self.node_name;
        let has_failed = !self.failure.is_empty();
        let took = self.took_ms.map_or_else(String::new, |ms| {
            let time = if ms < 10_000 {
                duration(ms)
            } else {
                format!("{} s", ms / 1_000)
            };
            format!(", and the move took {time}")
        });

        match self.passed_ms {
            Some(at) if has_failed => {
                format!(
                    "{node} failed (it last passed {} ago): {}",
                    age(at),
                    self.failure
                )
            }
            None if has_failed => format!("{node} failed: {}", self.failure),
            Some(at) => format!("{node} passed {} ago{took}", age(at)),
            None => format!("{node} has not been tried yet"),
        }
    }
}

impl v1::Availability {
    /// Returns the share of the time in which the address was served.
    #[expect(
        clippy::cast_precision_loss,
        reason = "30 days have far fewer milliseconds than a float holds"
    )]
    pub fn percent(&self) -> f64 {
        100.0 - 100.0 * self.down_ms.min(self.window_ms) as f64 / self.window_ms.max(1) as f64
    }

    /// Describes the availability. It is rounded down, so that only a time without an outage has
    /// 100 %.
    pub fn text(&self) -> String {
        let window = duration(self.window_ms);
        if self.outages == 0 {
            return format!("100 % in the last {window}: no outage");
        }

        let bound = if self.at_least { "at most " } else { "" };
        // Further decimals matter only after leading nines.
        let scale = match self.percent() {
            ..99.0 => 1e1,
            99.0..99.9 => 1e2,
            99.9..99.99 => 1e3,
            _ => 1e4,
        };
        let percent = (self.percent() * scale).floor() / scale;
        let outages = if self.outages == 1 {
            "1 outage of".to_owned()
        } else {
            format!("{} outages, together", self.outages)
        };
        format!(
            "{bound}{percent} % in the last {window}: {outages} {}",
            outage_length(self.down_ms, self.at_least)
        )
    }
}

/// Formats a duration in its largest unit.
pub fn duration(ms: u64) -> String {
    match ms {
        0..1_000 => format!("{ms} ms"),
        1_000..10_000 => format!("{}.{} s", ms / 1_000, ms % 1_000 / 100),
        10_000..120_000 => format!("{} s", ms / 1_000),
        120_000..7_200_000 => format!("{} min", ms / 60_000),
        7_200_000..172_800_000 => format!("{} h", ms / 3_600_000),
        _ => format!("{} days", ms / 86_400_000),
    }
}

/// Formats the length of an outage, which may be a lower bound.
pub fn outage_length(ms: u64, at_least: bool) -> String {
    format!(
        "{}{}",
        if at_least { "at least " } else { "" },
        duration(ms)
    )
}

impl v1::Forecast {
    /// Describes the expected outages, each with its basis.
    pub fn outages(&self) -> String {
        let crash = prediction_basis(self.after_crash_moves);
        let silence = prediction_basis(self.after_silence_moves);
        let Self {
            after_crash_ms,
            after_silence_ms,
            ..
        } = self;
        format!(
            "about {after_crash_ms} ms after a crash ({crash}), {after_silence_ms} ms after \
             silence ({silence})"
        )
    }
}

/// Describes the connections that a host keeps from before a move or a reload.
pub fn carrying(count: u32) -> String {
    format!(
        "still carries {count} connection{}",
        if count == 1 { "" } else { "s" }
    )
}

/// Returns the host names of a floating IP that has records, or else its address.
pub fn address_or_records(address: &str, records: &[String]) -> String {
    if records.is_empty() {
        address.to_owned()
    } else {
        records.join(", ")
    }
}

/// Describes the basis of a prediction: the configured timings, or past moves.
pub fn prediction_basis(moves: u32) -> String {
    match moves {
        0 => "by the timings".to_owned(),
        1 => "based on 1 move".to_owned(),
        _ => format!("based on {moves} moves"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_generation_outranks_a_higher_revision() {
        let view = |generation, revision| {
            let state = Some(v1::State {
                generation,
                ..v1::State::default()
            });
            NodeView::from(v1::GetStateResponse {
                state,
                revision,
                ..v1::GetStateResponse::default()
            })
        };
        assert_eq!(
            ClusterView::of(&[view(2, 5), view(1, 900)])
                .unwrap()
                .newest
                .revision,
            5
        );
    }
}
