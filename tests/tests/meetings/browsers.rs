//! Drives `tests/socketio/browsers.mjs`.

use serde::Deserialize;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};
use twinsite_lab::layout::HTTPS_PORT;
use twinsite_tests::{SocketIo, TestCluster, time_limit};

/// Timeout of conditions that have no limit of their own.
pub(crate) const SOON: Duration = Duration::from_secs(30);

/// State of one participant.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct Participant {
    pub(crate) room: String,
    pub(crate) instance: Option<String>,
    /// ID of the room in the instance's memory; `None` while the participant is disconnected.
    pub(crate) meeting: Option<String>,
    pub(crate) announced: Option<String>,
    /// User of its last login.
    login: String,
    /// User that the meeting has recorded for it.
    user: Option<String>,
    pub(crate) disconnects: u32,
    /// Time between its last disconnect and its return.
    pub(crate) absence_ms: u64,
    rejected: bool,
    /// Number of participants from which it has received a message since the last `speak`.
    heard: usize,
    websocket: bool,
}

/// Whether all participants are logged in, and those of each room are in one meeting.
pub(crate) fn are_together(all: &[Participant]) -> bool {
    all.iter().all(|one| {
        one.meeting.is_some()
            && one.user.as_ref() == Some(&one.login)
            && all
                .iter()
                .all(|other| other.room != one.room || other.meeting == one.meeting)
    })
}

/// The process of all participants.
pub(crate) struct Browsers {
    process: Child,
    output: BufReader<ChildStdout>,
}

impl Browsers {
    pub(crate) fn start(programs: &SocketIo, lab: &TestCluster, versions: &str) -> Self {
        let layout = lab.cluster.layout();
        let addresses: Vec<_> = (0..64)
            .map(|number| layout.client(number).to_string())
            .collect();
        let mut command = Command::new("node");
        command
            .arg(programs.browsers())
            .arg("--ca")
            .arg(lab.cluster.directory().join("ca.pem"));
        command.args([
            "--url",
            &format!("https://{}:{HTTPS_PORT}", layout.floating.ip()),
        ]);
        command.args(["--versions", versions, "--from", &addresses.join(",")]);

        let mut process = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        Self {
            output: BufReader::new(process.stdout.take().unwrap()),
            process,
        }
    }

    /// Runs a command. No participant may ever be rejected.
    pub(crate) fn run(&mut self, command: &str) -> Vec<Participant> {
        writeln!(self.process.stdin.as_mut().unwrap(), "{command}").unwrap();
        let mut line = String::new();
        assert!(
            self.output.read_line(&mut line).unwrap() > 0,
            "`{command}` failed"
        );

        let all: Vec<Participant> = serde_json::from_str(&line).unwrap();
        assert!(
            all.iter().all(|one| !one.rejected),
            "participants cannot come back: {all:?}"
        );
        all
    }

    pub(crate) fn wait(
        &mut self,
        what: &str,
        timeout: Duration,
        holds: impl Fn(&[Participant]) -> bool,
    ) -> Vec<Participant> {
        let timeout = time_limit(timeout);
        let deadline = Instant::now() + timeout;
        loop {
            let all = self.run("state");
            if holds(&all) {
                return all;
            }
            assert!(
                Instant::now() < deadline,
                "{what}: not within {timeout:?}: {all:?}"
            );
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Waits until each participant is on a WebSocket and has received a message from its whole
    /// room.
    pub(crate) fn sync_message(&mut self) -> Vec<Participant> {
        self.wait("all are in their rooms", SOON, |all| {
            are_together(all) && all.iter().all(|one| one.websocket)
        });
        self.run("speak");
        self.wait("all hear each other", SOON, |all| {
            all.iter()
                .all(|one| one.heard == all.iter().filter(|other| other.room == one.room).count())
        })
    }
}

impl Drop for Browsers {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}
