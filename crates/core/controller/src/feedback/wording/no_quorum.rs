//! What follows from a lost quorum for each address, as far as one node can tell.
//!
//! Only a quorum renews a lease. A routed address needs no lease, and by default is served without
//! a quorum. But only under a long lease do its Redis and new rooms work too.

use super::{ProblemText, address, list, runbooks};
use crate::report::OutsideView;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use twinsite_model::spec::{FloatingIpSpec, RouteSpec};
use twinsite_model::{FloatingIpName, LONG_LEASE, NodeId, SiteName, State};

/// The observations of a node that knows of no quorum.
#[derive(Debug, Clone)]
pub struct QuorumLoss {
    pub me: NodeId,
    pub voters: BTreeSet<NodeId>,
    /// The nodes that respond, this one included.
    pub heard: BTreeSet<NodeId>,
    /// This node's probes of the addresses.
    pub probes: BTreeMap<FloatingIpName, OutsideView>,
    /// Whether the probes are newer than the end of every lease that the last known quorum gave.
    pub have_leases_ended: bool,
    /// The time since this node last knew of a quorum.
    pub quorum_age: Option<Duration>,
    /// The addresses that this node serves under a long lease, each with the time that is left.
    pub long_leases: BTreeMap<FloatingIpName, Duration>,
}

/// A lost quorum for people.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuorumLossText {
    /// The effect on users.
    pub headline: String,
    pub problem: ProblemText,
    /// The addresses that nobody serves.
    pub unserved: Vec<FloatingIpName>,
    /// Whether a node still gets a lease, so that the others must have a quorum.
    pub is_only_cut_off: bool,
}

/// The effect of the lost quorum on one address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    /// The probe gets no response, or there is no probe and no reason to assume service.
    Down,
    /// This node cannot probe the address, and its owner does not respond.
    OwnerMissing(NodeId),
    /// The owner serves until its lease ends.
    Ending,
    /// The owner of a routed address serves without a quorum.
    Frozen(NodeId),
    /// The given node serves with a lease.
    Leased(NodeId),
    /// The owner serves under a long lease, of which this much is left.
    LongLease(NodeId, Option<Duration>),
}

impl QuorumLoss {
    fn fate(&self, state: &State, ip: &FloatingIpSpec) -> Fate {
        let owner = state.owner(&ip.name).map(|owner| owner.node);
        if let Some(fate) = self.under_long_lease(state, ip) {
            return fate;
        }

        match (self.probes.get(&ip.name), owner) {
            (Some(OutsideView::Answered { node, .. }), _) if ip.serves_without_quorum() => {
                Fate::Frozen(*node)
            }
            (Some(OutsideView::Answered { node, .. }), _)
                if self.have_leases_ended && !ip.reach().is_routed() =>
            {
                Fate::Leased(*node)
            }
            (Some(OutsideView::Answered { .. }), _) => Fate::Ending,
            (None, Some(owner)) if ip.reach().is_routed() && !self.heard.contains(&owner) => {
                Fate::OwnerMissing(owner)
            }
            (None, Some(owner)) if ip.serves_without_quorum() => Fate::Frozen(owner),
            (Some(OutsideView::Silent { .. }) | None, _) => Fate::Down,
        }
    }

    /// The owner knows the rest of its long lease. Another node estimates it, if the owner responds.
    fn under_long_lease(&self, state: &State, ip: &FloatingIpSpec) -> Option<Fate> {
        let owner = state.owner(&ip.name)?.node;
        if owner == self.me {
            return Some(Fate::LongLease(
                owner,
                Some(*self.long_leases.get(&ip.name)?),
            ));
        }

        let lease = state.long_leases.get(&ip.name)?;
        let responds = match self.probes.get(&ip.name) {
            Some(OutsideView::Answered { node, .. }) => *node == owner,
            Some(OutsideView::Silent { .. }) => false,
            None => self.heard.contains(&owner),
        };
        let left = self.quorum_age.map(|age| LONG_LEASE.saturating_sub(age));
        let may_hold = lease.ending.is_none() && left != Some(Duration::ZERO);
        (responds && may_hold).then_some(Fate::LongLease(owner, left))
    }

    /// Words each server for writes whose nodes are missing. Only a quorum could replace it.
    fn stranded_writers(&self, state: &State) -> Vec<String> {
        let Some(spec) = state.spec.as_deref() else {
            return Vec::new();
        };
        let is_missing = |site: &SiteName| {
            let mut nodes = spec.nodes.iter().filter(|node| node.site == *site);
            nodes.all(|node| !self.heard.contains(&node.id))
        };

        let routes = state.writers.iter().filter_map(|(route, writer)| {
            let site = &spec.upstream(&writer.upstream)?.site;
            is_missing(site).then(|| {
                format!(
                    "The route {route} is probably down: its writer is at {site}, and stays there"
                )
            })
        });

        let primary = state.redis.primary.as_ref().map(|primary| primary.node);
        let missing_primary = primary.filter(|node| !self.heard.contains(node));
        let redis = missing_primary.map(|node| {
            let node = state.node_name(node);
            format!("Redis is probably down: its primary is on {node}, and stays there")
        });
        routes.take(super::ITEMS_MAX).chain(redis).collect()
    }

