//! The reasons for which an address may stay at a holder that does not serve.
//! `docs/explanation/safety.md` lists them. Each is derived from the world at every step, so it
//! ends when its cause ends.

use super::liveness::{Excuse, NodeSet, PLACES_MAX, Visibility};
use crate::clock::{MS, TrueTime};
use crate::cluster::faults::obstacles::Obstacle;
use crate::cluster::run_seed::SimulationRun;
use crate::runtime::Executor;
use std::collections::BTreeMap;
use twinsite_controller::PathQuality;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{FloatingIpName, NodeId, Outcome, Reason, State, Token};

const MINUTE: TrueTime = 60_000 * MS;
/// Time until a node gets an address back after its first, second and later losses.
const BACK_OFF: [TrueTime; 3] = [MINUTE, 4 * MINUTE, 10 * MINUTE];
/// Time for which past traffic counts as working connections.
const TRAFFIC_COUNTS: TrueTime = 30_000 * MS;

/// The past events on which excuses depend. No run lasts as long as the hour that resets them.
#[derive(Default)]
pub(crate) struct Excuses {
    /// The moves away from a running owner, by the token that they assigned.
    moves: BTreeMap<(FloatingIpName, Token), FaultMove>,
    /// When each node last served clients at each address.
    served_at: BTreeMap<(FloatingIpName, NodeId), TrueTime>,
}

struct FaultMove {
    from: NodeId,
    ended_at: TrueTime,
    to: NodeId,
    /// Whether only probes from outside showed the fault.
    is_attempt: bool,
    /// Whether an observer has reached the address at its new owner.
    is_verified: bool,
}

impl Excuses {
    pub(super) fn record_moves(&mut self, state: &State, now: TrueTime) {
        for made in state
            .history
            .iter()
            .filter(|made| matches!(made.reason, Reason::Unreachable | Reason::SiteUnhealthy))
        {
            if let (Some(token), Some(from)) = (made.token, &made.from) {
                let known = self.moves.entry((made.ip.clone(), token));
                let known = known.or_insert(FaultMove {
                    from: from.node,
                    ended_at: now,
                    to: made.target,
                    is_attempt: made.is_attempt,
                    is_verified: false,
                });
                known.is_verified |= matches!(made.ended, Some((_, Outcome::Verified)));
            }
        }
    }

    fn moves_of(&self, ip: &FloatingIpName) -> impl Iterator<Item = &FaultMove> {
        self.moves
            .iter()
            .filter(move |((moved, _), _)| moved == ip)
            .map(|(_, made)| made)
    }

    fn is_in_back_off(&self, ip: &FloatingIpName, node: NodeId) -> bool {
        let losses: Vec<_> = self.moves_of(ip).filter(|made| made.from == node).collect();
        let ends_at = losses
            .last()
            .map(|last| last.ended_at + BACK_OFF[losses.len().min(BACK_OFF.len()) - 1]);
        ends_at.is_some_and(|at| Executor::now() < at)
    }
}

impl SimulationRun {
    /// Returns the present excuses of an address. `holder` is the index of the node that clients
    /// reach.
    pub(super) fn excuse(
        &mut self,
        ip: &FloatingIpSpec,
        holder: Option<usize>,
        state: Option<&State>,
    ) -> Excuse {
        let operation =
            state.and_then(|state| state.floating_ips.get(&ip.name)?.operation.as_ref());
        let by_operator = state.is_some_and(|state| state.pause.is_some())
            || operation.is_some_and(|it| it.reason.is_manual());
        let owner = state.and_then(|state| state.owner(&ip.name));
        let mut voters = self.nodes.iter().take(PLACES_MAX);
        let owner = owner.and_then(|owner| voters.position(|node| node.id == owner.node));
        let excuse = Excuse {
            by_operator,
            assigned: owner.map_or(0, |place| 1 << place),
            ..Excuse::default()
        };
        let Some(holder) = holder else { return excuse };

        let Some(obstacle) = self.nodes[holder]
            .kernel
            .obstacle()
            .filter(|obstacle| obstacle.silences())
        else {
            self.excuses
                .served_at
                .insert((ip.name.clone(), self.nodes[holder].id), Executor::now());
            return excuse;
        };

        Excuse {
            visibility: self.visibility(ip, holder, obstacle),
            waiting: self.waiting(ip, holder, obstacle),
            ..excuse
        }
    }

