//! An nftables table that belongs to this process, with one chain for arriving packets.
//!
//! `nft flush ruleset` spares it, and the kernel removes it when the process ends.

use crate::netlink::fence::rule_set::RuleSet;
use crate::netlink::kernel::nftables::{self, Change};
use netlink_packet_core::{NLM_F_APPEND, NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::nftables::{
    ChainAttribute, ChainMessage, Expressions, Hook, InetHookNumber, ListAttribute, NfTablesMessage,
    RuleAttribute, RuleMessage, TableAttribute, TableFlags,
};
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;

const CHAIN: &str = "divert";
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
        table.attributes.push(TableAttribute::Flags(TableFlags::Owner));
        let mut changes: Vec<Change> =
            vec![(family, NfTablesMessage::NewTable(table), NLM_F_CREATE | NLM_F_EXCL)];
        changes
            .extend(set.into_iter().chain([new_chain(name)]).map(|message| (family, message, NLM_F_CREATE)));
        changes.extend(
            rules.into_iter().map(|rule| (family, new_rule(name, rule), NLM_F_CREATE | NLM_F_APPEND)),
        );
        let rule_set = RuleSet::of_this_namespace()?;
        rule_set.lock().commit(changes)?;
        Ok(Self { family, name: name.to_owned(), rule_set })
    }

    pub(super) fn name(&self) -> String {
        self.name.clone()
    }

    pub(super) fn change(&self, message: NfTablesMessage, flags: u16) -> io::Result<()> {
        self.rule_set.lock().commit(vec![(self.family, message, flags)])
    }
}

impl Drop for OwnedTable {
    fn drop(&mut self) {
        if let Err(error) = self.change(NfTablesMessage::DeleteTable(nftables::named(&self.name)), 0) {
            tracing::warn!(table = self.name, %error, "removing a table of the relay failed");
        }
    }
}

fn new_chain(table: &str) -> NfTablesMessage {
    let hook =
        vec![Hook::Number(InetHookNumber::PreRouting.into()), Hook::Priority(PRIORITY.cast_unsigned())];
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