    /// Words the lost quorum. Normally the leader judges which addresses are served. Without a
    /// leader, this node infers the fate of each address from its own probes.
    pub fn text(&self, state: &State) -> QuorumLossText {
        let name = |node: NodeId| state.node_name(node);
        let ips = state.spec.iter().flat_map(|spec| spec.service_ips());
        let fates: Vec<_> = ips
            .clone()
            .map(|ip| (address(state, &ip.name), self.fate(state, ip)))
            .collect();
        let down: Vec<_> = fates
            .iter()
            .filter(|(_, fate)| *fate == Fate::Down)
            .map(|(ip, _)| ip)
            .collect();

        // Only a quorum renews a lease. So if a node still has one, the quorum exists without this
        // node.
        let is_only_cut_off = fates
            .iter()
            .any(|(_, fate)| matches!(fate, Fate::Leased(_)));
        // The addresses that are down get no line here, because the headline lists them.
        let mut consequences: Vec<_> = fates
            .iter()
            .filter_map(|(ip, fate)| match fate {
                Fate::Down => None,
                Fate::OwnerMissing(node) => Some(format!(
                    "{ip} is probably down, because its owner {} is missing",
                    name(*node)
                )),
                Fate::Ending => Some(format!("{ip} stops when its owner's lease ends")),
                Fate::Frozen(node) => Some(format!(
                    "{} still serves {ip}, {}",
                    name(*node),
                    limits_without_lease(state)
                )),
                Fate::LongLease(node, left) => {
                    let minutes = left.map_or_else(
                        || format!("less than {}", LONG_LEASE.as_secs() / 60),
                        |left| (left.as_secs() / 60).to_string(),
                    );
                    Some(format!(
                        "{} serves {ip} for {minutes} more minutes",
                        name(*node)
                    ))
                }
                Fate::Leased(node) => Some(format!("{} still serves {ip}", name(*node))),
            })
            .take(super::ITEMS_MAX)
            .collect();

        // Without an outage, the first consequence moves into the headline.
        let headline = match down.len() {
            0 if consequences.is_empty() => "No quorum: the cluster cannot fail over".to_owned(),
            0 if is_only_cut_off => {
                format!("No quorum at {}: {}", name(self.me), consequences.remove(0))
            }
            0 => format!("No quorum: {}", consequences.remove(0)),
            _ => format!("DOWN: no quorum, and nobody serves {}", list(down)),
        };

        let missing: Vec<_> = self
            .voters
            .difference(&self.heard)
            .map(|node| name(*node))
            .collect();

        let all = self.voters.len();
        let needed = self.voters.len() / 2 + 1;
        let up = all - missing.len();
        let title = if missing.is_empty() {
            "The voters respond, but have no leader".to_owned()
        } else if up >= needed {
            format!(
                "{} missing: the other {up} voters respond, but have no leader",
                list(&missing)
            )
        } else {
            format!(
                "{} missing: {up} of {all} voters are up, and {needed} are needed",
                list(&missing)
            )
        };

        // The missing voters are a majority, and this node cannot tell whether they are down or
        // unreachable.
        if missing.len() >= needed && !is_only_cut_off {
            consequences.push(format!(
                "If the missing nodes are only cut off from {}, they have a quorum of their own",
                name(self.me)
            ));
        }

        if up >= needed {
            consequences.push("A full disk or a slow link can keep a voter from voting".to_owned());
        }

        let has_long_lease = fates
            .iter()
            .any(|(_, fate)| matches!(fate, Fate::LongLease(..)));
        if has_long_lease {
            consequences.extend(self.stranded_writers(state));
        }

        let remedy = if missing.is_empty() {
            "`journalctl -u twinsite-node` on their hosts shows the cause."
        } else if has_long_lease {
            "Before then, start one of them or repair its network. A restart of the owner's node \
             ends the service. Only if they are lost permanently, follow the runbook to `twinsite \
             recover`, which needs such a restart."
        } else {
            "Start them with `systemctl start twinsite-node`, or repair their network. \
             Only if they are lost permanently, run `twinsite recover` on a survivor."
        };
        let problem = ProblemText {
            title,
            effect: format!("{headline}."),
            remedy: remedy.to_owned(),
            consequences,
            runbook: runbooks::named("no-quorum"),
        };

        let unserved = ips
            .filter(|ip| self.fate(state, ip) == Fate::Down)
            .map(|ip| ip.name.clone())
            .collect();
        QuorumLossText {
            headline,
            problem,
            unserved,
            is_only_cut_off,
        }
    }
}

/// Words what an owner lacks that serves without any lease.
fn limits_without_lease(state: &State) -> &'static str {
    let spec = state.spec.as_deref();
    let has_redis = spec.is_some_and(|spec| !spec.redis.servers.is_empty());
    let has_rooms = spec.is_some_and(|spec| spec.routes.iter().any(RouteSpec::has_rooms));
    match (has_redis, has_rooms) {
        (true, true) => "but logins and new rooms fail",
        (true, false) => "but its Redis refuses all commands",
        (false, true) => "but new rooms fail",
        (false, false) => "and no node can take over",
    }
}
