//! CPU time and memory of processes, read from `/proc`.

pub(crate) mod threads;

use std::collections::BTreeSet;
use std::time::Duration;
use std::{fs, io};

/// Returns a process and all its descendants.
pub(crate) fn process_tree(root: u32) -> io::Result<BTreeSet<u32>> {
    let mut parents = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let Some(pid) = entry?
            .file_name()
            .to_str()
            .and_then(|name| name.parse::<u32>().ok())
        else {
            continue;
        };

        // Skip processes that have exited meanwhile.
        let Ok(stat) = fs::read_to_string(format!("/proc/{pid}/stat")) else {
            continue;
        };

        if let Some(parent) = parent(&stat) {
            parents.push((pid, parent));
        }
    }

    let mut family = BTreeSet::from([root]);
    loop {
        let before = family.len();
        let children = parents
            .iter()
            .filter(|(_, parent)| family.contains(parent))
            .map(|(pid, _)| *pid);
        let children: Vec<_> = children.collect();
        family.extend(children);
        if family.len() == before {
            return Ok(family);
        }
    }
}

/// Parses the parent PID. It follows the state field, after a name that may contain any character.
fn parent(stat: &str) -> Option<u32> {
    stat.rsplit_once(')')?
        .1
        .split_whitespace()
        .nth(1)?
        .parse()
        .ok()
}

/// Returns the CPU time (user and system) of all threads of these processes.
pub(crate) fn cpu_time(processes: &BTreeSet<u32>) -> Duration {
    let threads = processes
        .iter()
        .filter_map(|pid| fs::read_dir(format!("/proc/{pid}/task")).ok())
        .flatten();
    let times = threads.flatten().filter_map(|thread| {
        let text = fs::read_to_string(thread.path().join("schedstat")).ok()?;
        text.split_whitespace().next()?.parse::<u64>().ok()
    });
    Duration::from_nanos(times.sum())
}

/// Returns the CPU time of all exited children of this process.
pub(crate) fn ended_children() -> io::Result<Duration> {
    let stat = fs::read_to_string("/proc/self/stat")?;
    let fields = stat
        .rsplit_once(')')
        .map(|(_, fields)| fields.split_whitespace())
        .into_iter()
        .flatten();

    // `cutime` and `cstime` of proc_pid_stat(5), in hundredths of a second on every Linux.
    let ticks = fields
        .skip(13)
        .take(2)
        .filter_map(|ticks| ticks.parse::<u64>().ok());
    Ok(Duration::from_millis(10 * ticks.sum::<u64>()))
}

/// Returns the proportional set size of these processes, in bytes.
pub(crate) fn memory(processes: &BTreeSet<u32>) -> u64 {
    memory_field(processes, "Pss:")
}

/// Returns the memory of these processes without mapped files, in bytes. It does not depend on
/// other processes of the same program.
pub(crate) fn anonymous_memory(processes: &BTreeSet<u32>) -> u64 {
    memory_field(processes, "Anonymous:")
}

fn memory_field(processes: &BTreeSet<u32>, field: &str) -> u64 {
    let of = |pid: &u32| {
        let text = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).ok()?;
        let line = text.lines().find_map(|line| line.strip_prefix(field))?;
        line.split_whitespace().next()?.parse::<u64>().ok()
    };
    processes.iter().filter_map(of).sum::<u64>() * 1024
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Command, id};
    use std::time::Instant;

    #[test]
    fn a_parent_is_found_behind_any_name() {
        assert_eq!(parent("12 (a) b (c) S 7 12 12 0"), Some(7));
        assert_eq!(parent("12"), None);
    }

    #[test]
    fn the_process_tree_includes_children() {
        let mut child = Command::new("sleep").arg("100").spawn().unwrap();
        let family = process_tree(id()).unwrap();
        assert!(family.contains(&child.id()) && family.contains(&id()));
        child.kill().unwrap();
        child.wait().unwrap();
    }

    #[test]
    fn the_time_of_a_child_counts_when_it_has_ended() {
        let before = ended_children().unwrap();
        let busy = "i=0; while [ $i -lt 200000 ]; do i=$((i+1)); done";
        assert!(
            Command::new("sh")
                .args(["-c", busy])
                .status()
                .unwrap()
                .success()
        );
        assert!(ended_children().unwrap() > before);
    }

    #[test]
    fn time_and_memory_are_of_this_process() {
        let own = BTreeSet::from([id()]);
        // The sum falls when the thread of another test ends.
        let before = cpu_time(&own);
        let began = Instant::now();
        while cpu_time(&own) <= before {
            assert!(
                began.elapsed() < Duration::from_mins(1),
                "the time stays at {before:?}"
            );
        }
        assert!(memory(&own) > 100 * 1024);
    }
}
