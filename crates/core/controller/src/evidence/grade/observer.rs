//! The results of one node that probes an address from outside, in one form for all versions.
//!
//! That node is an *observer*, and a *far* one if its probes pass the router, as clients do.

use crate::evidence::view::View;
use crate::report::{
    NodeReport, ObserverView, OutsideView, PathFault, PathQuality, PathView, RoundTrip,
};
use twinsite_model::spec::{FloatingIpSpec, NodeSpec};
use twinsite_model::{BootTime, DisabledRule, NodeId, Owner};

/// Whether a node can probe an address from outside. Candidates for a routed address cannot,
/// because they have it bound locally.
pub(crate) fn can_probe(view: &View<'_>, ip: &FloatingIpSpec, node: &NodeSpec) -> bool {
    !ip.reach().is_routed_address()
        || view
            .spec
            .candidates(ip)
            .all(|candidate| candidate.id != node.id)
}

/// The part of a client's way that a probe covers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Distance {
    SameSite,
    OtherSite,
    BeyondRouter,
}

/// A kind of probe.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Probe {
    Port(u16),
    Large,
}

pub(super) struct Observer<'a> {
    pub(super) node: &'a NodeSpec,
    /// The basic result for the floating IP: the node and token that responded, or the error.
    pub(super) outside: &'a OutsideView,
    /// The detailed results: for each port, for large packets, and for the candidates' own
    /// addresses.
    pub(super) results: &'a ObserverView,
    /// Whether its failures count: it has a carrier, and reaches the owner as a peer.
    pub(super) has_link_to_owner: bool,
    /// The same, but one of its last few pings is enough.
    had_link_lately: bool,
    /// Time since which a port of the floating IP has been silent, on the leader's clock.
    pub(super) silent_since: Option<BootTime>,
    ip: &'a FloatingIpSpec,
    owner: Option<&'a Owner>,
    is_at_owner_site: bool,
}

impl<'a> Observer<'a> {
    /// Returns a node as an observer of an address, if the node has fresh results from outside. An
    /// observer without a carrier or without contact to the owner is returned too, with
    /// `has_link_to_owner` unset.
    pub(super) fn of(view: &View<'a>, ip: &'a FloatingIpSpec, node: &'a NodeSpec) -> Option<Self> {
        let owner = view.owner(&ip.name);
        let NodeReport {
            floating_ips,
            peers_heard,
            round_trips,
            ..
        } = view.contact(node.id).heard()?;

        // A node that has the address itself would only probe its own host.
        let is_owner = owner.is_some_and(|owner| owner.node == node.id);
        if is_owner || !can_probe(view, ip, node) {
            return None;
        }

        let seen = floating_ips.get(&ip.name)?;
        // The report gives a silence as a duration, which counts back from the report's receipt.
        let (reported_at, _) = view.leader_term.reports.latest(node.id)?;
        let has_carrier = !matches!(
            seen.path,
            PathView::Broken {
                fault: PathFault::NoCarrier,
                ..
            }
        );

        let answers = owner.is_some_and(|owner| peers_heard.contains(&owner.node));
        let round_trip = owner.and_then(|owner| round_trips.get(&owner.node));
        let answered_lately = answers || matches!(round_trip, Some(RoundTrip::Takes(_)));

        Some(Self {
            node,
            outside: seen.outside.as_ref()?,
            results: &seen.observer,
            has_link_to_owner: has_carrier && answers,
            had_link_lately: has_carrier && answered_lately,
            silent_since: seen.observer.silent_for.map(|time| reported_at - time),
            ip,
            owner,
            is_at_owner_site: owner.and_then(|owner| view.site_of(owner.node)) == Some(&node.site),
        })
    }

    /// Whether its failures of a probe count. A loss of packets also hits its pings to the owner.
    pub(super) const fn is_linked_for(&self, probe: Probe) -> bool {
        match probe {
            Probe::Port(_) => self.has_link_to_owner,
            Probe::Large => self.had_link_lately,
        }
    }

