//! A small Debian container with its own systemd, for testing the package.

use crate::{CommandOutput, retry, run_command};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Timeout for booting and for shutting down.
const SOON: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(20);

/// Runs systemd-nspawn, and again after each reboot, which is its exit code 133. The arguments are
/// the unmodified root, an empty folder for the changes to it, and the options.
const SUPERVISOR: &str = r#"root=$1 disk=$2; shift 2
mount -t tmpfs none "$disk"
cd "$disk"
mkdir changes work root
mount -t overlay none -o "lowerdir=$root,upperdir=changes,workdir=work" root
while systemd-nspawn --directory root "$@" && exit; [ $? = 133 ]; do :; done"#;

/// A booted container. Its changes outlast a reboot, and are discarded when it stops.
pub struct DebianContainer {
    /// The shell that runs [`SUPERVISOR`].
    container: Child,
    log_path: PathBuf,
    init: u32,
    control_groups: Vec<PathBuf>,
}

impl DebianContainer {
    /// Returns the Debian root that `cargo xtask accept packages` created, if it exists and this
    /// process runs as root.
    pub fn root() -> Option<PathBuf> {
        let root = crate::build_folder().parent()?.join("debian/root");
        (rustix::process::geteuid().is_root() && root.is_dir()).then_some(root)
    }

    /// Boots a container with this name and root, mounts `shared` at `/mnt`, and waits for the boot
    /// to finish.
    ///
    /// # Panics
    /// If it times out.
    pub fn boot(name: &str, root: &Path, shared: &Path) -> Self {
        let log_path = shared.join(format!("{name}.log"));
        let log = File::create(&log_path).unwrap_or_else(|error| panic!("{error}"));
        let control_groups = control_groups(&format!("twinsite-{}-{name}", std::process::id()));
        let enter = control_groups
            .iter()
            .map(|group| format!("echo $$ > '{}/cgroup.procs'", group.display()));
        let script: Vec<_> = enter.chain([SUPERVISOR.to_owned()]).collect();
        let disk = log_path.with_extension("disk");
        fs::create_dir_all(&disk).unwrap_or_else(|error| panic!("{error}"));

        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-ec", &script.join("\n"), "sh"]);
        command.arg(root).arg(disk);
        command.args([
            "--register=no",
            "--keep-unit",
            "--quiet",
            "--console=pipe",
            "--boot",
        ]);

        command.args(["--private-network", "--link-journal=no"]);
        command.arg(format!("--hostname={name}"));
        command.arg(format!("--machine=twinsite-{}-{name}", std::process::id()));
        command.arg("--capability=CAP_IPC_LOCK,CAP_NET_ADMIN");
        command.arg(format!("--bind-ro={}:/mnt:norbind", shared.display()));

        let error = log.try_clone().unwrap_or_else(|error| panic!("{error}"));
        command.stdin(Stdio::null()).stdout(log).stderr(error);
        let container = command
            .spawn()
            .unwrap_or_else(|error| panic!("systemd-nspawn: {error}"));
        let mut this = Self {
            container,
            log_path,
            init: 0,
            control_groups,
        };
        this.wait_for_boot();
        this
    }

    /// Reboots the container, and waits for the boot to finish. It then has an empty network.
    ///
    /// # Panics
    /// If it times out.
    pub fn reboot(&mut self) {
        // The shutdown may end this command.
        self.run("systemctl reboot");
        self.wait_for_boot();
    }

    /// Waits until another init process than the known one has started all services.
    fn wait_for_boot(&mut self) {
        let former = self.init;
        let deadline = Instant::now() + 2 * SOON;
        loop {
            let nspawn = first_child(self.container.id());
            if let Some(init) = nspawn.and_then(first_process).filter(|it| *it != former) {
                self.init = init;
                let output = self.run("systemctl is-system-running --wait");
                if ["running", "degraded"].contains(&output.out.trim()) {
                    // On a real host, udev sets this mode. A mounted file would belong to this
                    // machine.
                    self.must(
                        "grep --quiet ' /dev/net/tun ' /proc/self/mounts || chmod 666 /dev/net/tun",
                    );
                    return;
                }
            }

            let ended = self
                .container
                .try_wait()
                .unwrap_or_else(|error| panic!("{error}"));
            let boot = || fs::read_to_string(&self.log_path).unwrap_or_default();
            assert!(
                ended.is_none() && Instant::now() < deadline,
                "it does not boot ({ended:?}): {}",
                boot()
            );
            std::thread::sleep(PAUSE);
        }
    }

