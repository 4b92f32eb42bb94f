//! The participants of one room, using the real Socket.IO client.

use super::service::Service;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;
use twinsite_tests::time_limit;

/// One guest per Socket.IO transport mode and node.
const GUESTS: usize = 6;
/// Timeout for the guests to be reunited after any fault.
const SOON: Duration = Duration::from_secs(30);

/// The guests' process, killed on drop.
pub(crate) struct Guests {
    child: Child,
    orders: ChildStdin,
    reports: Receiver<RoomReport>,
}

/// Report that every guest has received intact messages from all others.
#[derive(Debug, Deserialize)]
pub(crate) struct RoomReport {
    /// The instance that hosts the room.
    pub(crate) instance: String,
    pub(crate) guests: Vec<Guest>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Guest {
    pub(crate) from: String,
    pub(crate) via: String,
    /// The final transport.
    pub(crate) transport: String,
    /// The headers of its first request, as the instance saw them.
    pub(crate) headers: BTreeMap<String, String>,
}

impl Guests {
    /// Joins a room from distinct addresses, alternating between both nodes.
    pub(crate) fn join(service: &Service, room: &str) -> Self {
        let from: Vec<_> = (1..=GUESTS)
            .map(|number| service.client(number).to_string())
            .collect();
        let mut command = Command::new("node");
        command
            .arg(service.programs.guests())
            .args(["--url", &service.url(), "--room", room]);
        command
            .arg("--ca")
            .arg(service.certificate())
            .args(["--from", &from.join(",")]);
        command.args([
            "--via",
            &service.nodes().map(|node| node.to_string()).join(","),
        ]);

        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let (sender, reports) = channel();
        std::thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                drop(sender.send(serde_json::from_str(&line).unwrap()));
            }
        });

        Self {
            orders: child.stdin.take().unwrap(),
            child,
            reports,
        }
    }

    /// Waits until all guests are (re)united: two per transport mode, with different addresses and
    /// nodes.
    pub(crate) fn together(&self) -> RoomReport {
        let report = self.reports.recv_timeout(time_limit(SOON));
        let together =
            report.unwrap_or_else(|error| panic!("the guests are not together: {error}"));
        let ways: Vec<_> = together
            .guests
            .iter()
            .map(|guest| guest.transport.as_str())
            .collect();
        assert_eq!(ways, ["polling", "websocket", "websocket"].repeat(2));
        together
    }

    /// Breaks all the guests' connections.
    pub(crate) fn lose_connections(&mut self) {
        self.orders.write_all(b"\n").unwrap();
    }
}

impl Drop for Guests {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}
