//! Tells whether the node of a second entrance is *isolated*: it knows of no quorum, while the
//! first entrance serves. No order reaches such a node, and the node can open no room. So the node
//! closes its entrance alone.
//!
//! A missing quorum proves no isolation, because the active site and the witness may both be lost.
//! The second entrance is then the last, and must stay open. So the node looks for a sign of life.

use super::paths::quality::PATH_PROBE_TIMEOUT;
use super::sender::{PortState, ProbeSender};
use crate::context::NodeContext;
use crate::peer::peers::PeerRpc;
use crate::runtime::NodeRuntime;
use futures_util::future::{join, join_all};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use twinsite_model::spec::{FloatingIpSpec, NodeSpec};
use twinsite_model::{BootTime, ClusterSpec, DisabledRule, FloatingIpName, NodeId, State};

/// Time for which a sign of life counts. It covers a few lost probes.
const SIGN_LIFETIME: Duration = Duration::from_secs(4);

/// The time of the last sign of life beside each second entrance. Clones share the times.
#[derive(Debug, Clone, Default)]
pub(crate) struct SignsOfLife(Arc<Mutex<BTreeMap<FloatingIpName, BootTime>>>);

impl SignsOfLife {
    /// Whether the first entrance beside `second` seems to serve.
    pub(crate) fn are_fresh(&self, second: &FloatingIpName, now: BootTime) -> bool {
        let is_fresh = self
            .0
            .lock()
            .get(second)
            .is_some_and(|at| now.since(*at) < SIGN_LIFETIME);
        DisabledRule::LastEntranceCloses.hook(is_fresh, true)
    }
}

/// Returns the second entrances that a node may have to close.
pub(crate) fn closable_entrances(
    spec: &ClusterSpec,
    node: NodeId,
) -> impl Iterator<Item = &FloatingIpSpec> {
    let ips = spec.floating_ips.with_spares().iter();
    ips.filter(move |ip| spec.may_close(ip) && spec.is_candidate(ip, node))
}

/// The way to test a first entrance from this host.
enum EntranceProbe {
    /// A leased address answers only while its owner serves.
    Address(SocketAddr),
    /// This host has a routed address bound too, so only the owner's host can be probed.
    Host {
        peer: SocketAddr,
        public: Vec<SocketAddr>,
    },
}

/// Starts one round of probes for each second entrance of this node, unless the node has recently
/// known of a quorum. `public_addresses` returns the addresses at which a node's host can be
/// probed, or `None` if that node runs on this machine.
pub(super) fn look_for_life<M: NodeRuntime, P: PeerRpc>(
    context: &Arc<NodeContext<M, P>>,
    sender: &Arc<dyn ProbeSender>,
    state: &State,
    uptime: Duration,
    public_addresses: impl Fn(&NodeSpec) -> Option<Vec<IpAddr>>,
) {
    let Some(spec) = &state.spec else { return };
    for second in closable_entrances(spec, context.me) {
        // A node that has just started waits too, because the others may remember a lost quorum.
        let quorum_age = context.quorum.age::<M>().unwrap_or(uptime);
        let has_quorum = quorum_age < spec.timing().detection_time() / 2;
        let Some((first, owner)) = first_entrance(state, second) else {
            continue;
        };
        if has_quorum || owner.id == context.me {
            continue;
        }

        let probe = EntranceProbe::choose(first, owner, public_addresses(owner));
        let context = Arc::clone(context);
        let sender = Arc::clone(sender);
        let spec = Arc::clone(spec);
        let second = second.name.clone();
        drop(M::spawn(async move {
            let responds = async {
                match probe {
                    Some(probe) => probe.succeeds(&*sender, &spec).await,
                    None => false,
                }
            };

            let (responds, others_have_quorum) =
                join(responds, others_have_quorum(&context, &spec)).await;
            if responds || others_have_quorum {
                context.signs_of_life.0.lock().insert(second, M::boot_now());
            }
        }));
    }
}

/// Returns the first entrance beside `second`, and its last known owner.
pub(super) fn first_entrance<'a>(
    state: &'a State,
    second: &FloatingIpSpec,
) -> Option<(&'a FloatingIpSpec, &'a NodeSpec)> {
    let spec = state.spec.as_ref()?;
    let first = spec.first_entrance(second)?;
    Some((first, spec.node(state.owner(&first.name)?.node)?))
}

/// Whether a voter follows a leader that this node does not reach.
async fn others_have_quorum<M: NodeRuntime, P: PeerRpc>(
    context: &NodeContext<M, P>,
    spec: &ClusterSpec,
) -> bool {
    let voters = spec
        .nodes
        .iter()
        .filter(|node| node.kind.votes() && node.id != context.me);
    let questions = voters.map(|node| context.peers.knows_quorum(node.id, PATH_PROBE_TIMEOUT));
    join_all(questions).await.contains(&true)
}

impl EntranceProbe {
    fn choose(
        first: &FloatingIpSpec,
        owner: &NodeSpec,
        public: Option<Vec<IpAddr>>,
    ) -> Option<Self> {
        if !first.reach().is_routed() {
            return Some(Self::Address((first.address?, first.probe_port()?).into()));
        }

        // A running host proves no service if the address stops without a quorum.
        if !first.serves_without_quorum() {
            return None;
        }

        let port = *first.ports.first()?;
        let public = public?
            .into_iter()
            .map(|address| SocketAddr::new(address, port))
            .collect();
        Some(Self::Host {
            peer: owner.peer,
            public,
        })
    }

    async fn succeeds(&self, sender: &dyn ProbeSender, spec: &ClusterSpec) -> bool {
        match self {
            Self::Address(address) => {
                let responder = sender.identify(*address, PATH_PROBE_TIMEOUT).await;
                responder.is_ok_and(|responder| responder.cluster == spec.cluster.as_str())
            }
            Self::Host { peer, public } => {
                let public = join_all(public.iter().map(|address| sender.port_state(*address)));
                match join(sender.port_state(*peer), public).await {
                    (PortState::Open, _) => true,
                    // The host runs, but its node does not.
                    (PortState::Refused, _) => false,
                    (PortState::Silent, public) => {
                        public.iter().any(|state| *state != PortState::Silent)
                    }
                }
            }
        }
    }
}
