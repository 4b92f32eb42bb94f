//! A real Redis server in its own folder.

use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use twinsite_test_support::require;

pub(crate) struct Redis {
    pub(crate) port: u16,
    process: Child,
    folder: tempfile::TempDir,
}

impl Redis {
    /// Starts a server, or skips the test.
    pub(crate) fn start() -> Option<Self> {
        Self::with_configuration("")
    }

    /// Starts a server with these further lines in its configuration file.
    pub(crate) fn with_configuration(lines: &str) -> Option<Self> {
        require("redis-server")?;
        let port = reserved_port();
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("redis.conf"), lines).unwrap();
        let process = begin(port, &folder);
        Some(Self {
            port,
            process,
            folder,
        })
    }

    pub(crate) fn restart(&mut self) {
        self.process = begin(self.port, &self.folder);
    }

    pub(crate) fn kill(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }

    pub(crate) fn freeze(&self) {
        self.signal(Signal::STOP);
        waitpid(Some(Pid::from_child(&self.process)), WaitOptions::UNTRACED).unwrap();
    }

    pub(crate) fn thaw(&self) {
        self.signal(Signal::CONT);
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).unwrap();
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

fn begin(port: u16, folder: &tempfile::TempDir) -> Child {
    let port = port.to_string();
    let process = Command::new("redis-server")
        .arg(folder.path().join("redis.conf"))
        .args([
            "--port",
            &port,
            "--bind",
            "127.0.0.1",
            "--save",
            "",
            "--appendonly",
            "no",
            "--repl-diskless-sync-delay",
            "0",
        ])
        .arg("--dir")
        .arg(folder.path())
        .stdout(Stdio::null())
        .spawn()
        .unwrap_or_else(|error| {
            panic!("redis-server cannot be started: {error}; install Debian's package redis-server")
        });

    let begun = Instant::now();
    while TcpStream::connect(("127.0.0.1", port.parse().unwrap())).is_err() {
        assert!(
            begun.elapsed() < crate::SOON,
            "redis-server does not listen"
        );
        std::thread::sleep(Duration::from_millis(5));
    }
    process
}

/// Returns a port that refuses connections until a server with `SO_REUSEADDR` listens there.
///
/// The socket stays bound, so that the kernel gives its port to no other test.
fn reserved_port() -> u16 {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    Box::leak(Box::new(socket)).local_addr().unwrap().port()
}