    /// Returns the candidates that may not get the address for this fault yet.
    fn waiting(&self, ip: &FloatingIpSpec, holder: usize, obstacle: Obstacle) -> NodeSet {
        if obstacle == Obstacle::NoCarrier {
            return 0;
        }

        let served_at = self
            .excuses
            .served_at
            .get(&(ip.name.clone(), self.nodes[holder].id));
        let has_traffic = served_at.is_some_and(|at| Executor::now() < at + TRAFFIC_COUNTS);
        // No run is long enough for a new owner to serve for a minute, and to fail afterwards.
        let is_futile = |made: &FaultMove| !made.is_verified || made.to == self.nodes[holder].id;
        let has_used_attempt = self
            .excuses
            .moves_of(&ip.name)
            .any(|made| made.is_attempt && is_futile(made));
        if obstacle.needs_observers() && has_used_attempt && (ip.reach().is_routed() || has_traffic)
        {
            return NodeSet::MAX;
        }

        let nodes = self.nodes.iter().take(PLACES_MAX).enumerate();
        nodes
            .filter(|(_, node)| self.excuses.is_in_back_off(&ip.name, node.id))
            .map(|(place, _)| 1 << place)
            .sum()
    }

    fn visibility(&self, ip: &FloatingIpSpec, holder: usize, obstacle: Obstacle) -> Visibility {
        let has = |wanted: &[Obstacle]| {
            self.nodes.iter().any(|node| {
                node.kernel
                    .obstacle()
                    .is_some_and(|it| wanted.contains(&it))
            })
        };
        let has_target =
            ip.probe_target.is_some() && !has(&[Obstacle::TargetDead, Obstacle::Unmeasured]);
        if obstacle == Obstacle::NoUpstreams && ip.probe_target.is_some() {
            return Visibility::AfterTarget;
        }
        if !obstacle.needs_observers() {
            return Visibility::Located;
        }

        let observers = (0..self.nodes.len())
            .filter(|node| self.shows_fault(ip, *node, holder, obstacle))
            .count();
        let are_probes_disturbed = has(&[
            Obstacle::HidesOwnAddress,
            Obstacle::BansWitness,
            Obstacle::LossyProbes,
        ]);

        let to_observers = match observers {
            0 => Visibility::Invisible,
            _ if are_probes_disturbed => Visibility::Unlocated,
            _ if self.plan.host_probes.respond() => Visibility::Located,
            2.. if !ip.reach().is_routed() => Visibility::Located,
            _ => Visibility::Unlocated,
        };
        let needs_target =
            obstacle == Obstacle::GatewayDrops && to_observers != Visibility::Located;
        if needs_target && has_target {
            Visibility::ByTarget
        } else {
            to_observers
        }
    }

    /// Whether a node's probes of the address fail for the holder's obstacle, and count.
    fn shows_fault(
        &self,
        ip: &FloatingIpSpec,
        place: usize,
        holder: usize,
        obstacle: Obstacle,
    ) -> bool {
        let node = &self.nodes[place];
        let holder_id = self.nodes[holder].id;
        let nodes = &self.plan.spec.nodes;
        let is_cut = |from, to| self.net.is_cut(from, to) || self.net.is_refused(from, to);
        let works = place != holder
            && self.is_within_timings(place)
            && node.kernel.obstacle() != Some(Obstacle::NoCarrier)
            && !is_cut(node.id, holder_id)
            && !is_cut(holder_id, node.id);
        if !works {
            return false;
        }
        let Some(running) = node.running() else {
            return false;
        };

        // A firewall may never have admitted this observer.
        let ports = running.prober.ports(&ip.name).states;
        let has_reached = |port: Option<&u16>| {
            port.and_then(|port| ports.get(port))
                .is_some_and(|it| *it != PathQuality::Unreached)
        };
        let is_far = self.sight.is_far(node.id);
        let can_probe = is_far || !ip.reach().is_routed();
        match obstacle {
            Obstacle::GatewayDrops => is_far && has_reached(ip.ports.first()),
            Obstacle::LastPortDropped => can_probe && has_reached(ip.ports.last()),
            Obstacle::Unreached => can_probe && nodes[place].site != nodes[holder].site,
            _ => can_probe,
        }
    }
}
