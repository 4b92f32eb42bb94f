//! Interprets the responses of a cluster's nodes. `status`, `explain`, `top` and the console all show these facts.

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
        Self { response, ..Self::default() }
    }
}

impl NodeView {
    pub fn leads(&self) -> bool {
        self.response.has_quorum && self.response.health.as_ref().is_some_and(|it| it.leader == Some(it.node))
    }

    /// Returns a key that is greater for a newer view. A restored cluster counts its revisions again.
    pub fn recency(&self) -> impl Ord + use<> {
        let generation = self.response.state.as_ref().map(|state| state.generation);
        (self.response.has_quorum, generation, self.response.revision, self.leads())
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
        let leaders = views.iter().copied().filter(|view| view.leads() && view.term() >= newest.term());
        let leader = leaders.max_by_key(|view| view.term());
        Some(Self {
            state: newest.response.state.as_ref()?,
            newest: &newest.response,
            leader,
            healths: views.iter().filter_map(|view| view.response.health.as_ref()).collect(),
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
        self.health()?.members.iter().find(|member| member.id == node)
    }

    /// Whether a node is up: according to the leader, or else to the nodes that respond.
    pub fn is_up(&self, node: u64) -> bool {
        let responds =
            || self.healths.iter().any(|health| health.node == node || health.hears.contains(&node));
        self.leader.and_then(|_| self.member(node)?.heard).unwrap_or_else(responds)
    }

    /// Returns the number of connections that a host keeps from before a move or a reload, if it has any.
    pub fn carried(&self, node: u64) -> Option<u32> {
        self.member(node)?.carried_connections.filter(|count| *count > 0)
    }

    pub fn voters(&self) -> impl Iterator<Item = &'a v1::Member> + use<'a> {
        self.health().into_iter().flat_map(|health| &health.members).filter(|member| member.votes)
    }

    /// Returns the names of the voters that are not up.
    pub fn missing_voters(&self) -> Vec<&'a str> {
        self.voters().filter(|voter| !self.is_up(voter.id)).map(|voter| voter.name.as_str()).collect()
    }

    /// Returns what kernels, probes and providers report about an address.
    pub fn truth(&self, ip: &str) -> Option<&'a v1::FloatingIpTruth> {
        self.health()?.truths.iter().find(|truth| truth.floating_ip == ip)
    }

    fn explanation(&self, ip: &str) -> Option<&'a v1::Explanation> {
        self.best.explanations.iter().find(|explanation| explanation.floating_ip == ip)
    }

    /// Returns why an address is not routed to its committed owner, if that is the case.
    pub fn pending(&self, ip: &str) -> Option<&'a str> {
        Some(&self.explanation(ip)?.quiet.iter().find(|quiet| quiet.code == "failover-pending")?.text)
    }

    /// Returns what a failure of the owner would cause, if the leader knows it.
    pub fn forecast(&self, ip: &str) -> Option<&'a v1::Forecast> {
        self.explanation(ip)?.failover.as_ref().filter(|forecast| forecast.possible.is_some())
    }

    /// Lists the sources that disagree with the committed owner.
    pub fn disagreements(&self, ip: &v1::FloatingIpState) -> Vec<String> {
        let Some(truth) = self.truth(&ip.name) else { return Vec::new() };
        let agreed = ip.owner.as_ref().map(|owner| owner.node);
        let held = truth.held_by.iter().filter(|holder| Some(holder.node) != agreed);
        let held = held.map(|holder| format!("{} holds the address, but is not the owner", holder.node_name));
        let answered = truth.outside.iter().filter(|probe| probe.node.is_some() && probe.node != agreed);
        let answered =
            answered.map(|probe| format!("{} got a response from {}", probe.asked_by, probe.node_name));
        let silent = truth.outside.iter().filter(|probe| probe.node.is_none() && agreed.is_some());
        let silent = silent.map(|probe| format!("{} got no answer: {}", probe.asked_by, probe.silent));
        let lossy = truth.outside.iter().filter(|probe| probe.lossy);
        let lossy = lossy.map(|probe| format!("many large probes of {} fail", probe.asked_by));
        held.chain(answered).chain(silent).chain(lossy).collect()
    }
}

impl v1::Operation {
    /// Returns the kind of move as people read it.
    pub fn title(&self) -> &'static str {
        let known = convert::kind(self.kind()).ok().zip(convert::reason(self.reason()).ok());
        known.map_or("move", |(kind, reason)| kind.title(reason))
    }
}

impl v1::Forecast {
    /// Describes the expected outages, each with its basis.
    pub fn outages(&self) -> String {
        let (crash, silence) =
            (prediction_basis(self.after_crash_moves), prediction_basis(self.after_silence_moves));
        let Self { after_crash_ms, after_silence_ms, .. } = self;
        format!(
            "about {after_crash_ms} ms after a crash ({crash}), {after_silence_ms} ms after silence ({silence})"
        )
    }
}

/// Describes the connections that a host keeps from before a move or a reload.
pub fn carrying(count: u32) -> String {
    format!("still carries {count} connection{}", if count == 1 { "" } else { "s" })
}

/// Describes the basis of a prediction: the configured timings, or past moves.
pub fn prediction_basis(moves: u32) -> String {
    if moves == 0 { "by the timings".to_owned() } else { format!("based on {moves} moves") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_generation_outranks_a_higher_revision() {
        let view = |generation, revision| {
            let state = Some(v1::State { generation, ..v1::State::default() });
            NodeView::from(v1::GetStateResponse { state, revision, ..v1::GetStateResponse::default() })
        };
        assert_eq!(ClusterView::of(&[view(2, 5), view(1, 900)]).unwrap().newest.revision, 5);
    }
}
