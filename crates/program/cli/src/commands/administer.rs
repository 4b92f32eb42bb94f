//! Commands that create and recover a cluster, and manage its members and certificates.

pub mod backup;
pub mod bootstrap;
mod caddyfile_arguments;
pub(crate) mod certificates;
pub(crate) mod certificates_arguments;
mod certificates_withdraw;
pub(crate) mod folder_sync;
pub(crate) mod maintenance;
pub(crate) mod members;
mod name_arguments;
pub(crate) mod new_hosts;
pub(crate) mod recover;
pub(crate) mod remains;
pub(crate) mod restore_guard;
mod retire;
pub(crate) mod server_certificates;
pub(crate) mod upgrade;
