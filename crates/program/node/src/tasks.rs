//! One running node, assembled from the other crates.
//!
//! | module | purpose |
//! |---|---|
//! | `run`, `assembly`, `task_set` | start-up, tasks and shutdown of a node |
//! | `reload` | replaces the process, and keeps its connections |
//! | `shared` | state that all tasks share |
//! | `urgent` | tasks that a lease depends on, on dedicated threads |
//! | `reconcile` | gives the replicated state to the local components |
//! | `incarnation`, `founding` | this node's incarnation; the start of a founder |
//! | `exclusions` | this node's own removal; the exclusions for the host's other processes |
//! | `host_setup` | makes the firewall and the own ports follow the specification |
//! | `proposer` | commits a command through the leader |
//! | `address` | holds floating IPs: guardian, kernel, providers, and the path to the clients |
//! | `traffic` | connects the proxy with upstreams, rooms, media, Redis and certificates |
//! | `transit` | carries the traffic of other hosts to upstreams and Redis, in the nodes' TLS |
//! | `monitor` | this node's reports, faults, readiness, metrics and notifications |
//! | `servers` | all listeners except the proxy's |
//! | `api` | the backend of the public API |
//! | `drills` | admits and runs drills |
//!
//! The decisions are in `twinsite-cluster-tasks`, so that the simulation runs them too.

mod address;
mod api;
mod assembly;
mod command;
mod drills;
mod exclusions;
mod founding;
mod host_setup;
mod incarnation;
mod known_spec;
mod last_activity;
mod monitor;
mod proposer;
mod reconcile;
mod reload;
mod run;
mod servers;
mod shared;
mod task_set;
mod traffic;
mod transit;
mod urgent;

pub use address::floating_ip_deps::may_hold;
pub use address::listening::{local_addresses, local_ports};
pub use address::preflight::taken_ports;
pub use address::provider_clients::{ProviderClients, ProviderSetupError};
pub use address::providers::Destination;
pub use address::relay::relayed_addresses;
pub use api::convert::{explanation, plan};
pub use api::health::reported_health;
pub use drills::coordinator::DrillCoordinator;
pub use host_setup::host_facts::inspect_host;
pub use host_setup::ports::local_address;
pub use monitor::notifications::{
    SharedAlarmTracker, notification_text, problem_messages, test_message,
};
pub use monitor::peer_diagnosis::{another_disk, refused};
pub use monitor::tls_probe::{LARGE_PACKETS_LOST, TlsProbe};
pub use reload::{Reloaded, reload, task_table};
pub use run::run;
pub(crate) use servers::renewal::connect_without_state;
pub use traffic::redis::{
    credentials as redis_credentials, failure as redis_failure, managed as redis_server,
};
pub use transit::direct::exposed_names;
pub use twinsite_cluster_tasks::TaskStatus;

/// This node's handle to the consensus.
pub type Raft = twinsite_consensus::Consensus<twinsite_consensus::TokioRuntime>;
