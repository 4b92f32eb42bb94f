//! The kernel's part of the relay, which keeps connections through a planned move.
//!
//! Each process has one TUN device. It has two uses:
//!
//! * The socket of a kept connection is bound to it. The socket then exchanges packets only with
//!   the process. It cannot reach the network, even without firewall and routing rules, or after
//!   the process has died.
//! * A rule diverts the clients' packets for kept connections to it, so that this host's TCP does
//!   not reset them.
//!
//! The owner sends the replies through a raw socket. They pass its fence like all other packets
//! from the address.

mod diversion;
mod handshake_hold;
mod routes;
mod table;

pub use handshake_hold::HandshakeHold;

use super::connection_tracking::ConnectionTracker;
use super::fence::rules::RELAY_PREFIX;
use super::kernel::socket::is_errno;
use super::neighbours::tickle;
use crate::connection::Flow;
use diversion::Diversion;
use nix::sys::socket::{setsockopt, sockopt::TcpRepair};
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::SendFlags;
use socket2::{SockAddr, SockRef, Socket};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU32;
use std::os::fd::BorrowedFd;
use tokio_tun::Tun;

const TUN_FILE: &str = "/dev/net/tun";
/// Send buffer of a raw socket, which all relayed connections of an address share.
const SEND_BUFFER_BYTES: usize = 4 << 20;
/// The first Linux version whose tables can belong to a process.
const KERNEL_MIN: (u32, u32) = (5, 13);

/// A process's TUN device, with its routes and rules. They exist only between `prepare` and
/// `release`.
pub struct RelayDevice {
    tun: Tun,
    index: u32,
    /// The prepared address families, by `is_ipv6`.
    families: Mutex<BTreeMap<bool, Diversion>>,
    /// Never closed, because a close waits for the kernel.
    raw_sockets: Mutex<BTreeMap<IpAddr, Socket>>,
    tracker: Mutex<ConnectionTracker>,
}

impl RelayDevice {
    /// Creates the device, on the current runtime. It needs `CAP_NET_ADMIN`.
    pub fn open() -> io::Result<Self> {
        if let Some(obstacle) = relay_obstacle() {
            return Err(io::Error::other(obstacle));
        }

        let queues = Tun::builder()
            .name(&format!("{RELAY_PREFIX}%d"))
            .build()
            .map_err(|error| {
                io::Error::other(format!(
                    "no TUN device can be created ({error}); give this program CAP_NET_ADMIN"
                ))
            })?;

        let tun = queues
            .into_iter()
            .next()
            .ok_or_else(|| io::Error::other("the TUN device has no queue"))?;
        let index = tun.index().map_err(io::Error::other)?;
        Ok(Self {
            tun,
            index,
            families: Mutex::default(),
            raw_sockets: Mutex::default(),
            tracker: Mutex::default(),
        })
    }

    /// Adds what the family of this address needs. A repeated call restores routing rules that
    /// another program has removed.
    pub fn prepare(&self, address: IpAddr) -> io::Result<()> {
        let mut families = self.families.lock();
        let added = routes::add(self.tun.name(), self.index, address.is_ipv6()).and_then(|()| {
            if let Entry::Vacant(family) = families.entry(address.is_ipv6()) {
                family.insert(Diversion::install(
                    self.tun.name(),
                    self.index,
                    address.is_ipv6(),
                )?);
            }
            Ok(())
        });
        if added.is_err() && !families.contains_key(&address.is_ipv6()) {
            routes::remove(self.tun.name(), address.is_ipv6());
        }

        added.map_err(|error| {
            let is_missing = is_errno(&error, Errno::NOENT) || is_errno(&error, Errno::OPNOTSUPP);
            let remedy = if is_missing {
                "; it needs the modules nft_dup_ipv4 and nft_dup_ipv6"
            } else {
                ""
            };
            io::Error::new(
                error.kind(),
                format!("the kernel rejects the relay's rules: {error}{remedy}"),
            )
        })
    }

    /// Removes all rules.
    pub fn release(&self) {
        let mut families = self.families.lock();
        for (is_ipv6, diversion) in std::mem::take(&mut *families) {
            drop(diversion);
            routes::remove(self.tun.name(), is_ipv6);
        }
    }

