//! Finds the own tables that earlier processes have left in the kernel, and the address that each
//! one blocks.

use super::placement::OWN_PREFIX;
use super::rule_label::RuleLabel;
use crate::netlink::kernel::nftables;
use crate::netlink::kernel::socket::NetlinkSocket;
use netlink_packet_netfilter::NetfilterProtoFamily;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

/// The family in which every floating IP has a table.
const FAMILY: NetfilterProtoFamily = NetfilterProtoFamily::Inet;

/// Returns the blocked address, by table name.
pub(super) fn list(socket: &mut NetlinkSocket) -> io::Result<BTreeMap<String, IpAddr>> {
    let mut found = BTreeMap::new();
    for name in nftables::table_names(socket, FAMILY)?
        .into_iter()
        .filter(|name| name.starts_with(OWN_PREFIX))
    {
        let rules = nftables::labels(socket, FAMILY, &name)?;
        found.extend(
            rules
                .iter()
                .find_map(RuleLabel::gated_address)
                .map(|ip| (name, ip)),
        );
    }
    Ok(found)
}
