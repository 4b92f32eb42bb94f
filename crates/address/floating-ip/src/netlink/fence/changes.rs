//! Encodes the tables of `rules.rs` as changes of the kernel's rule set.

use super::placement::Placement;
use super::rules::{Chain, HookPoint, Rule, Table};
use crate::netlink::kernel::nftables::Change;
use netlink_packet_core::{NLM_F_APPEND, NLM_F_CREATE};
use netlink_packet_netfilter::nftables::{
    ChainAttribute, ChainMessage, DataAttribute, DevHookNumber, Hook, HookNumber, InetHookNumber,
    ListAttribute, NfTablesMessage, RuleAttribute, RuleMessage, SetAttribute, SetElementAttribute,
    SetElementList, SetElementMessage, SetFlags, SetMessage,
};
use std::time::Duration;

/// `include/uapi/linux/netfilter_arp.h`.
const NF_ARP_OUT: u32 = 1;
/// Ahead of other filters, so that they never see packets of a blocked address (`NF_IP_PRI_RAW`).
const PRIORITY: i32 = -300;

/// Builds the changes of one table.
pub(super) struct TableChanges<'a> {
    pub(super) placement: &'a Placement,
    pub(super) table: &'a Table,
}

impl TableChanges<'_> {
    /// `id` must differ between the new sets of one table in a transaction.
    pub(super) fn add_set(&self, set: &str, id: u32) -> Change {
        let length = u32::try_from(self.table.key.len()).unwrap_or_default();
        let attributes = vec![
            SetAttribute::Table(self.table_name()),
            SetAttribute::Name(self.placement.object(set)),
            SetAttribute::Flags(SetFlags::Timeout),
            SetAttribute::KeyType(self.table.key_type),
            SetAttribute::KeyLen(length),
            SetAttribute::Id(id),
        ];
        let message = NfTablesMessage::NewSet(SetMessage { attributes });
        (self.table.family, message, NLM_F_CREATE)
    }

    /// Adds the table's address to a set. An element that is there keeps its timeout.
    pub(super) fn add_element(&self, set: &str, timeout: Option<Duration>) -> Change {
        let message = NfTablesMessage::NewSetElement(self.element(set, timeout));
        (self.table.family, message, NLM_F_CREATE)
    }

    /// Deletes the table's address from a set. The transaction fails if it is not there.
    pub(super) fn delete_element(&self, set: &str) -> Change {
        let message = NfTablesMessage::DeleteSetElement(self.element(set, None));
        (self.table.family, message, 0)
    }

    pub(super) fn flush_set(&self, set: &str) -> Change {
        let attributes = self.set_named(set);
        let message = NfTablesMessage::DeleteSetElement(SetElementMessage { attributes });
        (self.table.family, message, 0)
    }

    pub(super) fn add_chain(&self, chain: &Chain) -> Change {
        let mut attributes = vec![
            ChainAttribute::Table(self.table_name()),
            ChainAttribute::Name(self.placement.object(chain.name)),
        ];

        if let Some(hook_point) = &chain.hook_point {
            let mut hook = match hook_point {
                HookPoint::Input => vec![Hook::Number(InetHookNumber::LocalIn.into())],
                HookPoint::Output => vec![Hook::Number(InetHookNumber::LocalOut.into())],
                HookPoint::ArpOutput => vec![Hook::Number(HookNumber::Other(NF_ARP_OUT))],
                HookPoint::Egress(interface) => vec![
                    Hook::Number(DevHookNumber::Egress.into()),
                    Hook::NetDeviceName(interface.clone()),
                ],
            };
            hook.push(Hook::Priority(PRIORITY.cast_unsigned()));
            attributes.push(ChainAttribute::Hook(hook));
            attributes.push(ChainAttribute::Type("filter".to_owned()));
        }

        let message = NfTablesMessage::NewChain(ChainMessage { attributes });
        (self.table.family, message, NLM_F_CREATE)
    }

    pub(super) fn add_rule(&self, rule: &Rule, comment: Vec<u8>) -> Change {
        let expressions = rule.expressions.iter().cloned();
        let expressions = expressions.map(|it| ListAttribute::from(self.placement.resolve(it)));
        let attributes = vec![
            RuleAttribute::Table(self.table_name()),
            RuleAttribute::Chain(self.placement.object(rule.chain)),
            RuleAttribute::Expressions(expressions.collect()),
            RuleAttribute::UserData(comment),
        ];
        let message = NfTablesMessage::NewRule(RuleMessage { attributes });
        (self.table.family, message, NLM_F_CREATE | NLM_F_APPEND)
    }

    pub(super) fn flush_chain(&self, chain: &str) -> Change {
        let attributes = vec![
            RuleAttribute::Table(self.table_name()),
            RuleAttribute::Chain(self.placement.object(chain)),
        ];
        let message = NfTablesMessage::DeleteRule(RuleMessage { attributes });
        (self.table.family, message, 0)
    }

    fn element(&self, set: &str, timeout: Option<Duration>) -> SetElementMessage {
        let key = SetElementAttribute::Key(DataAttribute::Value(self.table.key.clone()));
        let timeout = timeout.map(|timeout| {
            // A timeout of zero would mean no timeout.
            let millis = u64::try_from(timeout.as_millis()).unwrap_or_default();
            SetElementAttribute::Timeout(millis.max(1))
        });
        let element = ListAttribute::Element([key].into_iter().chain(timeout).collect());

        let mut attributes = self.set_named(set);
        attributes.push(SetElementList::Elements(vec![element]));
        SetElementMessage { attributes }
    }

    fn set_named(&self, set: &str) -> Vec<SetElementList> {
        vec![
            SetElementList::Table(self.table_name()),
            SetElementList::Set(self.placement.object(set)),
        ]
    }

    fn table_name(&self) -> String {
        self.placement.table(self.table.family).to_owned()
    }
}
