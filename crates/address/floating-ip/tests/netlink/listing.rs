//! Lists a host's packet filter while a holder refreshes it.
//!
//! `nft` starts a listing again after each transaction, and a holder makes one every 40 ms. With a
//! dozen addresses, `nft list ruleset` and `nft list tables` can thus take minutes. The listing of
//! one table is short enough.

use crate::hosts::Hosts;
use netlink_packet_core::{NLM_F_DUMP, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use netlink_packet_netfilter::nftables::{NfTablesMessage, TableAttribute, TableMessage};
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_NETFILTER;

const FAMILIES: [(&str, NetfilterProtoFamily); 3] = [
    ("inet", NetfilterProtoFamily::Inet),
    ("arp", NetfilterProtoFamily::ARP),
    ("netdev", NetfilterProtoFamily::NetDev),
];

impl Hosts {
    /// Returns the family and name of each table, sorted.
    pub(crate) fn tables(&self, host: &str) -> Vec<String> {
        self.inside(host, || {
            let socket = Socket::new(NETLINK_NETFILTER).unwrap();
            let mut tables = Vec::new();
            for (word, family) in FAMILIES {
                tables.extend(
                    table_names(&socket, family)
                        .iter()
                        .map(|name| format!("{word} {name}")),
                );
            }
            tables.sort_unstable();
            tables
        })
    }

    /// Returns the content of the tables whose family and name begin with `prefix`.
    pub(crate) fn list(&self, host: &str, prefix: &str) -> String {
        let tables = self
            .tables(host)
            .into_iter()
            .filter(|table| table.starts_with(prefix));
        tables
            .map(|table| self.at(host, &format!("nft -s list table {table}")))
            .collect()
    }
}

fn table_names(socket: &Socket, family: NetfilterProtoFamily) -> Vec<String> {
    let all = NfTablesMessage::GetTable(TableMessage {
        attributes: Vec::new(),
    });
    let mut request = NetlinkMessage::from(NetfilterMessage::new(
        NetfilterHeader::new(family, 0, 0),
        all,
    ));
    request.header.flags = NLM_F_REQUEST | NLM_F_DUMP;
    request.finalize();

    let mut bytes = vec![0; request.buffer_len()];
    request.serialize(&mut bytes);
    socket.send(&bytes, 0).unwrap();

    let mut names = Vec::new();
    let mut unread = Vec::new();

    loop {
        if unread.is_empty() {
            unread = socket.recv_from_full().unwrap().0;
        }

        let response = NetlinkMessage::<NetfilterMessage>::deserialize(&unread).unwrap();
        unread.drain(..response.header.length as usize);
        let table = match response.payload {
            NetlinkPayload::InnerMessage(NetfilterMessage {
                inner: NetfilterMessageInner::NfTables(NfTablesMessage::NewTable(table)),
                ..
            }) => table,
            NetlinkPayload::Done(_) => return names,
            other => panic!("{other:?}"),
        };

        names.extend(
            table
                .attributes
                .into_iter()
                .find_map(|attribute| match attribute {
                    TableAttribute::Name(name) => Some(name),
                    _ => None,
                }),
        );
    }
}
