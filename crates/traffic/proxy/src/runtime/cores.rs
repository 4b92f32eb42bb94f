//! Assigns new connections to cores.

use crate::accept::admission::ConnectionPermit;
use crate::accept::connection_tracker::TrackedConnection;
use crate::accept::group::{CountGuard, Group};
use crate::accept::listeners::Endpoints;
use crate::accept::port_role::PortRole;
use std::net::TcpStream;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::runtime::Handle;
use tokio::sync::mpsc;

/// A core may exceed the least busy core by an eighth plus this many connections before new ones
/// are moved. Moving one has a small kernel cost.
const EXTRA_CONNECTIONS_MAX: u32 = 2;

/// A handle for passing connections to a core.
pub(crate) struct CoreHandle {
    pub(crate) number: usize,
    assigned: mpsc::UnboundedSender<AcceptedConnection>,
    /// Number of connections on the core.
    pub(crate) taken: Arc<AtomicU32>,
    /// The core's runtime, once it runs.
    pub(crate) runtime: OnceLock<Handle>,
}

impl CoreHandle {
    fn load(&self) -> u32 {
        self.taken.load(Ordering::Relaxed)
    }

    /// Passes a connection to the core, which serves it from then on.
    pub(crate) fn assign(&self, connection: AcceptedConnection) {
        // A core ends only with the process.
        let _ended = self.assigned.send(connection);
    }
}

/// All cores of a node.
#[derive(Clone)]
pub(crate) struct Cores(Arc<[CoreHandle]>);

impl Cores {
    /// Creates `count` handles and the receiver for each core.
    pub(crate) fn new(count: usize) -> (Self, Vec<mpsc::UnboundedReceiver<AcceptedConnection>>) {
        let core = |number| {
            let (assigned, receiver) = mpsc::unbounded_channel();
            (
                CoreHandle {
                    number,
                    assigned,
                    taken: Arc::default(),
                    runtime: OnceLock::new(),
                },
                receiver,
            )
        };
        let (handles, receivers): (Vec<_>, _) = (0..count).map(core).unzip();
        (Self(handles.into()), receivers)
    }

    /// Records the current runtime as that of a core.
    pub(crate) fn set_runtime(&self, core: usize) {
        self.0[core].runtime.get_or_init(Handle::current);
    }

    /// Returns the core with the fewest connections.
    pub(crate) fn least_busy(&self) -> Option<&CoreHandle> {
        self.0.iter().min_by_key(|core| core.load())
    }

    /// Chooses the core for a connection that the kernel gave to `core`: the same one, unless it is
    /// much busier than another.
    ///
    /// The kernel hashes addresses and ports, so a few clients that stay for hours may all land on
    /// one core.
    pub(crate) fn for_new_connection(&self, core: usize) -> Option<&CoreHandle> {
        let here = self.0.get(core)?;
        let least = self.least_busy()?;
        let load_max = least.load() + least.load() / 8 + EXTRA_CONNECTIONS_MAX;
        Some(if here.load() > load_max { least } else { here })
    }
}

/// An accepted connection that is passed to a core.
pub(crate) struct AcceptedConnection {
    /// A non-blocking socket.
    pub(crate) stream: TcpStream,
    pub(crate) ends: Endpoints,
    pub(crate) role: PortRole,
    pub(crate) group: Arc<Group>,
    pub(crate) counted: CountGuard,
    pub(crate) permit: ConnectionPermit,
    pub(crate) open: Option<TrackedConnection>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_moved_only_from_a_much_busier_core() {
        let (cores, _receivers) = Cores::new(3);
        for (loads, place) in [
            ([0, 0, 0], 0),
            ([2, 0, 1], 0),
            ([3, 1, 0], 2),
            ([100, 90, 90], 0),
            ([110, 90, 95], 1),
        ] {
            for (core, load) in cores.0.iter().zip(loads) {
                core.taken.store(load, Ordering::Relaxed);
            }
            assert_eq!(
                cores.for_new_connection(0).unwrap().number,
                place,
                "{loads:?}"
            );
        }
    }
}
