//! Models of everything around the nodes: machines, network, provider, clients and operators.

pub(crate) mod clients;
pub(crate) mod disk;
mod driver;
mod gossip;
mod guardian;
pub(crate) mod instances;
pub(crate) mod kernel;
pub(crate) mod net;
pub(crate) mod node;
mod observations;
pub(crate) mod operators;
pub(crate) mod paths;
pub(crate) mod probe_model;
pub(crate) mod process;
pub(crate) mod process_start;
pub(crate) mod provider;
mod proxy;
pub(crate) mod relay;
pub(crate) mod rooms;
pub(super) mod streams;
pub(crate) mod writers;
pub(crate) mod zone;
