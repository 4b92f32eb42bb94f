//! Floating IPs on a shared network and at providers.

mod connections;
mod entrances;
pub(crate) mod exec_provider;
mod hosts;
mod kept;
mod provider_mistakes;
mod provider_simulator;
mod routed;
mod slow_routes;
mod spare;
mod two_sites;
