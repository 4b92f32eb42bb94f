//! The kernel's own tables: which processes listen on the floating address, and in a lab which
//! hosts hold it.

use crate::lab::host_kernel::HostKernel;
use crate::listeners::listening;
use crate::process::PidTable;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{io, thread};
use twinsite_drill::measure::OwnerPeriod;
use twinsite_drill::measure::Recorder;
use twinsite_drill::measure::holders::{HolderPeriod, query_holders};
use twinsite_model::NodeName;

const SAMPLE_EVERY: Duration = Duration::from_millis(5);

/// Whether a process holds any of these sockets.
pub fn holds(pid: u32, inodes: &BTreeSet<u64>) -> bool {
    let Ok(entries) = std::fs::read_dir(format!("/proc/{pid}/fd")) else {
        return false;
    };

    let links = entries.filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok());
    links.into_iter().any(|link| {
        let text = link.to_string_lossy();
        let inode = text
            .strip_prefix("socket:[")
            .and_then(|rest| rest.strip_suffix(']'));
        inode
            .and_then(|inode| inode.parse().ok())
            .is_some_and(|inode| inodes.contains(&inode))
    })
}

/// Samples the kernel's tables every few milliseconds on its own thread, until dropped.
#[derive(Debug)]
pub struct Sampler {
    stop: Arc<AtomicBool>,
    thread: Option<thread::JoinHandle<()>>,
}

impl Sampler {
    /// Starts sampling which processes listen on a loopback address.
    pub fn of_processes(
        address: SocketAddr,
        pids: PidTable,
        recorder: Arc<Recorder>,
    ) -> io::Result<Self> {
        Self::start(move |stopped| sample(address, &pids, &recorder, stopped))
    }

    /// Starts sampling which hosts hold the address in a lab, where each host has its own network
    /// stack.
    pub fn of_hosts(
        hosts: Vec<(NodeName, HostKernel)>,
        recorder: Arc<Recorder>,
    ) -> io::Result<Self> {
        Self::start(move |stopped| sample_hosts(hosts, &recorder, stopped))
    }

    fn start(look: impl FnOnce(&AtomicBool) + Send + 'static) -> io::Result<Self> {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = thread::Builder::new().name("kernel-sampler".to_owned());
        let thread = thread.spawn(move || look(&stopped))?;
        Ok(Self {
            stop,
            thread: Some(thread),
        })
    }
}

impl Drop for Sampler {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.join().ok();
        }
    }
}

fn sample(address: SocketAddr, pids: &PidTable, recorder: &Recorder, stopped: &AtomicBool) {
    let mut sockets = BTreeSet::new();
    let mut period = OwnerPeriod {
        from: Instant::now(),
        to: Instant::now(),
        owners: BTreeSet::new(),
    };

    while !stopped.load(Ordering::Relaxed) {
        let now = Instant::now();
        period.to = now;

        match listening(address) {
            // Look up the owners only when the set of sockets changes, because that walks every
            // descriptor of every process. The same sockets have the same owners, unless a fork
            // shares them.
            Ok(seen) if seen != sockets => {
                let all = pids.all();
                let holders = all
                    .into_iter()
                    .filter(|(_, pid)| !seen.is_empty() && holds(*pid, &seen));
                let owners = holders.map(|(name, _)| name).collect();
                recorder.listeners(std::mem::replace(
                    &mut period,
                    OwnerPeriod {
                        from: now,
                        to: now,
                        owners,
                    },
                ));
                sockets = seen;
            }
            Ok(_) => {}
            Err(error) => tracing::warn!(%error, "cannot read the kernel's socket table"),
        }
        thread::sleep(SAMPLE_EVERY);
    }
    recorder.listeners(period);
}

fn sample_hosts(mut hosts: Vec<(NodeName, HostKernel)>, recorder: &Recorder, stopped: &AtomicBool) {
    let mut period = HolderPeriod::beginning(Instant::now(), BTreeMap::new());
    while !stopped.load(Ordering::Relaxed) {
        let now = Instant::now();
        period.to = now;
        match query_holders(&mut hosts, HostKernel::address_state) {
            Ok(seen) if seen != period.holders => {
                recorder.holders(std::mem::replace(
                    &mut period,
                    HolderPeriod::beginning(now, seen),
                ));
            }
            Ok(_) => {}
            Err(error) => tracing::warn!(%error, "host kernel query failed"),
        }
        thread::sleep(SAMPLE_EVERY);
    }
    recorder.holders(period);
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;
    use twinsite_drill::measure::holders::doubly_owned;
    use twinsite_drill::process_name::ProcessName;

    #[test]
    fn a_listener_is_found_with_its_process() {
        let listener = TcpListener::bind("127.44.5.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let found = listening(address).unwrap();
        assert_eq!(found.len(), 1);
        assert!(holds(std::process::id(), &found));
        assert!(!holds(1, &BTreeSet::from([u64::MAX])));
        // After a mere close, a child of another test could still have a copy of the socket.
        socket2::SockRef::from(&listener)
            .shutdown(std::net::Shutdown::Both)
            .unwrap();
        assert!(listening(address).unwrap().is_empty());
    }

    #[test]
    fn two_simultaneous_listeners_are_counted() {
        let from = Instant::now();
        let period = |owners: &[&str]| OwnerPeriod {
            from,
            to: from + Duration::from_millis(30),
            owners: owners
                .iter()
                .map(|name| ProcessName::Node(name.parse().unwrap()))
                .collect(),
        };
        assert_eq!(
            doubly_owned(&[period(&["gra-1"]), period(&[])]),
            Duration::ZERO
        );
        assert_eq!(
            doubly_owned(&[period(&["gra-1", "sbg-1"])]),
            Duration::from_millis(30)
        );
    }
}
