//! The file descriptor budget, with a reserve that clients cannot use.
//!
//! Lease renewals, peer requests, health checks and operator requests also need descriptors,
//! especially when there are too many clients.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::os::fd::AsRawFd;

/// Number of descriptors that clients never get. With a low limit, the reserve is a quarter of it.
const RESERVED_MAX: u32 = 1_024;
/// Descriptors per active connection or tunnel: its own, and one to an upstream. Pooled idle
/// connections are ignored, because they are few and admission also checks for a free descriptor.
const PER_CONNECTION: u32 = 2;
/// A table of this size takes half a megabyte.
const TABLE_MAX: u32 = 65_536;

/// The descriptor limit of this process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Descriptors {
    max: u32,
}

impl Descriptors {
    /// Raises the soft limit to the hard limit.
    pub fn raise() -> Self {
        let limit = getrlimit(Resource::Nofile);
        // This needs no privilege. If it fails anyway, the old limit stays.
        setrlimit(
            Resource::Nofile,
            Rlimit {
                current: limit.maximum,
                ..limit
            },
        )
        .ok();
        Self::now()
    }

    /// Grows the kernel's table of descriptors to this limit. Call it before the first thread
    /// starts.
    ///
    /// Later, each doubling waits for an RCU grace period. That blocks every thread that opens a
    /// socket.
    pub fn grow_table(self) {
        let last = self.max.min(TABLE_MAX).saturating_sub(1);
        drop(rustix::io::fcntl_dupfd_cloexec(
            std::io::stderr(),
            last.cast_signed(),
        )); // affects only latency
    }

    /// Reads the current limit.
    pub fn now() -> Self {
        let max = getrlimit(Resource::Nofile)
            .current
            .and_then(|max| u32::try_from(max).ok());
        Self {
            max: max.unwrap_or(u32::MAX),
        }
    }

    /// Returns the limit.
    pub const fn max(self) -> u32 {
        self.max
    }

    const fn reserved(self) -> u32 {
        let quarter = self.max / 4;
        if quarter < RESERVED_MAX {
            quarter
        } else {
            RESERVED_MAX
        }
    }

    const fn for_clients(self) -> u32 {
        self.max - self.reserved()
    }

    /// Maximum number of concurrent overload responses. Each holds its descriptor only until the
    /// client has read it.
    pub(crate) const fn overload_responses_max(self) -> u32 {
        self.reserved() / 4
    }

    /// Returns the number of client connections that the limit supports.
    pub const fn connections_max(self) -> u32 {
        self.for_clients() / PER_CONNECTION
    }

    /// Returns the number of connections that fit beside these HTTP/2 requests, which take one
    /// descriptor each.
    pub(crate) const fn connections_beside(self, streams: u32) -> u32 {
        self.for_clients().saturating_sub(streams) / PER_CONNECTION
    }

    /// Returns the number of HTTP/2 requests that fit beside these connections. A few always fit,
    /// in the reserve.
    pub(crate) fn streams_beside(self, connections: u32) -> u32 {
        self.for_clients()
            .saturating_sub(connections.saturating_mul(PER_CONNECTION))
            .max(self.leaving_max())
    }

    /// Maximum number of connections that have given way and are still closing. As many may be
    /// provisional.
    pub(crate) const fn leaving_max(self) -> u32 {
        self.reserved() / 8
    }

    /// Returns advice for the operator if the limit is too low for `connections_max`.
    pub fn shortage(self, connections_max: u32) -> Option<String> {
        let enough_for = self.connections_max();
        let needed = connections_max
            .saturating_mul(PER_CONNECTION)
            .saturating_add(RESERVED_MAX);
        (enough_for < connections_max).then(|| {
            format!(
                "proxy.connections_max is {connections_max}, but a process started here may \
                 open {} files, enough for {enough_for} connections: allow it {needed} \
                 (LimitNOFILE of its systemd unit, or `ulimit -Hn`)",
                self.max
            )
        })
    }

    /// Whether a new connection leaves the reserve intact. The kernel assigns the lowest free
    /// number, so the new descriptor shows how many are in use without counting.
    pub(crate) fn leaves_reserve(self, new: &impl AsRawFd) -> bool {
        u32::try_from(new.as_raw_fd()).is_ok_and(|number| number < self.for_clients())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::File;

    #[test]
    fn the_node_keeps_a_reserve() {
        let enough_for = |max| Descriptors { max }.connections_max();
        assert_eq!(
            [0, 400, 1_024, 65_536].map(enough_for),
            [0, 150, 384, 32_256]
        );
        assert_eq!(Descriptors { max: 65_536 }.shortage(10_000), None);

        let message = Descriptors { max: 1_024 }.shortage(10_000).unwrap();
        assert!(
            message.contains("enough for 384") && message.contains("allow it 21024"),
            "{message}"
        );
        assert_eq!(
            Descriptors { max: 21_024 }.shortage(10_000),
            None,
            "the advised limit is enough"
        );
    }

    #[test]
    fn a_descriptor_number_shows_how_many_are_in_use() {
        let file = File::open("/dev/null").unwrap();
        let number = u32::try_from(file.as_raw_fd()).unwrap();
        assert!(
            Descriptors {
                max: (number + 1) * 2
            }
            .leaves_reserve(&file)
        );
        assert!(!Descriptors { max: number }.leaves_reserve(&file));
    }
}
