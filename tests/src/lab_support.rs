//! Checks whether this machine supports labs, and inspects running ones.

use crate::{http_get, skip};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::process::{Command, Stdio};

/// Whether a lab can be created here. If not, records the test as skipped.
pub fn lab_is_possible() -> bool {
    if !rustix::process::geteuid().is_root() {
        skip("a lab needs root");
        return false;
    }
    if Command::new("ip").arg("-V").output().is_err() {
        skip("a lab needs `ip`");
        return false;
    }

    if File::options()
        .read(true)
        .write(true)
        .open("/dev/net/tun")
        .is_err()
    {
        skip("/dev/net/tun cannot be opened here");
        return false;
    }

    let probe = format!("twinsite-probe-{}", std::process::id());
    let netns = |verb| {
        Command::new("ip")
            .args(["netns", verb, &probe])
            .stderr(Stdio::null())
            .status()
    };
    if !netns("add").is_ok_and(|status| status.success()) {
        skip("network namespaces cannot be made here");
        return false;
    }
    netns("delete").is_ok_and(|status| status.success())
}

/// Returns the lab namespaces that a process created.
pub fn lab_namespaces(pid: u32) -> Vec<String> {
    let prefix = format!("twinsite-lab-{pid}-");
    let Ok(names) = fs::read_dir("/run/netns") else {
        return Vec::new();
    };
    let names = names.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    names.filter(|name| name.starts_with(&prefix)).collect()
}

/// Runs a closure on a thread in the named network namespace.
///
/// # Panics
/// If the namespace does not exist, or the closure panics.
pub fn in_namespace<T: Send + 'static>(name: &str, work: impl FnOnce() -> T + Send + 'static) -> T {
    let namespace =
        File::open(format!("/run/netns/{name}")).unwrap_or_else(|error| panic!("{name}: {error}"));
    let there = std::thread::spawn(move || {
        let entered =
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network));
        entered.unwrap_or_else(|error| panic!("{error}"));
        work()
    });
    there
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Returns the value of a node's metric. `name` includes the labels.
pub fn metric(metrics: SocketAddr, name: &str) -> Option<f64> {
    let text = http_get(metrics, "/metrics")?;
    text.lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}
