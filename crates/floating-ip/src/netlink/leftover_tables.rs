//! Finds the tables that earlier processes have left in the kernel, and the address that each one blocks.

use super::nftables::{self, message};
use super::rules::INPUT_RULE;
use super::socket::NetlinkSocket;
use netlink_packet_netfilter::nftables::{NfTablesMessage, TableAttribute, TableMessage};
use netlink_packet_netfilter::{NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily};
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

/// Start of the name of a floating IP's tables.
pub(super) const TABLE_PREFIX: &str = "twinsite-";
/// The family in which every floating IP has a table.
const FAMILY: NetfilterProtoFamily = NetfilterProtoFamily::Inet;

/// Returns the blocked address, by table name.
pub(super) fn list(line: &mut NetlinkSocket) -> io::Result<BTreeMap<String, IpAddr>> {
    let all = NfTablesMessage::GetTable(TableMessage { attributes: Vec::new() });
    let tables: Vec<NetfilterMessage> = line.list(message(FAMILY, all))?;
    let attributes = tables.into_iter().flat_map(|table| match table.inner {
        NetfilterMessageInner::NfTables(NfTablesMessage::NewTable(table)) => table.attributes,
        _ => Vec::new(),
    });
    let mut found = BTreeMap::new();
    for attribute in attributes {
        if let TableAttribute::Name(name) = attribute
            && name.starts_with(TABLE_PREFIX)
        {
            let rules = nftables::rules(line, FAMILY, &name)?;
            found.extend(rules.iter().find_map(|(_, comment)| address_in(comment)).map(|ip| (name, ip)));
        }
    }
    Ok(found)
}

/// Returns the address in the comment of an input rule.
fn address_in(comment: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(comment.get(2..)?).ok()?; // after the type and the length
    text.strip_prefix(INPUT_RULE)?.trim_matches([' ', '\0']).parse().ok()
}
