//! Whether a node was removed from the cluster.

use super::shared::NodeShared;

/// The reason why a removed node is not ready, with the remedy.
pub(super) const REMOVED: &str = "removed from the cluster: stop this node (`systemctl disable --now twinsite-node twinsite-guardian`); `twinsite members \
     replace` gives the machine a new id";

/// Whether this node was removed, according to its own state or to a peer. Only a peer knows if this node was
/// down at the time.
pub(super) fn is_removed(shared: &NodeShared) -> bool {
    shared.raft.is_retired(shared.me) || shared.peers.is_removed()
}
