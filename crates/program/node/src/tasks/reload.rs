//! `twinsite reload`: replaces a node's process, and closes no connection.
//!
//! The node hands its connections to the relay, and stops as it does after a signal. Its process
//! then starts the successor, and stays only for those connections. The successor is an ordinary
//! new incarnation. It inherits no lease, token or database lock, so no safety rule has an
//! exception for it.

mod container;
mod hangup;
mod predecessor;
mod protocol;
mod server;
mod successor;

pub(super) use hangup::follow_hangups;
pub(super) use predecessor::Predecessor;
pub(super) use server::{ReloadOrder, serve};

use crate::error::NodeError;
use protocol::{ControlStream, Request, Response};
use std::path::Path;
use twinsite_cluster_tasks::TaskStatus;
use twinsite_node_config::config;

/// The result of a reload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Reloaded {
    /// The PID of the new process.
    pub pid: u32,
    /// The connections that the former process still carries.
    pub connections: u32,
}

/// Asks this host's node to replace itself with the calling program. Returns when the new process
/// is ready.
pub async fn reload(config_file: &Path) -> Result<Reloaded, NodeError> {
    // Files that this program cannot use must not stop the running node. systemd passes no
    // credentials to a reload.
    let loaded = config::load(config_file)?;
    let program = std::env::current_exe().map_err(|source| NodeError::System {
        what: "find this program",
        source,
    })?;

    let mut stream = ControlStream::connect(&loaded.node.data)
        .await
        .map_err(|error| {
            let socket = protocol::socket_path(&loaded.node.data);
            NodeError::Reload(format!(
                "{}: {error}; the node is not running, has another `data` directory, or is too old \
                 to reload: check node.toml, or restart it",
                socket.display()
            ))
        })?;

    match stream.call(&Request::Reload { program }).await {
        Ok(Response::Reloaded(reloaded)) => Ok(reloaded),
        Ok(Response::Failed(why)) => Err(NodeError::Reload(why)),
        Ok(Response::Close(_) | Response::Review { .. } | Response::Tasks(_)) | Err(_) => Err(
            NodeError::Reload("the node ended during the reload; see its log".to_owned()),
        ),
    }
}

/// Returns the table of the tasks of the node with this data directory. It needs no quorum and no
/// certificate.
pub async fn task_table(data: &Path) -> std::io::Result<Vec<TaskStatus>> {
    match ControlStream::connect(data)
        .await?
        .call(&Request::Tasks)
        .await?
    {
        Response::Tasks(tasks) => Ok(tasks),
        other => Err(std::io::Error::other(format!(
            "unexpected response: {other:?}"
        ))),
    }
}
