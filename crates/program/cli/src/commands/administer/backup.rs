//! `twinsite backup` and `restore`.

use super::bootstrap::print_next_steps;
use super::folder_sync::{folder_client, sync_folder};
use crate::bootstrap::ClusterFolder;
use crate::commands::arguments::ClientArguments;
use crate::commands::connect::client_file;
use crate::error::{CliError, Exit};
use crate::output;
use clap::Args;
use std::path::PathBuf;
use twinsite_api::Client;
use twinsite_model::PersonName;

/// `backup`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Run this after each change of the specification, or every night
  twinsite backup --folder meet

The command saves the cluster.toml that is in force, the revoked certificates and the removed
nodes in the folder. It then tests `twinsite restore` on a temporary copy, and fails if the test
fails. Keep a copy of the folder away from the hosts. Protect the copy, because the folder
contains the CA key.")]
pub struct BackupArguments {
    /// Connection options
    #[command(flatten)]
    pub client: ClientArguments,
    /// Cluster folder that `twinsite init` created; if ./meet does not exist, the command looks for
    /// a single cluster folder in the current directory [default: meet]
    #[arg(
        long,
        value_name = "FOLDER",
        default_value_os_t = crate::bootstrap::default_folder(),
        hide_default_value = true
    )]
    pub folder: PathBuf,
}

/// `restore`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  twinsite restore --folder meet
  # Then start the restored cluster
  twinsite deploy

Use this command only if all hosts have lost their data. If a host still has its data,
`twinsite recover` on that host loses fewer changes. The restored cluster gets the next
generation number, so that Redis and the edumeet instances accept it as newer than the lost
cluster.")]
pub struct RestoreArguments {
    /// Cluster folder as the last `twinsite backup` left it; if ./meet does not exist, the command
    /// looks for a single cluster folder in the current directory [default: meet]
    #[arg(
        long,
        value_name = "FOLDER",
        default_value_os_t = crate::bootstrap::default_folder(),
        hide_default_value = true
    )]
    pub folder: PathBuf,
    /// Generation that `twinsite recover` printed, if you ran `recover` after the last backup
    /// [default: the generation in the backup]
    #[arg(long, value_name = "NUMBER")]
    pub last_generation: Option<u64>,
}

/// `twinsite backup`.
pub async fn backup(arguments: &BackupArguments) -> Result<Exit, CliError> {
    let folder = ClusterFolder::at(&arguments.folder);
    let client = folder_client(
        &folder,
        &client_file(&folder, arguments.client.client.as_deref())?,
    )?;

    output::line(&back_up(&folder, &client).await?)?;
    Ok(Exit::Done)
}

/// Saves the cluster in its folder, and tries a restore. Returns a line that describes the result.
pub(crate) async fn back_up(folder: &ClusterFolder, client: &Client) -> Result<String, CliError> {
    // A folder whose key is kept elsewhere is still brought up to date.
    let (spec, revision) = sync_folder(folder, client).await?;
    let root = folder.root.display();
    folder
        .rehearse_restore(&first_admin()?)
        .map_err(|problem| {
            CliError::Refused(format!(
                "{root} is up to date, but a restore from it would fail: {problem}"
            ))
        })?;

    Ok(format!(
        "{} now holds the specification of cluster {} at revision {revision}, and a trial \
         restore succeeded; keep a copy of {root} outside the cluster's sites",
        folder.spec_file().display(),
        spec.cluster
    ))
}

/// `twinsite restore`.
pub fn restore(arguments: &RestoreArguments) -> Result<Exit, CliError> {
    let folder = ClusterFolder::at(&arguments.folder);
    let restored = folder.restore(&first_admin()?, arguments.last_generation)?;
    for problem in &restored.problems {
        anstream::eprintln!("warning: correct this before you copy the files: {problem}");
    }

    let spec = &restored.spec;
    let generation = restored.generation;
    output::line(&format!(
        "cluster {} starts again in generation {generation}.\n",
        spec.cluster
    ))?;
    output::line("Every host must have an empty /var/lib/twinsite.\n")?;
    print_next_steps(&folder, spec, &restored.files)?;
    Ok(Exit::Done)
}

/// Returns the name of the admin whose files a restore writes.
fn first_admin() -> Result<PersonName, CliError> {
    PersonName::new("admin").map_err(|error| CliError::Usage(error.to_string()))
}
