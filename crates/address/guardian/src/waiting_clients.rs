//! Makes new clients of a routed address wait while this host's node is dead.
//!
//! The host keeps a routed address, so its kernel would refuse each client at once. A client with
//! a limited number of attempts then gives up before the provider has moved the address. Without a
//! response, each attempt lasts until it times out.
//!
//! The node lists the ports in a file, because the guardian knows no specification.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use twinsite_atomic_file::Draft;
use twinsite_floating_ip::HandshakeHold;

/// The file in the data directory, with one socket address on each line.
const FILE: &str = "waiting-ports";
/// Time that a service manager gets to restart the node. A refused client returns sooner than one
/// whose packets were dropped.
const RESTART_TIME: Duration = Duration::from_secs(3);
/// Interval at which the guardian looks for new listeners.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Records the ports at which clients must wait if the node dies. It blocks.
pub fn record_waiting_ports(data: &Path, ports: &[SocketAddr]) -> io::Result<()> {
    if read(data).is_ok_and(|recorded| recorded == ports) {
        return Ok(());
    }

    let lines: Vec<_> = ports.iter().map(|port| format!("{port}\n")).collect();
    Draft::new(&data.join(FILE), lines.concat(), 0o644)?.publish()
}

fn read(data: &Path) -> io::Result<Vec<SocketAddr>> {
    let text = match std::fs::read_to_string(data.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        read => read?,
    };
    let ports = text.lines().map(str::parse);
    ports.collect::<Result<_, _>>().map_err(io::Error::other)
}

/// Holds clients at the recorded ports for as long as those have no listener. It looks at them at
/// the start, and again whenever a node process has ended.
pub(super) async fn run(data: PathBuf, process_ended: Arc<Notify>) {
    loop {
        sleep(RESTART_TIME).await;
        if let Err(error) = hold_until_served(&data).await {
            tracing::warn!(%error, "clients of a routed address are refused, and cannot wait");
        }
        process_ended.notified().await;
    }
}

async fn hold_until_served(data: &Path) -> io::Result<()> {
    let mut hold = None;
    loop {
        let data = data.to_owned();
        hold = spawn_blocking(move || update(hold, &data)).await??;
        if hold.is_none() {
            return Ok(());
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Returns the hold for the ports that have no listener now. Another program may have taken over
/// some of them.
fn update(hold: Option<HandshakeHold>, data: &Path) -> io::Result<Option<HandshakeHold>> {
    let ports = HandshakeHold::without_listener(read(data)?)?;
    if ports.is_empty() {
        return Ok(None);
    }
    if hold.as_ref().is_some_and(|hold| hold.ports() == ports) {
        return Ok(hold);
    }

    // Both holds would have the same table.
    drop(hold);
    tracing::info!(
        ?ports,
        "no node listens; new clients of the routed addresses wait"
    );
    HandshakeHold::at(ports).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_guardian_reads_the_ports_that_the_node_recorded_last() {
        let data = tempfile::tempdir().unwrap();
        assert_eq!(read(data.path()).unwrap(), []);

        let ports = ["192.0.2.10:80", "[2001:db8::10]:443"].map(|port| port.parse().unwrap());
        for recorded in [&ports[..], &ports[..1], &[]] {
            record_waiting_ports(data.path(), recorded).unwrap();
            assert_eq!(read(data.path()).unwrap(), recorded);
        }
    }
}
