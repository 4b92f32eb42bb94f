//! Updates the cluster's folder from the running cluster.

use crate::bootstrap::{ClusterFolder, text_of};
use crate::client_file::{ClientFile, client};
use crate::commands::arguments::ClientArguments;
use crate::commands::connect::stored_spec;
use crate::error::{CliError, Exit};
use std::path::Path;
use std::time::Duration;
use twinsite_api::{Client, ErrorReason, convert};
use twinsite_model::{ClusterSpec, Exclusions, Generation};
use twinsite_node_config::config::read_cluster_text;
use twinsite_node_config::live_credentials;

/// Time that a command spends at most on an update that it was not asked for.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(3);

/// Creates a client whose answers may be written into the folder. Fails if the two belong to
/// different clusters.
pub(crate) fn folder_client(folder: &ClusterFolder, file: &ClientFile) -> Result<Client, CliError> {
    folder.check_caller(live_credentials::of_command(&file.tls)?.cert())?;
    client(file)
}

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

    let _lock = folder.lock()?;
    let text = text_of(
        &read_cluster_text(&folder.spec_file()).unwrap_or_default(),
        &spec,
    )?;
    folder.save_backup(&text, Generation(state.generation))?;
    folder.update_clients(&spec)?;
    folder.update_hosts()?;
    Ok((spec, state.revision))
}

/// Finds the folder that issued the caller's certificate. Another cluster's folder would give wrong
/// serial numbers.
pub(super) fn find_folder(
    named: Option<&Path>,
    file: &ClientFile,
) -> Result<Option<ClusterFolder>, CliError> {
    let credentials = live_credentials::of_command(&file.tls)?;
    let path = &file.tls.cert;
    let certificate = credentials.cert();
    let open =
        |root: &Path| Some(ClusterFolder::at(root)).filter(|folder| folder.has_signed(certificate));
    let Some(root) = named else {
        return Ok(path
            .ancestors()
            .skip(1)
            .chain([Path::new("meet")])
            .find_map(open));
    };

    open(root).map(Some).ok_or_else(|| {
        CliError::Usage(format!(
            "{} does not hold the authority of your certificate: name the folder that `twinsite \
             init` created for this cluster",
            root.display()
        ))
    })
}

/// Like [`sync_folder`], but keeps an edit of the specification that is not applied yet.
pub(crate) async fn follow_cluster(
    folder: &ClusterFolder,
    client: &Client,
) -> Result<(), CliError> {
    sync_exclusions(folder, client).await?;
    let state = client.state().await?.state.unwrap_or_default();
    if state.spec_json.is_empty() {
        return Ok(());
    }

    let _lock = folder.lock()?;
    let is_current = folder.end_founding(Generation(state.generation))?;

    // If a trial fails, the operator still needs the text that was tried.
    let trial = state.trial.map(convert::trial);
    let is_on_trial = trial.is_some_and(|trial| trial.outcome.is_none());
    if is_current && !is_on_trial {
        folder.follow_spec(&stored_spec(&state.spec_json)?)?;
    }
    Ok(())
}

/// Updates the folder on the way, for a command with another purpose. A failure does not fail that
/// command.
pub(super) async fn try_to_follow(folder: Option<&ClusterFolder>, client: &Client) {
    let Some(folder) = folder.filter(|folder| folder.is_own()) else {
        return;
    };

    let followed = tokio::time::timeout(FOLLOW_TIMEOUT, follow_cluster(folder, client)).await;
    if let Ok(Err(CliError::Founding(error))) = followed {
        anstream::eprintln!("warning: the cluster's folder is not up to date: {error}");
    }
}

/// Runs a command, and then updates the folder that the caller's certificate comes from.
pub(crate) async fn and_follow(
    arguments: &ClientArguments,
    command: impl Future<Output = Result<Exit, CliError>>,
) -> Result<Exit, CliError> {
    let exit = Box::pin(command).await?;
    if exit == Exit::Done
        && let Ok(file) = ClientFile::find(arguments.client.as_deref())
        && let Ok(folder @ Some(_)) = find_folder(None, &file)
        && let Ok(client) = client(&file)
    {
        try_to_follow(folder.as_ref(), &client).await;
    }
    Ok(exit)
}
