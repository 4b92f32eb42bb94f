//! A small Debian machine under a systemd of its own, in which the package is tried.

use crate::{Said, retry, run_command};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// How long it may take to start, and to end.
const SOON: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(20);

/// A container that boots: whatever is written there is gone with it.
pub struct Machine {
    container: Child,
    init: u32,
}

impl Machine {
    /// The root of a Debian that `cargo xtask test` has made, if it could, and if it may be used.
    pub fn root() -> Option<PathBuf> {
        let program = crate::program();
        let root = program.parent()?.parent()?.join("debian/root");
        (rustix::process::geteuid().is_root() && root.is_dir()).then_some(root)
    }

    /// Boots a host of this name on this root, with a folder of this machine as `/mnt`, and waits until everything has started.
    ///
    /// # Panics
    /// If that does not happen in time.
    pub fn boot(name: &str, root: &Path, shared: &Path) -> Self {
        let log_path = shared.join(format!("{name}.log"));
        let log = File::create(&log_path).unwrap_or_else(|error| panic!("{error}"));
        let mut command = Command::new("systemd-nspawn");
        command.args(["--register=no", "--keep-unit", "--quiet", "--console=pipe", "--boot"]);
        // Nothing is written to the root, and the machine has a network of its own with nobody in it.
        command.args(["--volatile=overlay", "--private-network"]);
        command.arg(format!("--hostname={name}"));
        command.arg(format!("--machine=twinsite-{}-{name}", std::process::id()));
        command.arg("--capability=CAP_IPC_LOCK,CAP_NET_ADMIN");
        command.arg("--directory").arg(root).arg(format!("--bind-ro={}:/mnt", shared.display()));
        let error = log.try_clone().unwrap_or_else(|error| panic!("{error}"));
        command.stdin(Stdio::null()).stdout(log).stderr(error);
        let container = command.spawn().unwrap_or_else(|error| panic!("systemd-nspawn: {error}"));
        let mut this = Self { container, init: 0 };
        let deadline = Instant::now() + SOON;
        loop {
            if let Some(init) = first_process(this.container.id()) {
                this.init = init;
                let said = this.run("systemctl is-system-running --wait");
                if ["running", "degraded"].contains(&said.out.trim()) {
                    return this;
                }
            }
            let ended = this.container.try_wait().unwrap_or_else(|error| panic!("{error}"));
            let boot = || fs::read_to_string(&log_path).unwrap_or_default();
            assert!(ended.is_none() && Instant::now() < deadline, "it does not boot ({ended:?}): {}", boot());
            std::thread::sleep(PAUSE);
        }
    }

    /// The number of its first process, which leads to its namespaces.
    pub const fn init(&self) -> u32 {
        self.init
    }

    /// Runs a line of shell there to its end.
    pub fn run(&self, script: &str) -> Said {
        run_command(Self::enter(self.init, script))
    }

    /// The same, which must succeed. Says what it printed.
    ///
    /// # Panics
    /// If it does not.
    #[track_caller]
    pub fn must(&self, script: &str) -> String {
        let said = self.run(script);
        assert_eq!(said.code, 0, "{script}: {said:?}\n{}", self.journal());
        said.out.trim().to_owned()
    }

    /// Waits until a line of shell succeeds there.
    ///
    /// # Panics
    /// If it does not in time.
    #[track_caller]
    pub fn wait(&self, script: &str) -> String {
        retry(script, SOON, || {
            let said = self.run(script);
            if said.code == 0 {
                Ok(said.out.trim().to_owned())
            } else {
                Err(format!("{said:?}\n{}", self.journal()))
            }
        })
    }

    /// Runs a program of this machine in the other one's network.
    ///
    /// # Panics
    /// If it does not succeed.
    #[track_caller]
    pub fn network(&self, arguments: &[&str]) {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.init.to_string(), "--net", "--"]).args(arguments);
        let said = run_command(command);
        assert_eq!(said.code, 0, "{arguments:?}: {said:?}");
    }

    fn journal(&self) -> String {
        run_command(Self::enter(self.init, "journalctl --no-pager --lines=60 --unit='twinsite-*'")).out
    }

    fn enter(init: u32, script: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--target", &init.to_string(), "--all", "--", "/bin/sh", "-c", script]);
        command.env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").env("LC_ALL", "C.UTF-8");
        command
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // systemd-nspawn has its machine shut down, and removes what was written there.
        let pid = Pid::from_child(&self.container);
        kill_process(pid, Signal::TERM).ok(); // an error means that it has ended already
        let deadline = Instant::now() + SOON;
        while matches!(self.container.try_wait(), Ok(None)) {
            if Instant::now() > deadline {
                self.container.kill().ok();
            }
            std::thread::sleep(PAUSE);
        }
    }
}

/// The first process of the machine that a process keeps. Never one that is still in the namespaces of this machine: what is run
/// in those of the first process would change this one.
fn first_process(keeper: u32) -> Option<u32> {
    let children = fs::read_to_string(format!("/proc/{keeper}/task/{keeper}/children")).ok()?;
    let child = children.split_whitespace().next()?.parse().ok()?;
    let status = fs::read_to_string(format!("/proc/{child}/status")).ok()?;
    let numbers = status.lines().find_map(|line| line.strip_prefix("NSpid:"))?;
    let numbers: Vec<_> = numbers.split_whitespace().collect();
    (numbers.len() > 1 && numbers.last() == Some(&"1")).then_some(child)
}
