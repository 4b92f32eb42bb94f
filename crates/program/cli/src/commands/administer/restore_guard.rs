//! Prevents `twinsite restore` from creating a second cluster while the first still runs.

use crate::client_file::{ClientFile, client};
use crate::error::CliError;
use crate::runtime::runtime;
use futures_util::future::join_all;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// A node that answered.
#[derive(Debug)]
struct RunningNode {
    /// Address of its API.
    api: SocketAddr,
    /// Revision of its state.
    revision: u64,
}

/// Refuses if a node of this folder's cluster responds and still has its state.
///
/// # Errors
///
/// Returns [`CliError::Refused`] in that case. A folder without a usable client file is not an
/// error, because no node can be queried.
pub(crate) fn refuse(folder: &Path) -> Result<(), CliError> {
    // Every person asks, because the cluster rejects a withdrawn or expired certificate.
    let files = client_files(folder);
    let answers = runtime()?.block_on(join_all(
        files.iter().map(|(_, file)| find_running_node(file)),
    ));
    let mut running = files
        .iter()
        .zip(answers)
        .filter_map(|(asked, answer)| Some((asked, answer?)));
    let Some(((path, file), RunningNode { api, revision })) = running.next() else {
        return Ok(());
    };

    Err(CliError::Refused(format!(
        "cluster {} is not lost: the node at {api} has its state, revision {revision}. \
         `twinsite status --client {}` shows the cluster. If the quorum is permanently lost, run \
         `twinsite recover` on that host. To discard the cluster anyway, first stop \
         twinsite-node on all hosts",
        file.cluster,
        path.display()
    )))
}

/// Returns the usable client files of the folder's people.
fn client_files(folder: &Path) -> Vec<(PathBuf, ClientFile)> {
    let people = fs::read_dir(folder.join("people"))
        .into_iter()
        .flatten()
        .flatten();
    let mut paths: Vec<_> = people
        .map(|person| person.path().join("client.toml"))
        .collect();
    paths.sort();
    paths
        .into_iter()
        .filter_map(|path| Some((path.clone(), ClientFile::find(Some(&path)).ok()?)))
        .collect()
}

async fn find_running_node(file: &ClientFile) -> Option<RunningNode> {
    let states = client(file).ok()?.local_states().await;
    states.into_iter().find_map(|(api, answer)| {
        let state = answer.ok()?.state?;
        // A node with an empty disk also responds, but has no specification.
        (!state.spec_json.is_empty()).then_some(RunningNode {
            api,
            revision: state.revision,
        })
    })
}
