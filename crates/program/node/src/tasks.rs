//! One running node, assembled from the other crates.
//!
//! | module | purpose |
//! |---|---|
//! | `run`, `assembly`, `shutdown` | start-up, tasks and shutdown of a node |
//! | `shared` | state that all tasks share |
//! | `urgent` | tasks that a lease depends on, on dedicated threads |
//! | `reconcile` | applies the replicated state to the local components |
//! | `observe`, `passive` | this node's observations |
//! | `faults` | this node's lesser faults |
//! | `traffic_faults`, `file_roots` | lesser faults: failing requests, used-up ports, unusable directories of static files |
//! | `floating_ip_deps`, `guardian_handle` | dependencies for holding a floating IP; the connection to the guardian |
//! | `host_network` | keeps the routes of `netlink` addresses; removes the rules of former ones |
//! | `providers`, `provider_clients` | API clients for the providers of routed addresses, and their preflight checks |
//! | `announcing`, `restarting` | delivers `announcedIp`; restarts instances that read it only at start-up |
//! | `media` | forwards media to its instance; reconnects rooms when the announced address changes |
//! | `rooms` | session placement: store, other nodes, proxy |
//! | `redis` | the local server of the managed Redis, and the connection to this host's endpoint |
//! | `connections` | replicates the connections of floating IPs to the next owner |
//! | `servers`, `incoming`, `api`, `api_convert`, `metrics`, `metric_help`, `gauges` | all listeners except the proxy's |
//! | `callers`, `tls_acceptor`, `renewal`, `certificates` | authorises callers; loads new certificates without a restart |
//! | `members`, `removed` | removes a member; detects this node's own removal |
//! | `acme` | automatic HTTPS: appoints the issuer, runs it, and copies private keys |
//! | `dynamic_upstreams` | resolves the host names of dynamic upstreams |
//! | `proposer` | commits a command through the leader |
//! | `ticket_keys` | rotates the keys of TLS session tickets |
//! | `drill_coordinator`, `drill_runner` | admits and runs drills |
//! | `notifications` | sends notifications while this node leads |
//! | `preflight` | whether this node could serve each address: certificates, ports, interfaces |
//! | `paths` | the network path to clients: carrier, route, gateway, and large probes from outside |
//! | `peer_diagnosis`, `tls_probe` | why no other node accepts this one |
//! | `headline` | the most important fact about the cluster, in words |
//! | `readiness` | status for `/ready`, systemd and the journal |
//! | `voters` | whether the reachable voters can form a quorum |
//! | `incarnation` | incarnations |
//!
//! The controller task, lease tasks, reporter and membership reconciler are in `twinsite-cluster-tasks`.

mod address;
mod api;
mod assembly;
mod drills;
mod founding;
mod incarnation;
mod monitor;
mod proposer;
mod reconcile;
mod removed;
mod run;
mod servers;
mod shared;
mod shutdown;
mod traffic;
mod urgent;

pub use address::floating_ip_deps::may_hold;
pub use address::preflight::taken_ports;
pub use address::provider_clients::{ProviderClients, ProviderSetupError};
pub use address::providers::destination;
pub use drills::coordinator::DrillCoordinator;
pub use monitor::notifications::{SharedAlarmTracker, notification_text, test_message};
pub use monitor::peer_diagnosis::{another_disk, refused};
pub use monitor::tls_probe::{LARGE_PACKETS_LOST, TlsProbe};
pub use run::run;
pub use servers::renewal::follow as follow_renewals;
pub use traffic::redis::{
    credentials as redis_credentials, failure as redis_failure, managed as redis_server,
};

/// This node's handle to the consensus.
pub type Raft = twinsite_consensus::Consensus<twinsite_consensus::TokioRuntime>;
