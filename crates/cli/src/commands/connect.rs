//! Connects a command to the cluster.

use super::arguments::ClientArguments;
use crate::client_file::{ClientFile, client};
use crate::error::CliError;
use twinsite_api::{ApiError, Client, ErrorReason};

/// Creates a client from the named or default client file.
pub(super) fn connect(arguments: &ClientArguments) -> Result<Client, CliError> {
    client(&ClientFile::find(arguments.client.as_deref())?)
}

/// Enters the cluster's network namespace, if it runs in a lab. Threads that start later inherit the namespace.
pub(super) fn enter_cluster_namespace(client: &ClientArguments) -> Result<(), CliError> {
    // If the file is unusable, the command that needs it reports the error.
    ClientFile::find(client.client.as_deref()).map_or(Ok(()), |file| file.enter())
}

/// Whether the error means that no node with a quorum could be reached.
pub(super) fn is_out_of_reach(error: &ApiError) -> bool {
    matches!(
        error.reason,
        ErrorReason::NoQuorum | ErrorReason::Unavailable | ErrorReason::NotLeader | ErrorReason::Busy
    )
}
