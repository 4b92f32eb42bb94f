//! nftables requests shared by the firewall and media forwarding.

use super::socket::{NetlinkSocket, encode, is_errno};
use crate::netlink::fence::rule_label::RuleLabel;
use netlink_packet_core::{DefaultNla, NLM_F_ACK, NLM_F_REQUEST};
use netlink_packet_netfilter::nftables::{
    NfTablesMessage, RuleAttribute, RuleMessage, SetAttribute, SetMessage, TableAttribute,
    TableFlags, TableMessage,
};
use netlink_packet_netfilter::none::ControlMessage;
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
};
use rustix::io::Errno;
use std::io;

/// `NFNL_SUBSYS_NFTABLES`: the subsystem that a batch addresses.
const NFTABLES: u16 = 10;
/// `NFNL_MSG_BATCH_BEGIN` and its attribute, the generation of the rule set
/// (`include/uapi/linux/netfilter/nfnetlink.h`).
const BATCH_BEGIN: u8 = 16;
const NFNL_BATCH_GENID: u16 = 1;
/// Offset of `nlmsg_flags` in a message (`include/uapi/linux/netlink.h`).
const FLAGS_AT: usize = 6;
/// The type of a rule's user data that `nft list` shows as its comment.
const COMMENT: u8 = 0;

/// One change, with the flags of its message.
pub(crate) type Change = (NetfilterProtoFamily, NfTablesMessage, u16);

/// Encoded changes. Encoding takes longer than the kernel's work, so repeated changes are kept in
/// this form.
#[derive(Debug, Clone, Default)]
pub(crate) struct Batch {
    bytes: Vec<u8>,
    /// Offset of the last message.
    last: usize,
}

impl Batch {
    pub(crate) fn append(&mut self, other: &Self) {
        if !other.bytes.is_empty() {
            self.last = self.bytes.len() + other.last;
            self.bytes.extend_from_slice(&other.bytes);
        }
    }
}

impl From<Vec<Change>> for Batch {
    fn from(changes: Vec<Change>) -> Self {
        let mut batch = Self::default();
        for (family, inner, flags) in changes {
            batch.last = batch.bytes.len();
            encode(
                message(family, inner),
                NLM_F_REQUEST | flags,
                &mut batch.bytes,
            );
        }
        batch
    }
}

/// Applies the changes atomically. Fails with `ERESTART` if `generation` is given and differs from
/// the rule set's.
///
/// The *generation* is the kernel's count of transactions in this network namespace. A caller
/// passes it to make sure that no other program has changed a rule meanwhile.
pub(crate) fn commit(
    socket: &mut NetlinkSocket,
    generation: Option<u32>,
    changes: impl Into<Batch>,
) -> io::Result<()> {
    let Batch {
        bytes: mut changes,
        last: last_message_at,
    } = changes.into();

    // Only the last change asks for an acknowledgement, because the kernel responds after the whole
    // batch. The kernel reports the error of any change even without that flag. An empty batch has
    // no last change, and is not sent.
    let flags = changes
        .get_mut(last_message_at + FLAGS_AT..)
        .and_then(|rest| rest.first_chunk_mut());
    let Some(flags) = flags else { return Ok(()) };
    *flags = (u16::from_ne_bytes(*flags) | NLM_F_ACK).to_ne_bytes();

    let generation = generation
        .map(|generation| DefaultNla::new(NFNL_BATCH_GENID, generation.to_be_bytes().to_vec()));
    // The kernel treats the messages between `begin` and `BatchEnd` as one transaction. The
    // library's `BatchBegin` has no attributes, so it could not carry the generation.
    let begin = ControlMessage::Other {
        message_type: BATCH_BEGIN,
        attributes: generation.into_iter().collect(),
    };

    let control = |what| {
        NetfilterMessage::new(
            NetfilterHeader::new(NetfilterProtoFamily::Unspec, 0, NFTABLES),
            what,
        )
    };
    let mut bytes = Vec::new();
    encode(control(begin), NLM_F_REQUEST, &mut bytes);
    bytes.append(&mut changes);
    encode(control(ControlMessage::BatchEnd), NLM_F_REQUEST, &mut bytes);
    socket.transact::<NetfilterMessage>(&bytes)
}

pub(crate) fn table_names(
    socket: &mut NetlinkSocket,
    family: NetfilterProtoFamily,
) -> io::Result<Vec<String>> {
    let all = NfTablesMessage::GetTable(TableMessage {
        attributes: Vec::new(),
    });
    let tables: Vec<NetfilterMessage> = socket.list(message(family, all))?;
    let attributes = tables.into_iter().flat_map(|table| match table.inner {
        NetfilterMessageInner::NfTables(NfTablesMessage::NewTable(table)) => table.attributes,
        _ => Vec::new(),
    });
    let names = attributes.filter_map(|attribute| match attribute {
        TableAttribute::Name(name) => Some(name),
        _ => None,
    });
    Ok(names.collect())
}

/// Returns the rules of a table; none if the table is missing.
pub(crate) fn labels(
    socket: &mut NetlinkSocket,
    family: NetfilterProtoFamily,
    table: &str,
) -> io::Result<Vec<RuleLabel>> {
    let of_table = RuleMessage {
        attributes: vec![RuleAttribute::Table(table.to_owned())],
    };
    match socket.list::<RuleLabel>(message(family, NfTablesMessage::GetRule(of_table))) {
        Err(error) if is_errno(&error, Errno::NOENT) => Ok(Vec::new()),
        rules => Ok(rules?
            .into_iter()
            .filter(|rule| rule.table == table)
            .collect()),
    }
}

/// Whether a table has a set.
pub(crate) fn has_set(
    socket: &mut NetlinkSocket,
    family: NetfilterProtoFamily,
    table: &str,
    set: &str,
) -> io::Result<bool> {
    let attributes = vec![
        SetAttribute::Table(table.to_owned()),
        SetAttribute::Name(set.to_owned()),
    ];
    match socket.look_up(message(
        family,
        NfTablesMessage::GetSet(SetMessage { attributes }),
    )) {
        Err(error) if is_errno(&error, Errno::NOENT) => Ok(false),
        found => found.map(|()| true),
    }
}

/// Whether a table is missing or dormant.
pub(crate) fn is_dormant(
    socket: &mut NetlinkSocket,
    family: NetfilterProtoFamily,
    table: &str,
) -> io::Result<bool> {
    let responses = match socket.get(message(family, NfTablesMessage::GetTable(named(table)))) {
        Err(error) if is_errno(&error, Errno::NOENT) => return Ok(true),
        responses => responses?,
    };
    let mut attributes = responses
        .into_iter()
        .flat_map(|response| match response.inner {
            NetfilterMessageInner::NfTables(NfTablesMessage::NewTable(table)) => table.attributes,
            _ => Vec::new(),
        });
    Ok(attributes.any(|attribute| match attribute {
        TableAttribute::Flags(flags) => flags.contains(TableFlags::Dormant),
        _ => false,
    }))
}

/// Encodes a rule's name as user data: type, length, text and a terminating zero.
pub(crate) fn comment(text: &str) -> Vec<u8> {
    let length = u8::try_from(text.len() + 1).unwrap_or(u8::MAX);
    [&[COMMENT, length], text.as_bytes(), &[0]].concat()
}

pub(crate) fn named(table: &str) -> TableMessage {
    TableMessage {
        attributes: vec![TableAttribute::Name(table.to_owned())],
    }
}

pub(crate) fn message(family: NetfilterProtoFamily, inner: NfTablesMessage) -> NetfilterMessage {
    NetfilterMessage::new(NetfilterHeader::new(family, 0, 0), inner)
}
