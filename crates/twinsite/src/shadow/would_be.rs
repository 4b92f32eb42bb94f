//! The cluster that there would be: the controller as it is, and nodes that do at once what is agreed. Hosts and instances are as
//! they were seen. Pure.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use twinsite_controller::{
    CallId, Controller, Effect, FloatingIpView, Input, NodeReport, Notice, OutsideView, ProviderView,
    Release, ReleasedBy, Renewal, RenewalAnswer, RoutingView, StoreView, UpstreamView, election_order,
};
use twinsite_model::spec::SessionStoreKind;
use twinsite_model::{
    BootTime, ClusterSpec, Command, ErrandEnd, ErrandId, Event, FloatingIpName, Format, Incarnation, NodeId,
    OperationId, Outcome, Owner, Proposal, State, Step, Token, WallTime,
};

/// Hosts are not known by their lives here: one that comes back is the same.
const LIFE: Incarnation = Incarnation(1);
/// How long a provider takes to route an address elsewhere. OVH's moves take 20 to 90 s.
const ROUTING_TAKES: Duration = Duration::from_mins(1);

/// What is seen from one place.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Seen {
    /// Hosts that answer.
    pub hosts: BTreeSet<NodeId>,
    /// Instances, as far as they have been probed often enough.
    pub upstreams: Vec<UpstreamView>,
    /// Whether the addresses take connections today.
    pub addresses: BTreeMap<FloatingIpName, bool>,
}

/// What the cluster would say.
#[derive(Debug, Clone, PartialEq)]
pub enum Said {
    /// The controller's word.
    Notice(Notice),
    /// A move would be over.
    Ended {
        /// The address.
        ip: FloatingIpName,
        /// The move.
        operation: OperationId,
        /// How.
        outcome: Outcome,
    },
}

/// The cluster that there would be.
pub struct WouldBe {
    state: State,
    controller: Controller,
    leadership: Leadership,
    term: u64,
    index: u64,
    numbers: u64,
    hosts: BTreeSet<NodeId>,
    /// The renewal that is being asked for.
    asks: Option<(CallId, FloatingIpName, Token)>,
    granted: BTreeMap<FloatingIpName, (Token, BootTime)>,
    routes: BTreeMap<FloatingIpName, Route>,
    said: Vec<Said>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Leadership {
    Of(NodeId),
    Vacant { since: BootTime },
}

/// Where a provider would route an address.
#[derive(Debug, Clone, Default)]
struct Route {
    to: Option<NodeId>,
    /// What it was told last, and when it will have done that.
    under_way: Option<(NodeId, BootTime)>,
    ended: BTreeMap<NodeId, (ErrandId, ErrandEnd)>,
}

impl WouldBe {
    /// Nobody leads yet, and nobody holds anything.
    pub fn new(mut spec: ClusterSpec, now: BootTime, wall: WallTime) -> Self {
        // Here decisions are to be carried out.
        spec.policy.observe_only = false;
        let nodes: Vec<_> = spec.nodes.iter().map(|node| node.id).collect();
        let mut would_be = Self {
            state: State::default(),
            controller: Controller::new(nodes.first().copied().unwrap_or(NodeId(1))),
            leadership: Leadership::Vacant { since: now },
            term: 0,
            index: 0,
            numbers: 0,
            hosts: BTreeSet::new(),
            asks: None,
            granted: BTreeMap::new(),
            routes: BTreeMap::new(),
            said: Vec::new(),
        };
        would_be.agree(&Proposal::by_controller(wall, Command::ApplySpec { spec: Arc::new(spec) }));
        for node in nodes {
            let version = env!("CARGO_PKG_VERSION").to_owned();
            let life = Command::RecordLife { node, incarnation: LIFE, format_max: Format::NEWEST, version };
            would_be.agree(&Proposal::by_controller(wall, life));
        }
        would_be
    }

    /// What it would have agreed on.
    pub const fn state(&self) -> &State {
        &self.state
    }

    /// Time has passed, and this is seen now.
    pub fn step(&mut self, now: BootTime, wall: WallTime, seen: &Seen) -> Vec<Said> {
        self.hosts.clone_from(&seen.hosts);
        self.lead(now, wall);
        if let Leadership::Of(_) = self.leadership {
            for node in seen.hosts.clone() {
                let report = self.report(now, node, seen);
                self.tell(now, wall, Input::Report(report));
            }
            self.renew(now, wall);
            self.tell(now, wall, Input::Tick);
        }
        std::mem::take(&mut self.said)
    }

