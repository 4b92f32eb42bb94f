//! One running node, assembled from the other crates.
//!
//! | module | purpose |
//! |---|---|
//! | `run`, `assembly`, `shutdown` | start-up, tasks and shutdown of a node |
//! | `shared` | state that all tasks share |
//! | `urgent` | tasks that a lease depends on, on dedicated threads |
//! | `follow` | applies the replicated state to the local components |
//! | `observe`, `passive` | this node's observations |
//! | `hands`, `guard` | dependencies for holding a floating IP; the connection to the guardian |
//! | `providers`, `customers` | API clients for the providers of routed addresses, and their preflight checks |
//! | `announcing`, `restarting` | delivers `announcedIp`; restarts instances that read it only at start-up |
//! | `media` | forwards media to its instance; reconnects rooms when the announced address changes |
//! | `rooms` | session placement: store, other nodes, proxy |
//! | `redis` | the local server of the managed Redis, and the connection to this host's endpoint |
//! | `connections` | replicates the connections of floating IPs to the next owner |
//! | `servers`, `incoming`, `api`, `answers`, `metrics`, `gauges` | all listeners except the proxy's |
//! | `callers`, `handshakes`, `renewal`, `certificates` | authorises callers; loads new certificates without a restart |
//! | `members`, `removed` | removes a member; detects this node's own removal |
//! | `ticket_keys` | rotates the keys of TLS session tickets |
//! | `drill_desk`, `drill_runner` | admits and runs drills |
//! | `notifying` | sends notifications while this node leads |
//! | `preflight` | whether this node could serve each address: certificates, ports, interfaces |
//! | `contact`, `handshake` | why no other node accepts this one |
//! | `readiness` | status for `/ready`, systemd and the journal |
//! | `voters` | whether the reachable voters can form a quorum |
//! | `life` | incarnations |
//!
//! The controller task, lease tasks, reporter and membership reconciler are in `twinsite-agents`.

mod announcing;
mod answers;
mod api;
mod assembly;
mod callers;
mod certificates;
mod connections;
mod contact;
mod customers;
mod drill_desk;
mod drill_runner;
mod follow;
mod gauges;
mod guard;
mod hands;
mod handshake;
mod handshakes;
mod incoming;
mod life;
mod media;
mod members;
mod metrics;
mod notifying;
mod observe;
mod passive;
mod preflight;
mod providers;
mod readiness;
mod redis;
mod removed;
mod renewal;
mod reported;
mod restarting;
mod rooms;
mod run;
mod servers;
mod shared;
mod shutdown;
mod ticket_keys;
mod urgent;
mod voters;

pub use contact::{another_disk, refused};
pub use customers::{Customers, ProviderSetupError};
pub use drill_desk::DrillDesk;
pub use hands::may_hold;
pub use handshake::{Handshake, LARGE_PACKETS_LOST};
pub use notifying::{tidings, trial};
pub use preflight::taken_ports;
pub use providers::destination;
pub use redis::{credentials as redis_credentials, failure as redis_failure, managed as redis_server};
pub use renewal::follow as follow_renewals;
pub use run::run;

/// This node's handle to the consensus.
pub type Raft = twinsite_consensus::Consensus<twinsite_consensus::TokioRuntime>;
