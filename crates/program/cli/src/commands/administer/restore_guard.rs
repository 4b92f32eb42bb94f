//! Prevents `twinsite restore` from creating a second cluster while the first still runs.

use crate::client_file::{ClientFile, client};
use crate::error::CliError;
use crate::runtime::runtime;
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
/// Returns [`CliError::Refused`] in that case. A folder without a usable client file is not an error, because
/// no node can be queried.
pub(crate) fn refuse(folder: &Path) -> Result<(), CliError> {
    let Some((path, file)) = client_file(folder) else { return Ok(()) };
    let runtime = runtime()?;
    let Some(RunningNode { api, revision }) = runtime.block_on(find_running_node(&file)) else {
        return Ok(());
    };
    Err(CliError::Refused(format!(
        "cluster {} is not lost: the node at {api} has its state, revision {revision}. `twinsite status \
         --client {}` shows the cluster. If the quorum is permanently lost, run `twinsite recover` on that \
         host. To discard the cluster anyway, first stop twinsite-node on all hosts",
        file.cluster,
        path.display()
    )))
}

/// Returns the first usable client file of a user.
fn client_file(folder: &Path) -> Option<(PathBuf, ClientFile)> {
    let people = fs::read_dir(folder.join("people")).ok()?;
    let mut paths: Vec<_> = people.flatten().map(|person| person.path().join("client.toml")).collect();
    paths.sort();
    paths.into_iter().find_map(|path| Some((path.clone(), ClientFile::find(Some(&path)).ok()?)))
}

async fn find_running_node(file: &ClientFile) -> Option<RunningNode> {
    let states = client(file).ok()?.local_states().await;
    states.into_iter().find_map(|(api, answer)| {
        let state = answer.ok()?.state?;
        // A node with an empty disk also responds, but has no specification.
        (!state.spec_json.is_empty()).then_some(RunningNode { api, revision: state.revision })
    })
}