    /// Whether most of those who vote are heard.
    pub fn hears_a_quorum(&self) -> bool {
        let voters = self.state.spec.iter().flat_map(|spec| &spec.nodes).filter(|node| node.kind.votes());
        let (heard, all) = voters
            .fold((0, 0), |(heard, all), node| (heard + usize::from(self.hosts.contains(&node.id)), all + 1));
        heard > all / 2
    }

    /// Whether clients would be answered at an address.
    pub fn answers(&self, now: BootTime, ip: &FloatingIpName) -> bool {
        let Some(owner) = self.state.owner(ip).filter(|owner| !owner.revoked) else { return false };
        let lease = self.state.spec.as_ref().map(|spec| spec.timing().lease).unwrap_or_default();
        let granted = self.granted.get(ip);
        let may = granted.is_some_and(|(token, at)| *token == owner.token && now.since(*at) < lease);
        may && self.hosts.contains(&owner.node) && self.arrives_at(ip, owner.node)
    }

    fn arrives_at(&self, ip: &FloatingIpName, node: NodeId) -> bool {
        !self.is_routed(ip) || self.routes.get(ip).is_some_and(|route| route.to == Some(node))
    }

    fn is_routed(&self, ip: &FloatingIpName) -> bool {
        let named = self.state.spec.as_ref().and_then(|spec| spec.floating_ip(ip));
        named.is_some_and(|ip| ip.provider.is_routed())
    }

    /// A leader without a quorum, or whose host is gone, does not lead; the next one takes an election.
    fn lead(&mut self, now: BootTime, wall: WallTime) {
        let quorum = self.hears_a_quorum();
        match self.leadership {
            Leadership::Of(node) if quorum && self.hosts.contains(&node) => {}
            Leadership::Of(_) => {
                self.tell(now, wall, Input::LostLeadership);
                self.leadership = Leadership::Vacant { since: now };
            }
            Leadership::Vacant { since } => {
                let patience = self.state.spec.as_ref().map(|spec| spec.timing().election_max);
                let elected = election_order(&self.state).into_iter().find(|node| self.hosts.contains(node));
                if let Some(node) = elected
                    && quorum
                    && now.since(since) >= patience.unwrap_or_default()
                {
                    self.elect(now, wall, node);
                }
            }
        }
    }

    fn elect(&mut self, now: BootTime, wall: WallTime, node: NodeId) {
        self.controller = Controller::new(node);
        self.leadership = Leadership::Of(node);
        self.term += 1;
        self.tell(now, wall, Input::BecameLeader { term: self.term });
    }

    /// The controller is told something, and all that follows from it at once happens.
    fn tell(&mut self, now: BootTime, wall: WallTime, input: Input) {
        let mut inputs = VecDeque::from([input]);
        let mut successor = None;
        while let Some(input) = inputs.pop_front() {
            for effect in self.controller.step(now, wall, &self.state, input) {
                match effect {
                    Effect::Propose { ticket, proposal, .. } => {
                        let applied = self.agree(&proposal);
                        inputs.push_back(Input::ProposalDone { ticket, outcome: Ok(applied) });
                    }
                    Effect::StartRound { round } => {
                        inputs.push_back(Input::RoundDone { round, outcome: Ok(()) });
                    }
                    Effect::Notice(notice) => self.said.push(Said::Notice(notice)),
                    Effect::TransferLeadership { to } => successor = Some(to),
                    Effect::AnswerRenewal { call, answer: RenewalAnswer::Granted { .. } } => {
                        self.grant(now, call);
                    }
                    Effect::AnswerRenewal { .. } | Effect::AnswerOperator { .. } => {}
                }
            }
        }
        if let Some(node) = successor.filter(|node| self.hosts.contains(node)) {
            self.elect(now, wall, node);
        }
    }

    fn agree(&mut self, proposal: &Proposal) -> twinsite_model::Applied {
        self.index += 1;
        let applied = self.state.apply(self.index, proposal);
        for event in &applied.events {
            if let Event::OperationEnded { ip, operation, outcome } = event {
                self.said.push(Said::Ended { ip: ip.clone(), operation: *operation, outcome: *outcome });
            }
        }
        applied
    }

