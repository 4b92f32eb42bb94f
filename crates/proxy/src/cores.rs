//! Which core a new connection goes to.

use crate::admission::Seat;
use crate::group::{Counted, Group};
use crate::open::OpenConnection;
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use tokio::sync::mpsc;
use twinsite_model::spec::Scheme;

/// So many more connections than the least busy core has, beside an eighth of those, are no reason to move one: it costs the
/// kernel a little.
const UNEVEN: u32 = 2;

/// A core, for whoever has a connection for it.
pub(crate) struct CoreHandle {
    pub(crate) number: usize,
    given: mpsc::UnboundedSender<Given>,
    /// Its connections.
    pub(crate) taken: Arc<AtomicU32>,
}

impl CoreHandle {
    fn load(&self) -> u32 {
        self.taken.load(Ordering::Relaxed)
    }

    /// Gives it a connection.
    pub(crate) fn give(&self, given: Given) {
        // A core ends only with the process.
        let _ended = self.given.send(given);
    }
}

/// All cores of a node.
#[derive(Clone)]
pub(crate) struct Cores(Arc<[CoreHandle]>);

impl Cores {
    /// So many, and what each is given.
    pub(crate) fn new(count: usize) -> (Self, Vec<mpsc::UnboundedReceiver<Given>>) {
        let core = |number| {
            let (given, receiver) = mpsc::unbounded_channel();
            (CoreHandle { number, given, taken: Arc::default() }, receiver)
        };
        let (handles, receivers): (Vec<_>, _) = (0..count).map(core).unzip();
        (Self(handles.into()), receivers)
    }

    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    /// The one with the fewest connections.
    pub(crate) fn least_busy(&self) -> Option<&CoreHandle> {
        self.0.iter().min_by_key(|core| core.load())
    }

    /// For a connection that the kernel has given to this core: that one, or another if the spread is uneven. The kernel goes by a
    /// hash of addresses and ports, and few clients, who stay for hours, may all meet on one core.
    pub(crate) fn for_newcomer_at(&self, core: usize) -> Option<&CoreHandle> {
        let (here, least) = (self.0.get(core)?, self.least_busy()?);
        let enough = least.load() + least.load() / 8 + UNEVEN;
        Some(if here.load() > enough { least } else { here })
    }
}

/// A connection given to a core.
pub(crate) struct Given {
    pub(crate) stream: TcpStream,
    pub(crate) scheme: Scheme,
    pub(crate) group: Arc<Group>,
    pub(crate) counted: Counted,
    pub(crate) seat: Seat,
    pub(crate) open: Option<OpenConnection>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_moved_only_from_a_much_busier_core() {
        let (cores, _receivers) = Cores::new(3);
        for (loads, place) in
            [([0, 0, 0], 0), ([2, 0, 1], 0), ([3, 1, 0], 2), ([100, 90, 90], 0), ([110, 90, 95], 1)]
        {
            for (core, load) in cores.0.iter().zip(loads) {
                core.taken.store(load, Ordering::Relaxed);
            }
            assert_eq!(cores.for_newcomer_at(0).unwrap().number, place, "{loads:?}");
        }
    }
}
