//! Models of everything around the nodes: machines, network, provider, clients and operators.

pub(crate) mod clients;
pub(crate) mod disk;
pub(crate) mod driver;
mod external_probes;
mod gossip;
mod guardian;
pub(crate) mod instances;
mod kernel;
pub(crate) mod net;
pub(crate) mod node;
pub(crate) mod operators;
pub(crate) mod paths;
pub(crate) mod probe_model;
mod probes;
pub(crate) mod process;
pub(crate) mod provider;
pub(crate) mod relay;
pub(crate) mod rooms;
