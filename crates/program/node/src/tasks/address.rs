//! Holds floating IPs: the guardian, the kernel, the providers, and the path to the clients.

pub(crate) mod connections;
pub(crate) mod floating_ip_deps;
pub(crate) mod guardian_handle;
pub(crate) mod host_network;
pub(crate) mod listening;
pub(crate) mod local_program;
pub(crate) mod paths;
pub(crate) mod preflight;
pub(crate) mod provider_clients;
pub(crate) mod providers;
pub(crate) mod relay;
