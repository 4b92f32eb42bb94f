//! nftables requests shared by the firewall and media forwarding.

use super::socket::{NetlinkSocket, is_errno};
use netlink_packet_core::{DefaultNla, NLM_F_ACK, NLM_F_REQUEST};
use netlink_packet_netfilter::nftables::{
    NfTablesMessage, RuleAttribute, RuleMessage, TableAttribute, TableFlags, TableMessage,
};
use netlink_packet_netfilter::none::ControlMessage;
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
};
use rustix::io::Errno;
use std::io;

/// `NFNL_SUBSYS_NFTABLES`: the subsystem that a batch addresses.
const NFTABLES: u16 = 10;
/// `NFNL_MSG_BATCH_BEGIN` and its attribute, the generation of the rule set (`include/uapi/linux/netfilter/nfnetlink.h`).
const BATCH_BEGIN: u8 = 16;
const NFNL_BATCH_GENID: u16 = 1;
/// The type of a rule's user data that `nft list` shows as its comment.
const COMMENT: u8 = 0;

/// One change, with the flags of its message.
pub(super) type Change = (NetfilterProtoFamily, NfTablesMessage, u16);

/// Applies the changes atomically. Fails if `generation` is given and differs from the rule set's.
pub(super) fn commit(
    line: &mut NetlinkSocket,
    generation: Option<u32>,
    changes: Vec<Change>,
) -> io::Result<()> {
    let generation =
        generation.map(|generation| DefaultNla::new(NFNL_BATCH_GENID, generation.to_be_bytes().to_vec()));
    let begin =
        ControlMessage::Other { message_type: BATCH_BEGIN, attributes: generation.into_iter().collect() };
    let control =
        |what| NetfilterMessage::new(NetfilterHeader::new(NetfilterProtoFamily::Unspec, 0, NFTABLES), what);
    let last = changes.len().saturating_sub(1);
    let messages = changes.into_iter().enumerate().map(|(at, (family, inner, flags))| {
        // The kernel responds after the whole batch, so one acknowledgement is enough.
        let answer = if at == last { NLM_F_ACK } else { 0 };
        (message(family, inner), NLM_F_REQUEST | flags | answer)
    });
    let batch = std::iter::once((control(begin), NLM_F_REQUEST))
        .chain(messages)
        .chain([(control(ControlMessage::BatchEnd), NLM_F_REQUEST)]);
    line.transact(batch)
}

/// Every rule of a table: its chain, and its name as [`comment`] wrote it. Fails with `ENOENT` without the table.
pub(super) fn rules(
    line: &mut NetlinkSocket,
    family: NetfilterProtoFamily,
    table: &str,
) -> io::Result<Vec<(String, Vec<u8>)>> {
    let of_table = RuleMessage { attributes: vec![RuleAttribute::Table(table.to_owned())] };
    let answers = line.list(message(family, NfTablesMessage::GetRule(of_table)))?;
    let rules = answers.into_iter().filter_map(|answer| match answer.inner {
        NetfilterMessageInner::NfTables(NfTablesMessage::NewRule(rule)) => Some(rule.attributes),
        _ => None,
    });
    let rules = rules.filter_map(|attributes| {
        let (mut ours, mut chain, mut name) = (false, String::new(), Vec::new());
        for attribute in attributes {
            match attribute {
                RuleAttribute::Table(of) => ours = of == table,
                RuleAttribute::Chain(of) => chain = of,
                RuleAttribute::UserData(data) => name = data,
                _ => {}
            }
        }
        ours.then_some((chain, name))
    });
    Ok(rules.collect())
}

/// Whether a table is missing or dormant.
pub(super) fn is_dormant(
    line: &mut NetlinkSocket,
    family: NetfilterProtoFamily,
    table: &str,
) -> io::Result<bool> {
    let answers = match line.get(message(family, NfTablesMessage::GetTable(named(table)))) {
        Err(error) if is_errno(&error, Errno::NOENT) => return Ok(true),
        answers => answers?,
    };
    let mut attributes = answers.into_iter().flat_map(|answer| match answer.inner {
        NetfilterMessageInner::NfTables(NfTablesMessage::NewTable(table)) => table.attributes,
        _ => Vec::new(),
    });
    Ok(attributes.any(
        |attribute| matches!(attribute, TableAttribute::Flags(flags) if flags.contains(TableFlags::Dormant)),
    ))
}

/// Encodes a rule's name as user data: type, length, text and a terminating zero.
pub(super) fn comment(text: &str) -> Vec<u8> {
    let length = u8::try_from(text.len() + 1).unwrap_or(u8::MAX);
    [&[COMMENT, length], text.as_bytes(), &[0]].concat()
}

/// The table with this name.
pub(super) fn named(table: &str) -> TableMessage {
    TableMessage { attributes: vec![TableAttribute::Name(table.to_owned())] }
}

pub(super) fn message(family: NetfilterProtoFamily, inner: NfTablesMessage) -> NetfilterMessage {
    NetfilterMessage::new(NetfilterHeader::new(family, 0, 0), inner)
}
