//! Whether a node was removed from the cluster.

use super::shared::Shared;

/// The reason why such a node is not ready, with the remedy.
pub(super) const REMOVED: &str = "removed from the cluster: stop this node (`systemctl disable --now twinsite-node twinsite-guardian`); `twinsite members \
     replace` gives the machine a new id";

/// Whether this node was removed: by its own state, or by the answer of another node, for those that were off at the time.
pub(super) fn is_removed(shared: &Shared) -> bool {
    shared.raft.is_retired(shared.me) || shared.peers.is_removed()
}