    /// Owners whose hosts live ask for more time, and let go when their right is gone.
    fn renew(&mut self, now: BootTime, wall: WallTime) {
        let owned = self.state.floating_ips.iter();
        let owned: Vec<_> = owned
            .filter_map(|(ip, entry)| Some((ip.clone(), entry.owner.clone()?)))
            .filter(|(_, owner)| self.hosts.contains(&owner.node))
            .collect();
        for (ip, Owner { node, incarnation, token, revoked, .. }) in owned {
            if revoked {
                let by = ReleasedBy::Holder;
                self.tell(now, wall, Input::Released(Release { ip, node, incarnation, token, by }));
            } else {
                let seq = self.number();
                let renewal = Renewal { ip: ip.clone(), node, incarnation, token, seq, holding: true };
                // Answered before the next one is asked.
                self.asks = Some((CallId(seq), ip, token));
                self.tell(now, wall, Input::Renew { call: CallId(seq), renewal });
            }
        }
    }

    fn grant(&mut self, now: BootTime, call: CallId) {
        if let Some((_, ip, token)) = self.asks.take_if(|asks| asks.0 == call) {
            self.granted.insert(ip, (token, now));
        }
    }

    fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    /// What a node would report that does all that is agreed.
    fn report(&mut self, now: BootTime, node: NodeId, seen: &Seen) -> NodeReport {
        let mut report = NodeReport::empty(node, LIFE, self.number());
        report.applied = self.state.revision;
        report.peers_heard.clone_from(&seen.hosts);
        let Some(spec) = self.state.spec.clone() else { return report };
        if spec.sessions.store != SessionStoreKind::Embedded {
            report.store = StoreView::Reachable;
        }
        if spec.node(node).is_some_and(|node| node.kind.serves()) {
            report.upstreams = Some(seen.upstreams.clone());
        }
        let addresses: Vec<_> = self.state.floating_ips.keys().cloned().collect();
        for ip in addresses {
            let view = self.view(now, node, &ip);
            report.floating_ips.insert(ip, view);
        }
        report
    }

    fn view(&mut self, now: BootTime, node: NodeId, ip: &FloatingIpName) -> FloatingIpView {
        let mut view = FloatingIpView::default();
        let Some(owner) = self.state.owner(ip).cloned() else { return view };
        if self.is_routed(ip) {
            let (routing, errand) = self.route(now, node, ip, owner.node);
            (view.routing, view.errand, view.provider) = (routing, errand, Some(ProviderView::Able));
        }
        if owner.node == node {
            view.held = Some(owner.token).filter(|_| !owner.revoked);
            let running = self.state.floating_ips.get(ip).and_then(|entry| entry.operation.as_ref());
            let drains = running.and_then(twinsite_model::Operation::current) == Some(Step::Drain);
            view.drained = Some(owner.token).filter(|_| drains);
        } else if self.hosts.contains(&owner.node) && self.arrives_at(ip, owner.node) {
            view.outside = Some(OutsideView::Answered { node: owner.node, token: owner.token });
        }
        view
    }

