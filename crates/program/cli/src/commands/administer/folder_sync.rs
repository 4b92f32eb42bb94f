//! Updates the cluster's folder from the running cluster.

use crate::bootstrap::{ClusterFolder, text_of};
use crate::client_file::{ClientFile, client};
use crate::commands::connect::stored_spec;
use crate::error::CliError;
use twinsite_api::{Client, ErrorReason};
use twinsite_model::{ClusterSpec, Exclusions, Generation};
use twinsite_node_config::config::read_cluster_text;
use twinsite_node_config::live_credentials;

/// Creates a client whose answers may be written into the folder. Fails if the two belong to
/// different clusters.
pub(super) fn folder_client(folder: &ClusterFolder, file: &ClientFile) -> Result<Client, CliError> {
    folder.check_caller(live_credentials::of_command(&file.tls)?.cert())?;
    client(file)
}

/// Returns the cluster's exclusions.
pub(super) async fn cluster_exclusions(client: &Client) -> Result<Exclusions, CliError> {
    match client.exclusions().await {
        // A version that cannot withdraw certificates lacks the call.
        Err(error) if error.reason == ErrorReason::InvalidArgument => Ok(Exclusions::default()),
        answer => Ok(answer?),
    }
}

/// Adds the cluster's exclusions to those of the folder.
pub(super) async fn sync_exclusions(
    folder: &ClusterFolder,
    client: &Client,
) -> Result<(), CliError> {
    Ok(folder.record_exclusions(&cluster_exclusions(client).await?)?)
}

/// Records the exclusions after a command has added one. It makes no call, because the command may
/// have excluded the caller, or the node that took its calls.
pub(super) fn record_exclusions(
    client: &Client,
    folder: Option<&ClusterFolder>,
    exclusions: &Exclusions,
) {
    client.exclude(exclusions);
    if let Some(Err(error)) = folder.map(|folder| folder.record_exclusions(exclusions)) {
        anstream::eprintln!(
            "warning: the cluster's folder has not recorded this ({error}); run `twinsite backup`"
        );
    }
}

/// Saves the cluster's committed specification and its exclusions. Returns the specification and
/// the state's revision.
pub(super) async fn sync_folder(
    folder: &ClusterFolder,
    client: &Client,
) -> Result<(ClusterSpec, u64), CliError> {
    // The exclusions are read first, so that the specification names none of their nodes.
    sync_exclusions(folder, client).await?;
    let state = client.state().await?.state.unwrap_or_default();
    let spec = stored_spec(&state.spec_json)?;
    let text = text_of(
        &read_cluster_text(&folder.spec_file()).unwrap_or_default(),
        &spec,
    )?;
    folder.save_backup(&text, Generation(state.generation))?;
    folder.update_clients(&spec)?;
    Ok((spec, state.revision))
}
