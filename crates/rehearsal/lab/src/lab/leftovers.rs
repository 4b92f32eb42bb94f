//! Finds and removes a lab's resources by name: its namespaces, their resolver files and their
//! processes.

use super::commands::run;
use super::names::{NAMES, PREFIX};
use super::{disk, resolver};
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::fs;
use std::os::linux::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};
use twinsite_drill::process_identity::{LOOK_EVERY, ProcessIdentity};

/// Timeout for killed processes to exit.
const DEATH_MAX: Duration = Duration::from_secs(10);

/// Returns the names of the namespaces that the process `pid` created for its lab.
pub fn namespaces(pid: u32) -> Vec<String> {
    let prefix = format!("{PREFIX}{pid}-");
    all().filter(|name| name.starts_with(&prefix)).collect()
}

/// Removes the namespaces and file systems of labs whose process is gone.
pub fn remove_leftovers() {
    disk::unmount_leftovers(is_left);
    // The resolver's files also survive a reboot.
    let names: BTreeSet<_> = all().chain(named_in(resolver::OWN_FILES)).collect();
    for name in names.into_iter().filter(|name| is_left(name)) {
        remove(&name);
    }
}

/// Whether this name belongs to a resource of a lab whose process has exited.
fn is_left(name: &str) -> bool {
    let pid = name
        .strip_prefix(PREFIX)
        .and_then(|rest| rest.split('-').next()?.parse().ok());
    pid.is_some_and(|pid| ProcessIdentity::of(pid).is_none())
}

/// Removes a namespace. A missing one is not an error.
pub fn remove(namespace: &str) {
    // The name may come from a damaged record.
    if namespace.starts_with(PREFIX) && !namespace.contains('/') {
        drop(fs::remove_dir_all(resolver::files_of(namespace)));
    }
    drop(run("ip", &["netns", "delete", namespace]));
}

/// Kills all other processes in these namespaces, including shells opened there. Returns the PIDs
/// that remain after some seconds.
pub fn kill_processes_in(namespaces: &[String]) -> BTreeSet<u32> {
    let deadline = Instant::now() + DEATH_MAX;
    loop {
        let mut here = processes_in(namespaces);
        here.remove(&std::process::id());
        if here.is_empty() || Instant::now() > deadline {
            return here;
        }
        for pid in here {
            kill(pid, namespaces);
        }
        std::thread::sleep(LOOK_EVERY);
    }
}

/// Kills a process in these namespaces, unless its PID has been reused.
fn kill(pid: u32, namespaces: &[String]) {
    if let Some(identity) = ProcessIdentity::of(pid)
        && is_in(pid, &places(namespaces))
    {
        // If the kill fails, the next scan finds the process again.
        identity.signal(Signal::KILL).ok();
    }
}

/// Returns the PIDs of the running processes in these namespaces.
pub fn processes_in(namespaces: &[String]) -> BTreeSet<u32> {
    let places = places(namespaces);
    let Ok(processes) = fs::read_dir("/proc") else {
        return BTreeSet::new();
    };
    let numbers = processes.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    numbers
        .filter(|pid| is_in(*pid, &places) && ProcessIdentity::of(*pid).is_some())
        .collect()
}

/// Returns the namespace among these that this process is in, if any.
pub fn own_namespace(namespaces: &[String]) -> Option<&String> {
    let own = identity(Path::new("/proc/self/ns/net"))?;
    namespaces
        .iter()
        .find(|name| identity(&Path::new(NAMES).join(name)) == Some(own))
}

fn places(namespaces: &[String]) -> BTreeSet<(u64, u64)> {
    namespaces
        .iter()
        .filter_map(|name| identity(&Path::new(NAMES).join(name)))
        .collect()
}

fn is_in(pid: u32, places: &BTreeSet<(u64, u64)>) -> bool {
    identity(&Path::new("/proc").join(pid.to_string()).join("ns/net"))
        .is_some_and(|place| places.contains(&place))
}

/// Identifies a namespace by the device and inode of its file.
fn identity(file: &Path) -> Option<(u64, u64)> {
    let found = fs::metadata(file).ok()?;
    Some((found.st_dev(), found.st_ino()))
}

/// Returns all namespaces whose name has the lab prefix.
fn all() -> impl Iterator<Item = String> {
    named_in(NAMES)
}

/// Returns the names in a folder that have the lab prefix.
fn named_in(folder: &'static str) -> impl Iterator<Item = String> {
    let names = fs::read_dir(folder).into_iter().flatten();
    names
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
        .filter(|name| name.starts_with(PREFIX))
}