    /// Starts or stops diverting the clients' packets of these connections.
    pub fn divert(&self, flows: &[Flow], is_diverted: bool) -> io::Result<()> {
        for (is_ipv6, diversion) in &mut *self.families.lock() {
            diversion.set(
                flows
                    .iter()
                    .filter(|flow| flow.address.is_ipv6() == *is_ipv6),
                is_diverted,
            )?;
        }
        Ok(())
    }

    /// Binds a connection's socket to the device, for good.
    pub fn bind(&self, socket: BorrowedFd<'_>, flow: Flow) -> io::Result<()> {
        let socket = SockRef::from(&socket);
        socket.bind_device_by_index_v4(NonZeroU32::new(self.index))?;
        // This lets the socket send from an address that the host lacks, so it must not come first.
        if flow.address.is_ipv4() {
            socket.set_ip_transparent_v4(true)
        } else {
            socket.set_ip_transparent_v6(true)
        }
    }

    /// Waits for a diverted packet, or for one from a bound socket. Returns its length.
    pub async fn receive(&self, buffer: &mut [u8]) -> io::Result<usize> {
        self.tun.recv(buffer).await
    }

    /// Passes a client's packet to its bound socket. TCP repeats a packet that fails here.
    pub fn deliver(&self, packet: &[u8]) {
        drop(self.tun.try_send(packet));
    }

    /// Returns the number of diverted packets since the rules were added, whether or not they have
    /// reached this process.
    pub fn diverted_packets(&self) -> u64 {
        self.families
            .lock()
            .values()
            .filter_map(|diversion| diversion.packets().ok())
            .sum()
    }

    /// Sends a reply to its client, and returns false if a firewall rule forbids it. TCP repeats a
    /// packet that fails.
    pub fn transmit(&self, flow: Flow, packet: &[u8]) -> bool {
        let mut sockets = self.raw_sockets.lock();
        let socket = match sockets.entry(flow.address) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let Ok(socket) = tickle::open(flow.address) else {
                    return true;
                };
                rustix::net::sockopt::set_socket_send_buffer_size_force(&socket, SEND_BUFFER_BYTES)
                    .ok();
                new.insert(socket)
            }
        };
        self.tracker.lock().track(flow);

        let sent = socket.send_to(
            packet,
            &SockAddr::from(SocketAddr::new(flow.tuple.client, 0)),
        );
        !sent.is_err_and(|error| is_errno(&error, Errno::PERM))
    }
}

/// Makes the kernel send a window probe now, which the client's kernel must acknowledge. Returns
/// false if it sends none, as on a half-closed connection. No other thread may use the socket
/// meanwhile.
pub fn probe_client(socket: BorrowedFd<'_>) -> bool {
    let mut polled = [PollFd::new(&socket, PollFlags::RDHUP)];
    let is_open_at_client = poll(&mut polled, Some(&Timespec::default())) == Ok(0);
    // An empty write fails if this end has shut the connection down.
    let is_established = is_open_at_client
        && rustix::net::send(socket, &[], SendFlags::NOSIGNAL | SendFlags::DONTWAIT).is_ok();

    // Leaving the repair mode sends the probe. It also clears the option that lets the next
    // listener bind the port.
    is_established
        && [1, 0]
            .iter()
            .all(|is_on| setsockopt(&socket, TcpRepair, is_on).is_ok())
        && SockRef::from(&socket).set_reuse_address(true).is_ok()
}

/// Returns why this host cannot relay, with the remedy. Read-only.
pub fn relay_obstacle() -> Option<String> {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    if kernel_version(&release).is_some_and(|version| version < KERNEL_MIN) {
        let (major, minor) = KERNEL_MIN;
        return Some(format!(
            "Linux {} is too old; upgrade to {major}.{minor} or later",
            release.trim()
        ));
    }

    let error = File::options()
        .read(true)
        .write(true)
        .open(TUN_FILE)
        .err()?;
    Some(format!(
        "{TUN_FILE}: {error}; load the module `tun`, and let the node's user, unit and \
         container open it"
    ))
}

fn kernel_version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|character: char| !character.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernel_versions_compare_by_number() {
        assert_eq!(kernel_version("5.4.0-190-generic\n"), Some((5, 4)));
        assert!(kernel_version("5.4.0").unwrap() < KERNEL_MIN);
        assert!(kernel_version("6.1-rc2").unwrap() > KERNEL_MIN);
        assert_eq!(kernel_version(""), None);
    }
}
