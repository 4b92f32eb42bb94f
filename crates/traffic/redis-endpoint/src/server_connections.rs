//! The connections to the server that all clients share.

use crate::counts::CommandCounters;
use crate::frame::Protocol;
use crate::options::RedisEndpointOptions;
use crate::queries::ServerClassifier;
use crate::route::Route;
use crate::scripts::Scripts;
use crate::server_connection::{ServerConnection, SharedCache, SharedState};
use crate::stale_cache::StaleCache;
use crate::subscriber::ReplicationCheck;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The server connections of all databases that clients have selected.
pub(crate) struct ServerConnections {
    pub(crate) options: Cell<RedisEndpointOptions>,
    pub(crate) route: watch::Receiver<Route>,
    pub(crate) shared: RefCell<BTreeMap<(u8, Protocol), Rc<ServerConnection>>>,
    /// The shared connections, and those of single clients.
    pub(crate) all: RefCell<Vec<Weak<ServerConnection>>>,
    pub(crate) caches: RefCell<BTreeMap<u8, SharedCache>>,
    pub(crate) counters: Rc<CommandCounters>,
    pub(crate) scripts: Rc<Scripts>,
    pub(crate) state: Rc<SharedState>,
    pub(crate) replication_check: ReplicationCheck,
    pub(crate) classifier: ServerClassifier,
    pub(crate) clients: Cell<u32>,
    pub(crate) next_id: Cell<u64>,
}

impl ServerConnections {
    /// Returns the connection that all clients of a database and protocol share.
    pub(crate) fn of(&self, database: u8, protocol: Protocol) -> Rc<ServerConnection> {
        let connect = || self.connect(database, protocol, &CancellationToken::new());
        Rc::clone(
            self.shared
                .borrow_mut()
                .entry((database, protocol))
                .or_insert_with(connect),
        )
    }

    /// Opens a new connection, which closes when `stop` is cancelled.
    pub(crate) fn connect(
        &self,
        database: u8,
        protocol: Protocol,
        stop: &CancellationToken,
    ) -> Rc<ServerConnection> {
        let options = self.options.get();
        let new_cache = || Rc::new(RefCell::new(options.serve_stale.map(StaleCache::new)));
        let cache = Rc::clone(
            self.caches
                .borrow_mut()
                .entry(database)
                .or_insert_with(new_cache),
        );

        let connection = ServerConnection::start(
            (database, protocol),
            cache,
            stop,
            options,
            (&self.counters, &self.scripts, &self.state),
            self.route.clone(),
        );
        let mut all = self.all.borrow_mut();
        all.retain(|known| known.strong_count() > 0);
        all.push(Rc::downgrade(&connection));
        connection
    }
}
