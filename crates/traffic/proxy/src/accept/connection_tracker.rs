//! Tracks the open connections of floating IPs, for replication to other nodes. Updated when a
//! connection opens or closes, never per request.
//!
//! Only changes are stored. A connection that opens and closes between two polls leaves no entry,
//! so short connections are never replicated.

use super::group::{Group, Phase};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use twinsite_model::{FloatingIpName, Token};

/// A client address, and the port of the floating IP that it connected to.
pub type ConnectionEndpoints = (SocketAddr, u16);

/// Connection changes since the last poll, for one floating IP and token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectionChanges {
    pub ip: FloatingIpName,
    pub token: Token,
    /// Each connection, and whether it is open now.
    pub connections: BTreeMap<ConnectionEndpoints, bool>,
}

type Changes = BTreeMap<FloatingIpName, BTreeMap<Token, BTreeMap<ConnectionEndpoints, bool>>>;

/// Connection changes since the last poll.
#[derive(Debug, Default)]
pub(crate) struct ConnectionTracker(Mutex<Changes>);

/// Tracks a connection until dropped. It must be dropped after its socket.
pub(crate) struct TrackedConnection {
    all: Arc<ConnectionTracker>,
    group: Arc<Group>,
    ends: ConnectionEndpoints,
}

impl ConnectionTracker {
    /// Starts tracking a connection. Returns `None` if the group does not belong to a floating IP.
    pub(crate) fn track(
        self: &Arc<Self>,
        ends: ConnectionEndpoints,
        group: &Arc<Group>,
    ) -> Option<TrackedConnection> {
        let noted = TrackedConnection {
            all: Arc::clone(self),
            group: Arc::clone(group),
            ends,
        };
        noted.record(true).then_some(noted)
    }

    /// Takes the changes since the last call.
    pub(crate) fn take(&self) -> Vec<ConnectionChanges> {
        let changes = std::mem::take(&mut *self.changes());
        let of_ip = |(ip, tokens): (FloatingIpName, BTreeMap<Token, _>)| {
            tokens
                .into_iter()
                .map(move |(token, connections)| ConnectionChanges {
                    ip: ip.clone(),
                    token,
                    connections,
                })
        };
        changes.into_iter().flat_map(of_ip).collect()
    }

    fn changes(&self) -> MutexGuard<'_, Changes> {
        self.0.lock()
    }
}

impl TrackedConnection {
    fn record(&self, is_open: bool) -> bool {
        let Some(lease) = &self.group.lease else {
            return false;
        };

        let ip = lease.ip();
        let token = lease.token();
        let mut changes = self.all.changes();
        // `entry` alone would copy the name for each connection.
        let tokens = match changes.get_mut(ip) {
            Some(tokens) => tokens,
            None => changes.entry(ip.clone()).or_default(),
        };
        let connections = tokens.entry(token).or_default();

        // An open and a close between two polls cancel out.
        if connections.insert(self.ends, is_open) == Some(!is_open) {
            connections.remove(&self.ends);
        }

        true
    }
}

impl Drop for TrackedConnection {
    /// Records the close only if this node could still notify the client.
    ///
    /// After a close for a move, the final packets may be lost and never retransmitted. Without the
    /// lease, no packets are sent. Such a connection stays recorded as open for the next owner.
    fn drop(&mut self) {
        if self.group.holds() && !matches!(self.group.phase(), Phase::Closed(_)) {
            self.record(false);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::accept::group::CloseMode;
    use crate::accept::lease_check::LeaseCheck;
    use std::cell::Cell;
    use std::sync::atomic::{AtomicBool, Ordering};

    struct FakeLease(FloatingIpName, AtomicBool);

    impl LeaseCheck for FakeLease {
        fn ip(&self) -> &FloatingIpName {
            &self.0
        }
        fn token(&self) -> Token {
            Token::new(1, 7)
        }
        fn holds(&self) -> bool {
            self.1.load(Ordering::Relaxed)
        }
    }

    struct Fixture {
        last_port: Cell<u16>,
        all: Arc<ConnectionTracker>,
        lease: Arc<FakeLease>,
        group: Arc<Group>,
    }

    impl Fixture {
        fn new() -> Self {
            let ip = FloatingIpName::new("public").unwrap();
            let lease = Arc::new(FakeLease(ip, true.into()));
            let group = Group::new(Some(Arc::clone(&lease) as Arc<dyn LeaseCheck>));
            Self {
                last_port: Cell::new(0),
                all: Arc::default(),
                lease,
                group,
            }
        }

        /// Accepts a connection and returns its guard and endpoints.
        fn accept(&self) -> (TrackedConnection, ConnectionEndpoints) {
            self.last_port.update(|port| port + 1);
            let ends = (([198, 51, 100, 9], self.last_port.get()).into(), 443);
            (self.all.track(ends, &self.group).unwrap(), ends)
        }

        fn changed(&self) -> BTreeMap<ConnectionEndpoints, bool> {
            let changed = self.all.take();
            assert!(
                changed
                    .iter()
                    .all(|one| (one.ip.as_str(), one.token) == ("public", Token::new(1, 7)))
            );
            changed
                .into_iter()
                .flat_map(|one| one.connections)
                .collect()
        }
    }

    #[test]
    fn a_connection_between_two_polls_leaves_no_entry() {
        let fixture = Fixture::new();
        let (short, _) = fixture.accept();
        let (lasting, ends) = fixture.accept();
        drop(short);
        assert_eq!(fixture.changed(), BTreeMap::from([(ends, true)]));
        assert_eq!(fixture.changed(), BTreeMap::new());
        drop(lasting);
        assert_eq!(fixture.changed(), BTreeMap::from([(ends, false)]));
    }

    #[test]
    fn a_possibly_unnotified_client_stays_tracked() {
        for closing in [CloseMode::Planned, CloseMode::Involuntary] {
            let fixture = Fixture::new();
            let (moved, _) = fixture.accept();
            fixture.changed();
            fixture.group.set_phase(Phase::Closed(closing));
            drop(moved);
            assert_eq!(fixture.changed(), BTreeMap::new(), "{closing:?}");
        }

        let fixture = Fixture::new();
        let (lost, _) = fixture.accept();
        fixture.changed();
        fixture.lease.1.store(false, Ordering::Relaxed);
        drop(lost);
        assert_eq!(
            fixture.changed(),
            BTreeMap::new(),
            "the right to answer is gone"
        );
    }

    #[test]
    fn connections_to_own_addresses_are_not_tracked() {
        let fixture = Fixture {
            group: Group::new(None),
            ..Fixture::new()
        };
        assert!(
            fixture
                .all
                .track((([198, 51, 100, 9], 1).into(), 443), &fixture.group)
                .is_none()
        );
        assert_eq!(fixture.changed(), BTreeMap::new());
    }
}