    /// PID of the container's init process, which gives access to its namespaces.
    pub const fn init(&self) -> u32 {
        self.init
    }

    /// Runs a shell command in the container.
    pub fn run(&self, script: &str) -> CommandOutput {
        run_command(Self::enter(self.init, script))
    }

    /// Runs a shell command that must succeed, and returns its output.
    ///
    /// # Panics
    /// If it fails.
    #[track_caller]
    pub fn must(&self, script: &str) -> String {
        let output = self.run(script);
        assert_eq!(output.code, 0, "{script}: {output:?}\n{}", self.journal());
        output.out.trim().to_owned()
    }

    /// Retries a shell command until it succeeds.
    ///
    /// # Panics
    /// If it times out.
    #[track_caller]
    pub fn wait(&self, script: &str) -> String {
        retry(script, SOON, || {
            let output = self.run(script);
            if output.code == 0 {
                Ok(output.out.trim().to_owned())
            } else {
                Err(format!("{output:?}\n{}", self.journal()))
            }
        })
    }

    /// Runs a program of the host in the container's network namespace.
    ///
    /// # Panics
    /// If it fails.
    #[track_caller]
    pub fn network(&self, arguments: &[&str]) {
        let mut command = Command::new("nsenter");
        command
            .args(["--target", &self.init.to_string(), "--net", "--"])
            .args(arguments);
        let output = run_command(command);
        assert_eq!(output.code, 0, "{arguments:?}: {output:?}");
    }

    fn journal(&self) -> String {
        run_command(Self::enter(
            self.init,
            "journalctl --no-pager --lines=60 --unit='twinsite-*'",
        ))
        .out
    }

    fn enter(init: u32, script: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.args([
            "--target",
            &init.to_string(),
            "--all",
            "--",
            "/bin/sh",
            "-c",
            script,
        ]);
        command
            .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
            .env("LC_ALL", "C.UTF-8");
        command
    }
}

impl Drop for DebianContainer {
    fn drop(&mut self) {
        // systemd-nspawn shuts the container down and discards its changes.
        let nspawn = first_child(self.container.id());
        let nspawn = nspawn.and_then(|pid| Pid::from_raw(pid.try_into().ok()?));
        let signal = |signal| nspawn.map(|pid| kill_process(pid, signal));

        signal(Signal::TERM); // an error means that it has already exited
        let deadline = Instant::now() + SOON;
        while matches!(self.container.try_wait(), Ok(None)) {
            if Instant::now() > deadline {
                signal(Signal::KILL);
                self.container.kill().ok();
            }
            std::thread::sleep(PAUSE);
        }

        self.control_groups
            .iter()
            .for_each(|group| remove_control_group(group));
    }
}

/// Creates a control group below this process's own, in each hierarchy that systemd tracks services
/// in. Containers in one group would share the groups of their services, and kill each other's
/// processes.
fn control_groups(name: &str) -> Vec<PathBuf> {
    let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let hierarchies = [
        ("0::", "/sys/fs/cgroup"),
        ("0::", "/sys/fs/cgroup/unified"),
        (":name=systemd:", "/sys/fs/cgroup/systemd"),
    ];

    let groups = hierarchies.into_iter().filter_map(|(marker, mount)| {
        let parent = PathBuf::from(format!(
            "{mount}{}",
            own.lines().find_map(|line| line.split_once(marker))?.1
        ));
        parent
            .join("cgroup.procs")
            .exists()
            .then(|| parent.join(name))
    });
    groups
        .filter(|group| fs::create_dir(group).is_ok())
        .collect()
}

fn remove_control_group(group: &Path) {
    for entry in fs::read_dir(group)
        .into_iter()
        .flatten()
        .flatten()
        .filter(|entry| entry.path().is_dir())
    {
        remove_control_group(&entry.path());
    }
    fs::remove_dir(group).ok(); // an empty group that stays does no harm
}

fn first_child(parent: u32) -> Option<u32> {
    let children = fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")).ok()?;
    children.split_whitespace().next()?.parse().ok()
}

/// Returns the init process of the container that `supervisor` runs. Never returns a process that
/// is still in the host's namespaces, because commands run there would change the host.
fn first_process(supervisor: u32) -> Option<u32> {
    let child = first_child(supervisor)?;
    let status = fs::read_to_string(format!("/proc/{child}/status")).ok()?;
    let numbers = status
        .lines()
        .find_map(|line| line.strip_prefix("NSpid:"))?;
    let numbers: Vec<_> = numbers.split_whitespace().collect();
    (numbers.len() > 1 && numbers.last() == Some(&"1")).then_some(child)
}
