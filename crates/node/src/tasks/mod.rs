//! One running node: the crates, wired together.
//!
//! | module | what it does |
//! |---|---|
//! | `run`, `assembly`, `shutdown` | start, tasks and end of a node |
//! | `shared` | state that all tasks share |
//! | `urgent` | tasks that a lease depends on, on dedicated threads |
//! | `follow` | brings everything here in line with the replicated state |
//! | `observe`, `passive` | what this node sees |
//! | `hands`, `guard` | with what a floating IP is held, and being watched |
//! | `providers`, `customers` | the ways to the providers of routed addresses, and whether they are good |
//! | `announcing`, `restarting` | delivers `announcedIp`; restarts instances that learn it only at their start |
//! | `media` | sends media on to its instance, and has rooms entered anew when another address is announced |
//! | `rooms` | session placement: store, other nodes, proxy |
//! | `redis` | the server of the managed Redis beside this node, and the line to the endpoint of this host |
//! | `connections` | the connections of floating IPs, for the next owner |
//! | `servers`, `incoming`, `api`, `answers`, `metrics`, `gauges` | what listens beside the proxy |
//! | `callers`, `handshakes`, `renewal`, `certificates` | whose certificate is accepted; new certificates without a restart |
//! | `members`, `removed` | removing a member, and being one that was removed |
//! | `ticket_keys` | new keys of TLS session tickets, in time |
//! | `drill_desk`, `drill_runner` | drills: whether one may begin, and running one |
//! | `notifying` | tells people, if this node leads |
//! | `preflight` | whether this node could serve each address: certificates, ports, interfaces |
//! | `contact`, `handshake` | why no other node accepts this one |
//! | `readiness` | status for `/ready`, systemd and the journal |
//! | `voters` | whether a quorum of them can be there |
//! | `life` | incarnations |
//!
//! What drives the controller, holds leases, reports and keeps the membership is in `twinsite-agents`.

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

/// This node's part in the consensus.
pub type Raft = twinsite_consensus::Consensus<twinsite_consensus::TokioRuntime>;
