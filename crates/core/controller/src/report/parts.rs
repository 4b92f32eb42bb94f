//! The part of a report that tests the parts of a client's path which no other observation covers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use twinsite_model::{NodeId, UpstreamName};

/// Interval at which a node repeats the tests of a [`PartsView`].
pub const PARTS_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of entries in each map of a [`PartsView`]. Further parts stay untested.
pub const REPORT_PARTS_MAX: usize = 64;

/// A candidate's own tests of the network between the clients and one floating IP.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WayView {
    /// Whether the owner answers this standby in the address's own network. `None` if no
    /// frame was sent, or if silence would prove no fault.
    pub exchanges_frames: Option<bool>,
    /// The nodes to which this host's replies take another route than those to clients.
    pub detours: BTreeSet<NodeId>,
    /// Whether many clients beyond the router wait in handshakes that do not finish.
    pub has_stalled_handshakes: bool,
}

/// A node's tests that concern all floating IPs alike.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PartsView {
    /// The chain that a client gets for each name of the node's valid certificates.
    pub chains: BTreeMap<String, ChainView>,
    /// The replies at the media ports of other sites' announced addresses.
    pub media: BTreeMap<UpstreamName, MediaReply>,
    /// The error of a command through the host's Redis endpoint; `None` if none was sent.
    pub redis: Option<Result<(), String>>,
    /// Identifies the key of the digests. Digests under different keys say nothing.
    pub key_id: u64,
    /// A digest of the files below each `files.root`.
    pub files: BTreeMap<String, u64>,
    /// A digest of the cookie secret of each instance on this host.
    pub cookies: BTreeMap<UpstreamName, u64>,
}

/// The authorities that a client may trust in order to accept a chain of certificates.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ChainView {
    /// Whether the host's own list of authorities accepts the chain, as a browser would.
    pub is_public: bool,
    /// A digest of each issuer, from that of the server's certificate upwards.
    pub issuers: Vec<u64>,
}

impl ChainView {
    /// Whether a client that accepts `other` would accept this chain too.
    pub(crate) fn can_replace(&self, other: &Self) -> bool {
        if other.is_public {
            return self.is_public;
        }
        let top = other.issuers.last();
        self.is_public || top.is_some_and(|top| self.issuers.contains(top))
    }
}

/// The reply to a datagram at an instance's media port, the worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MediaReply {
    /// No reply came, or that of another instance.
    Missing,
    /// The host replied that nothing listens there.
    Closed,
    Answered,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chain_must_lead_to_an_authority_that_the_client_is_known_to_trust() {
        let chain = |is_public, issuers: &[u64]| ChainView {
            is_public,
            issuers: issuers.to_vec(),
        };
        let [root, intermediate, next_intermediate, other_root] = [1, 2, 3, 4];
        let private = chain(false, &[intermediate, root]);

        assert!(chain(false, &[next_intermediate, root]).can_replace(&private));
        assert!(!chain(false, &[intermediate]).can_replace(&private));
        assert!(!chain(false, &[other_root]).can_replace(&private));

        let public = chain(true, &[intermediate, root]);
        assert!(chain(true, &[other_root]).can_replace(&public));
        assert!(!private.can_replace(&public));
    }
}