    /// Whether its probes pass the router, as the packets of clients do.
    pub(super) fn is_far(&self) -> bool {
        let is_beyond_router = self.results.beyond_router == Some(true);
        DisabledRule::FarObserversIgnored.hook(is_beyond_router, false)
    }

    /// A firewall may never have admitted a far observer. It then outweighs no other.
    pub(super) fn distance(&self, probe: Probe) -> Distance {
        if self.is_far() && self.at_address(probe) != PathQuality::Unreached {
            Distance::BeyondRouter
        } else if self.is_at_owner_site {
            Distance::SameSite
        } else {
            Distance::OtherSite
        }
    }

    pub(super) fn sees_owner(&self) -> bool {
        let (Some(owner), OutsideView::Answered { node, token }) = (self.owner, self.outside)
        else {
            return false;
        };

        // A spare name shares the listeners of the real name, which respond with that one's token.
        if self.ip.is_name() && self.ip.is_spare() {
            return *node == owner.node;
        }
        *token == owner.token
    }

    /// Returns the result of a probe of the floating IP.
    pub(super) fn at_address(&self, probe: Probe) -> PathQuality {
        let Probe::Port(port) = probe else {
            return self.results.quality;
        };

        match (self.outside, self.results.ports.get(&port)) {
            (OutsideView::Answered { .. }, _) if !self.sees_owner() => PathQuality::Unknown,
            // Another cluster responds.
            (OutsideView::Silent { port: None, .. }, Some(PathQuality::Good)) => {
                PathQuality::Silent
            }
            (_, Some(quality)) => *quality,
            (OutsideView::Answered { .. }, None) => PathQuality::Good,
            _ if self.results.has_reached => PathQuality::Silent,
            _ => PathQuality::Unreached,
        }
    }

    pub(super) fn fails(&self, probe: Probe) -> bool {
        match probe {
            Probe::Port(_) => matches!(
                self.at_address(probe),
                PathQuality::Silent | PathQuality::Unreached
            ),
            Probe::Large => self.at_address(probe).is_lossy(),
        }
    }

    /// Whether this observer is far, and loses large probes of the floating IP. Occasional failures
    /// count only if its probes of the candidates' own addresses fail too, which points to its
    /// uplink.
    pub(super) fn loses_packets_through_router(&self) -> bool {
        let is_unsteady_everywhere =
            self.results.quality == PathQuality::Unsteady && self.fails_everywhere(Probe::Large);
        self.is_far() && (is_unsteady_everywhere || self.fails(Probe::Large))
    }

    /// Returns the result of a probe of a candidate's own public address.
    pub(super) fn at_host(&self, host: NodeId, probe: Probe) -> PathQuality {
        let of_port = if let Probe::Port(port) = probe {
            self.results.candidate_ports.get(&(host, port))
        } else {
            None
        };
        of_port
            .or_else(|| self.results.candidates.get(&host))
            .copied()
            .unwrap_or_default()
    }

    /// Whether the last probe of a candidate's own address has failed. A verdict takes longer than
    /// the shortest delay of a move.
    pub(super) fn doubts_host(&self, host: NodeId, probe: Probe) -> bool {
        self.results.candidates.contains_key(&host)
            && self.at_host(host, probe) == PathQuality::Unknown
    }

    /// Whether the probe succeeds at any candidate's own address.
    pub(super) fn reaches_a_host(&self, probe: Probe) -> bool {
        self.results
            .candidates
            .keys()
            .any(|host| self.at_host(*host, probe) == PathQuality::Good)
    }

    /// Whether the probe once succeeded at the candidates' own addresses, and now succeeds at none.
    pub(super) fn fails_everywhere(&self, probe: Probe) -> bool {
        let fails = |host: &NodeId| {
            let quality = self.at_host(*host, probe);
            quality.is_bad() || quality == PathQuality::Unsteady || self.doubts_host(*host, probe)
        };
        !self.reaches_a_host(probe) && self.results.candidates.keys().any(fails)
    }
}
