//! The thread that refreshes the windows of all unblocked addresses in shared transactions.
//!
//! The cost of a transaction grows with the number of tables. One for each address would thus cost
//! the square of the addresses.
//!
//! The group handles only the regular case. It returns an address to its own thread
//! (`firewall_refresher.rs`) when the lease ends or is in doubt, another program changes a rule,
//! or a transaction fails.

use super::firewall::{Firewall, unblock_together};
use super::layers::UnblockWindow;
use crate::pause::look_for_pause;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use std::{io, thread};
use twinsite_scheduling::raise_thread_priority;

/// Interval between refreshes of a window. Several may be late before the window expires.
pub(super) const REFRESH_INTERVAL: Duration = Duration::from_millis(40);

static GROUP: Mutex<RefreshGroup> = Mutex::new(RefreshGroup {
    members: BTreeMap::new(),
    last_id: 0,
    has_thread: false,
});

struct RefreshGroup {
    members: BTreeMap<u64, Member>,
    last_id: u64,
    has_thread: bool,
}

/// An unblocked address.
pub(super) struct Member {
    pub(super) firewall: Firewall,
    /// Returns the next window; `None` if the address must not stay unblocked.
    pub(super) window: Box<dyn Fn() -> Option<UnblockWindow> + Send>,
    /// Called when the group stops refreshing the address. Must not block.
    pub(super) on_return: Box<dyn FnOnce() + Send>,
}

/// A place in the group. After its drop, the group writes no further window for the address.
pub(super) struct Membership(u64);

impl Drop for Membership {
    fn drop(&mut self) {
        GROUP.lock().members.remove(&self.0);
    }
}

/// Adds an address whose window has just been written.
pub(super) fn join(member: Member) -> io::Result<Membership> {
    let mut group = GROUP.lock();
    if !group.has_thread {
        thread::Builder::new()
            .name("firewall".to_owned())
            .spawn(run)?;
        group.has_thread = true;
    }
    group.last_id += 1;
    let id = group.last_id;
    group.members.insert(id, member);
    Ok(Membership(id))
}

/// Returns all addresses after a panic, so that none stays without a refresh.
struct PanicGuard;

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if thread::panicking() {
            let mut group = GROUP.lock();
            group.has_thread = false;
            for member in std::mem::take(&mut group.members).into_values() {
                (member.on_return)();
            }
        }
    }
}

/// Refreshes until the group is empty.
fn run() {
    let _guard = PanicGuard;
    raise_thread_priority();
    loop {
        thread::sleep(REFRESH_INTERVAL);
        look_for_pause();

        let mut group = GROUP.lock();
        if group.members.is_empty() {
            group.has_thread = false;
            return;
        }

        let addresses: Vec<_> = group
            .members
            .values()
            .map(|member| (&member.firewall, &*member.window as _))
            .collect();
        let mut unblocked = unblock_together(&addresses).into_iter();
        let returned = group
            .members
            .extract_if(.., |_, _| unblocked.next() != Some(true));
        for (_, member) in returned {
            (member.on_return)();
        }
    }
}
