//! Reads the comments of nftables rules.

use crate::netlink::kernel::nftables;
use crate::netlink::kernel::socket::NetlinkSocket;
use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_sys::protocols::NETLINK_NETFILTER;
use std::io;

/// Keeps its socket, because closing one can stall all changes of the host's rules.
pub struct RuleComments(NetlinkSocket);

impl RuleComments {
    pub fn open() -> io::Result<Self> {
        NetlinkSocket::open(NETLINK_NETFILTER).map(Self)
    }

    /// Returns one text for each rule of a table in the family `inet`. The text is empty if the
    /// rule has no comment. A missing table has no rules. The call blocks.
    pub fn of_table(&mut self, table: &str) -> io::Result<Vec<String>> {
        let rules = nftables::labels(&mut self.0, NetfilterProtoFamily::Inet, table)?;
        let comments = rules.iter().map(|rule| rule.text().unwrap_or_default());
        Ok(comments.map(str::to_owned).collect())
    }
}
