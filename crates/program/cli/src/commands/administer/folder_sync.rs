//! Updates the cluster's folder from the running cluster.

use crate::bootstrap::{ClusterFolder, text_of};
use crate::client_file::{ClientFile, client};
use crate::commands::connect::stored_spec;
use crate::error::CliError;
use twinsite_api::{Client, ErrorReason};
use twinsite_model::{ClusterSpec, Generation};
use twinsite_node_config::config::read_cluster_text;
use twinsite_node_config::live_credentials;

/// Creates a client whose answers may be written into the folder. Fails if the two belong to different clusters.
pub(super) fn folder_client(folder: &ClusterFolder, file: &ClientFile) -> Result<Client, CliError> {
    folder.check_caller(live_credentials::of_command(&file.tls)?.cert())?;
    client(file)
}

/// Adds the cluster's exclusions to those of the folder.
pub(super) async fn sync_exclusions(folder: &ClusterFolder, client: &Client) -> Result<(), CliError> {
    match client.exclusions().await {
        // A version that cannot withdraw certificates lacks the call.
        Err(error) if error.reason == ErrorReason::InvalidArgument => Ok(()),
        answer => Ok(folder.record_exclusions(&answer?)?),
    }
}

/// Saves the cluster's committed specification and its exclusions. Returns the specification and the state's revision.
pub(super) async fn sync_folder(
    folder: &ClusterFolder,
    client: &Client,
) -> Result<(ClusterSpec, u64), CliError> {
    // The exclusions are read first, so that the specification names none of their nodes.
    sync_exclusions(folder, client).await?;
    let state = client.state().await?.state.unwrap_or_default();
    let spec = stored_spec(&state.spec_json)?;
    let text = text_of(&read_cluster_text(&folder.spec_file()).unwrap_or_default(), &spec)?;
    folder.save_backup(&text, Generation(state.generation))?;
    folder.update_clients(&spec)?;
    Ok((spec, state.revision))
}
