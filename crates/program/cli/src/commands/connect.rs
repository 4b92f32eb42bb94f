//! Connects a command to the cluster.

use super::arguments::ClientArguments;
use crate::bootstrap::ClusterFolder;
use crate::client_file::{ClientFile, client};
use crate::error::{CliError, Exit};
use crate::runtime::block_on;
use std::path::Path;
use twinsite_api::{ApiError, Client, ErrorReason};
use twinsite_model::spec::{self, ClusterSpec};

/// Creates a client from the named or default client file.
pub(super) fn connect(arguments: &ClientArguments) -> Result<Client, CliError> {
    client(&ClientFile::find(arguments.client.as_deref())?)
}

/// Enters the cluster's network namespace, if it runs in a lab. Threads that start later inherit
/// the namespace.
pub(super) fn enter_cluster_namespace(client: &ClientArguments) -> Result<(), CliError> {
    // If the file is unusable, the command that needs it reports the error.
    ClientFile::find(client.client.as_deref()).map_or(Ok(()), |file| file.enter())
}

/// Whether the error means that no node with a quorum could be reached.
pub(super) fn is_out_of_reach(error: &ApiError) -> bool {
    matches!(
        error.reason,
        ErrorReason::NoQuorum
            | ErrorReason::Unavailable
            | ErrorReason::NotLeader
            | ErrorReason::Busy
    )
}

/// Returns the named client file, or else that of an admin in the cluster folder.
pub(super) fn client_file(
    folder: &ClusterFolder,
    named: Option<&Path>,
) -> Result<ClientFile, CliError> {
    match (named, folder.admin()) {
        (None, Some(admin)) => ClientFile::find(Some(&admin)),
        (named, _) => ClientFile::find(named),
    }
}

/// Returns the cluster's committed specification.
pub(super) async fn agreed_spec(client: &Client) -> Result<ClusterSpec, CliError> {
    stored_spec(&client.state().await?.state.unwrap_or_default().spec_json)
}

/// Parses a specification that the cluster has sent.
pub(super) fn stored_spec(json: &str) -> Result<ClusterSpec, CliError> {
    spec::stored_from_json(json.as_bytes()).map_err(|error| {
        CliError::Usage(format!(
            "cannot parse the cluster's specification: {error}; use the cluster's version of \
             twinsite"
        ))
    })
}

/// Runs a command that calls a cluster, in that cluster's network namespace.
pub(super) fn at_cluster(
    client: &ClientArguments,
    command: impl Future<Output = Result<Exit, CliError>>,
) -> Result<Exit, CliError> {
    enter_cluster_namespace(client)?;
    block_on(command)
}