    /// The provider does what it is told, in its time; a node goes on its errand, and looks.
    fn route(
        &mut self,
        now: BootTime,
        node: NodeId,
        ip: &FloatingIpName,
        owner: NodeId,
    ) -> (Option<RoutingView>, Option<(ErrandId, ErrandEnd)>) {
        let route = self.routes.entry(ip.clone()).or_default();
        // Where it is routed today is not asked: the first owner is where it is.
        route.to.get_or_insert(owner);
        if let Some((to, _)) = route.under_way.take_if(|(_, done)| now >= *done) {
            route.to = Some(to);
        }
        let Some(entry) = self.state.floating_ips.get(ip) else { return (None, None) };
        let sent = entry.errand.as_ref().filter(|errand| errand.by == node);
        if let Some(errand) =
            sent.filter(|errand| route.ended.get(&node).is_none_or(|last| last.0 < errand.id))
        {
            let end = if errand.recalled { ErrandEnd::NotMade } else { ErrandEnd::Accepted };
            if end == ErrandEnd::Accepted {
                route.under_way = Some((errand.to, now + ROUTING_TAKES));
            }
            route.ended.insert(node, (errand.id, end));
        }
        let after = ErrandId(entry.errands.0 - u64::from(entry.errand.is_some()));
        let routing = RoutingView { to: route.to, busy: route.under_way.is_some(), after };
        (Some(routing), route.ended.get(&node).copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_model::spec::from_toml;

    const GRA: [NodeId; 2] = [NodeId(1), NodeId(2)];

    struct Watch {
        would_be: WouldBe,
        seen: Seen,
        now: Duration,
    }

    impl Watch {
        fn new(change: impl FnOnce(&mut ClusterSpec)) -> Self {
            let mut spec = from_toml(include_str!("../../../../deploy/example/cluster.toml")).unwrap();
            change(&mut spec);
            let well = |upstream: &twinsite_model::spec::UpstreamSpec| UpstreamView {
                age: Duration::ZERO,
                upstream: upstream.name.clone(),
                healthy: true,
                detail: String::new(),
            };
            let seen = Seen {
                hosts: spec.nodes.iter().map(|node| node.id).collect(),
                upstreams: spec.upstreams.iter().map(well).collect(),
                addresses: BTreeMap::new(),
            };
            let now = Duration::from_secs(1_000);
            let would_be = WouldBe::new(spec, BootTime(now), wall(now));
            let mut watch = Self { would_be, seen, now };
            watch.until(Duration::from_mins(2), Watch::answers);
            watch
        }

        /// How long it takes until something holds.
        #[track_caller]
        fn until(&mut self, within: Duration, holds: impl Fn(&Self) -> bool) -> Duration {
            let began = self.now;
            while !holds(self) {
                assert!(self.now < began + within, "in vain");
                self.now += Duration::from_millis(50);
                self.would_be.step(BootTime(self.now), wall(self.now), &self.seen);
            }
            self.now.saturating_sub(began)
        }

        fn answers(&self) -> bool {
            self.would_be.answers(BootTime(self.now), &"public".parse().unwrap())
        }

        fn owner(&self) -> NodeId {
            self.would_be.state().owner(&"public".parse().unwrap()).unwrap().node
        }
    }

    fn wall(now: Duration) -> WallTime {
        WallTime(1_800_000_000_000).plus(now)
    }

    #[test]
    fn a_lost_site_is_left_after_a_lease() {
        let mut watch = Watch::new(|_| {});
        assert!(GRA.contains(&watch.owner()), "the preferred site has it first");
        watch.seen.hosts.retain(|node| !GRA.contains(node));
        watch.until(Duration::from_secs(1), |watch| !watch.answers());
        let away = watch.until(Duration::from_secs(20), Watch::answers);
        assert!(!GRA.contains(&watch.owner()));
        let wait = watch.would_be.state().spec.as_ref().unwrap().timing().wait();
        assert!(away <= wait + Duration::from_secs(1), "{away:?}");
    }

    #[test]
    fn instances_that_are_all_ill_move_the_address() {
        let mut watch = Watch::new(|_| {});
        for upstream in &mut watch.seen.upstreams {
            upstream.healthy = !upstream.upstream.as_str().starts_with("gra");
        }
        watch.until(Duration::from_mins(1), |watch| !GRA.contains(&watch.owner()) && watch.answers());
    }

    #[test]
    fn whoever_hears_no_quorum_decides_nothing() {
        let mut watch = Watch::new(|_| {});
        let owner = watch.owner();
        watch.seen.hosts = BTreeSet::from([NodeId(5)]);
        let end = watch.now + Duration::from_mins(5);
        watch.until(Duration::from_mins(6), |watch| watch.now >= end);
        assert!(!watch.would_be.hears_a_quorum());
        assert_eq!(watch.owner(), owner);
        watch.seen.hosts = (1..=5).map(NodeId).collect();
        watch.until(Duration::from_mins(1), Watch::answers);
    }

    #[test]
    fn a_provider_takes_its_time() {
        let mut watch = Watch::new(|spec| {
            let routed = include_str!("../../../../deploy/example/cluster.toml").replace(
                "provider = \"netlink\"\ninterface = \"eth0\" ",
                "provider = \"ovh\"\ninterface = \"lo\" ",
            );
            let text = (1..=4).fold(routed, |text, node| {
                let id = format!("id = {node}\n");
                text.replace(&id, &format!("{id}server = \"ns{node}.example\"\n"))
            });
            *spec = from_toml(&text).unwrap();
        });
        watch.seen.hosts.retain(|node| !GRA.contains(node));
        watch.until(Duration::from_secs(1), |watch| !watch.answers());
        let away = watch.until(Duration::from_mins(2), Watch::answers);
        assert!(away > ROUTING_TAKES, "{away:?}");
        assert!(!GRA.contains(&watch.owner()));
    }
}
