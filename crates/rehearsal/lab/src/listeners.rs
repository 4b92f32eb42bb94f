//! Reads the listening sockets from the kernel's tables.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr};

const TCP_LISTEN: &str = "0A";

/// Enough for more than a thousand listening sockets. They come first in the table and take 150
/// bytes each.
const TABLE_BYTES_MAX: u64 = 256 * 1024;

/// Returns the inodes of the sockets that listen on an IPv4 address, for a cluster on loopback
/// addresses.
pub(crate) fn listening(address: SocketAddr) -> io::Result<BTreeSet<u64>> {
    listeners(File::open("/proc/net/tcp")?, address)
}

/// Returns the inodes of the sockets that listen on an address, from a socket table that is read
/// from its start.
pub(crate) fn listeners(table: impl Read, address: SocketAddr) -> io::Result<BTreeSet<u64>> {
    let mut file = table.take(TABLE_BYTES_MAX);
    let mut table = Vec::new();
    let mut chunk = [0; 4_096];

    // Hundreds of connections a second make the table long. The kernel lists listeners first, so
    // stop at the first other line.
    loop {
        let read = file.read(&mut chunk)?;
        table.extend_from_slice(&chunk[..read]);
        if read == 0 || last_line_is_no_listener(&table) {
            break;
        }
    }

    Ok(inodes(&String::from_utf8_lossy(&table), address))
}

fn last_line_is_no_listener(table: &[u8]) -> bool {
    let complete = table
        .rsplitn(2, |byte| *byte == b'\n')
        .nth(1)
        .unwrap_or_default();
    let last = complete
        .rsplit(|byte| *byte == b'\n')
        .next()
        .unwrap_or_default();
    let line = String::from_utf8_lossy(last);
    let state = line.split_whitespace().nth(3);

    // The header line has "st" in that column.
    state.is_some_and(|state| state != TCP_LISTEN && state != "st")
}

fn inodes(table: &str, address: SocketAddr) -> BTreeSet<u64> {
    let octets = match address.ip() {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };

    // The kernel prints four octets at a time, in native byte order.
    let numbers = octets
        .as_chunks::<4>()
        .0
        .iter()
        .map(|octets| format!("{:08X}", u32::from_ne_bytes(*octets)));
    let wanted = format!("{}:{:04X}", numbers.collect::<String>(), address.port());

    // Only lines of this address are split, because the sampler reads the table every few
    // milliseconds.
    let prefix = format!(" {wanted} ");
    let lines = table
        .lines()
        .filter(|line| {
            line.split_once(':')
                .is_some_and(|(_, rest)| rest.starts_with(&prefix))
        })
        .map(|line| line.split_whitespace().collect::<Vec<_>>());
    let ours = lines.filter(|fields| fields.get(3) == Some(&TCP_LISTEN));
    ours.filter_map(|fields| fields.get(9)?.parse().ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_ends_with_the_listeners() {
        let heading = "  sl  local_address rem_address   st tx_queue\n";
        let listener = "   0: 0A00467F:1F90 00000000:0000 0A 0:0 00:0 0 0 0 77 1\n";
        let other = "   1: 0A00467F:1F90 0100007F:A0A0 06 0:0 00:0 0 0 0 0 1\n";
        assert!(!last_line_is_no_listener(
            format!("{heading}{listener}   2: 0A").as_bytes()
        ));
        assert!(last_line_is_no_listener(
            format!("{heading}{listener}{other}").as_bytes()
        ));

        let address = "127.70.0.10:8080".parse().unwrap();
        assert_eq!(
            inodes(&format!("{heading}{listener}{other}"), address),
            BTreeSet::from([77])
        );

        let listener = "   0: 000088FD00000000000000000A000000:1F90 0:0 0A 0:0 00:0 0 0 0 78 1\n";
        let address = "[fd88::a]:8080".parse().unwrap();
        assert_eq!(
            inodes(&format!("{heading}{listener}"), address),
            BTreeSet::from([78])
        );
    }
}
