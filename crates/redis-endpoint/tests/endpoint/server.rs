//! A real Redis server in its own folder.

use rustix::process::{Pid, Signal, kill_process};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

pub(crate) struct Redis {
    pub(crate) port: u16,
    process: Child,
    folder: tempfile::TempDir,
}

impl Redis {
    /// Starts a server. Without `redis-server` it prints a notice and returns `None`, or panics where Redis is required.
    #[allow(clippy::print_stdout, reason = "whoever reads the results must see what was not tested")]
    pub(crate) fn start() -> Option<Self> {
        if Command::new("redis-server").arg("--version").output().is_err() {
            let required =
                ["CI", "TWINSITE_REQUIRE_REDIS"].iter().any(|name| std::env::var_os(name).is_some());
            assert!(!required, "there is no redis-server, and this must not be left out");
            println!("LEFT OUT: there is no redis-server on this machine");
            return None;
        }
        let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let folder = tempfile::tempdir().unwrap();
        let process = begin(port, &folder);
        Some(Self { port, process, folder })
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
        assert!(begun.elapsed() < Duration::from_secs(10), "redis-server does not listen");
        std::thread::sleep(Duration::from_millis(5));
    }
    process
}
