//! An nftables table that belongs to this process, with one chain for arriving packets.
//!
//! `nft flush ruleset` spares it, and the kernel removes it when the process ends.

use crate::netlink::fence::rule_set::RuleSet;
use crate::netlink::kernel::nftables::{self, Change};
use crate::netlink::kernel::socket::NetlinkSocket;
use netlink_packet_core::{DefaultNla, NLM_F_APPEND, NLM_F_CREATE, NLM_F_EXCL, Nla};
use netlink_packet_netfilter::nftables::{
    ChainAttribute, ChainMessage, ExpressionAttribute, Expressions, Hook, InetHookNumber,
    ListAttribute, NfTablesMessage, RuleAttribute, RuleMessage, TableAttribute, TableFlags,
};
use netlink_packet_netfilter::{NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily};
use netlink_sys::protocols::NETLINK_NETFILTER;
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;

const CHAIN: &str = "divert";
const COUNTER: &str = "counter";
const NFTA_COUNTER_PACKETS: u16 = 2;
/// Ahead of connection tracking, and of the host's own filters.
const PRIORITY: i32 = -350;

/// Dropping it removes the table.
pub(super) struct OwnedTable {
    family: NetfilterProtoFamily,
    name: String,
    rule_set: Arc<Mutex<RuleSet>>,
}

impl OwnedTable {
    /// Creates the table with the set that its rules use, if they have one.
    pub(super) fn create(
        family: NetfilterProtoFamily,
        name: &str,
        set: Option<NfTablesMessage>,
        rules: impl IntoIterator<Item = Vec<Expressions>>,
    ) -> io::Result<Self> {
        let mut table = nftables::named(name);
        table
            .attributes
            .push(TableAttribute::Flags(TableFlags::Owner));

        let mut changes: Vec<Change> = vec![(
            family,
            NfTablesMessage::NewTable(table),
            NLM_F_CREATE | NLM_F_EXCL,
        )];
        changes.extend(
            set.into_iter()
                .chain([new_chain(name)])
                .map(|message| (family, message, NLM_F_CREATE)),
        );
        changes.extend(
            rules
                .into_iter()
                .map(|rule| (family, new_rule(name, rule), NLM_F_CREATE | NLM_F_APPEND)),
        );

        let rule_set = RuleSet::of_this_namespace()?;
        rule_set.lock().commit(changes)?;
        Ok(Self {
            family,
            name: name.to_owned(),
            rule_set,
        })
    }

    /// Returns the packets that the counters of its rules have seen.
    pub(super) fn counted_packets(&self) -> io::Result<u64> {
        let of_table = RuleMessage {
            attributes: vec![RuleAttribute::Table(self.name())],
        };
        let request = nftables::message(self.family, NfTablesMessage::GetRule(of_table));
        let rules: Vec<NetfilterMessage> = NetlinkSocket::open(NETLINK_NETFILTER)?.list(request)?;
        let attributes = rules.into_iter().flat_map(|rule| match rule.inner {
            NetfilterMessageInner::NfTables(NfTablesMessage::NewRule(rule)) => rule.attributes,
            _ => Vec::new(),
        });

        let expressions = attributes.flat_map(|attribute| match attribute {
            RuleAttribute::Expressions(expressions) => expressions,
            _ => Vec::new(),
        });
        let parts = expressions.flat_map(|expression| match expression {
            ListAttribute::Element(parts) => parts,
            _ => Vec::new(),
        });
        Ok(parts.filter_map(packets_of_counter).sum())
    }

    pub(super) fn name(&self) -> String {
        self.name.clone()
    }

    pub(super) fn change(&self, message: NfTablesMessage, flags: u16) -> io::Result<()> {
        self.rule_set
            .lock()
            .commit(vec![(self.family, message, flags)])
    }
}

impl Drop for OwnedTable {
    fn drop(&mut self) {
        if let Err(error) =
            self.change(NfTablesMessage::DeleteTable(nftables::named(&self.name)), 0)
        {
            tracing::warn!(table = self.name, %error, "removing a table of the relay failed");
        }
    }
}

pub(super) fn counter() -> Expressions {
    Expressions::Other {
        expression_type: COUNTER.to_owned(),
        attributes: Vec::new(),
    }
}

fn packets_of_counter(part: ExpressionAttribute) -> Option<u64> {
    let ExpressionAttribute::Data(Expressions::Other {
        expression_type,
        attributes,
    }) = part
    else {
        return None;
    };
    if expression_type != COUNTER {
        return None;
    }

    let mut number = [0; size_of::<u64>()];
    let is_packets =
        |it: &&DefaultNla| it.kind() == NFTA_COUNTER_PACKETS && it.value_len() == size_of::<u64>();
    let packets = attributes.iter().find(is_packets)?;
    packets.emit_value(&mut number);
    Some(u64::from_be_bytes(number))
}

fn new_chain(table: &str) -> NfTablesMessage {
    let hook = vec![
        Hook::Number(InetHookNumber::PreRouting.into()),
        Hook::Priority(PRIORITY.cast_unsigned()),
    ];
    let attributes = vec![
        ChainAttribute::Table(table.to_owned()),
        ChainAttribute::Name(CHAIN.to_owned()),
        ChainAttribute::Hook(hook),
        ChainAttribute::Type("filter".to_owned()),
    ];
    NfTablesMessage::NewChain(ChainMessage { attributes })
}

fn new_rule(table: &str, expressions: Vec<Expressions>) -> NfTablesMessage {
    let attributes = vec![
        RuleAttribute::Table(table.to_owned()),
        RuleAttribute::Chain(CHAIN.to_owned()),
        RuleAttribute::Expressions(expressions.into_iter().map(ListAttribute::from).collect()),
    ];
    NfTablesMessage::NewRule(RuleMessage { attributes })
}
