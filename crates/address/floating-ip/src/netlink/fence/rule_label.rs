//! Reads the table, chain, handle and comment of a listed rule.
//!
//! The library's message type also decodes the expressions. That takes longer than the kernel needs
//! to list the rules.

use super::rules::{ENTRY_RULES, is_base_chain};
use netlink_packet_core::{DecodeError, NetlinkDeserializable, NetlinkHeader, NlasIterator};
use std::net::IpAddr;

/// Length of `struct nfgenmsg`, which precedes the attributes
/// (`include/uapi/linux/netfilter/nfnetlink.h`).
const HEADER_BYTES: usize = 4;
// Attribute types, from `include/uapi/linux/netfilter/nf_tables.h`.
const NFTA_RULE_TABLE: u16 = 1;
const NFTA_RULE_CHAIN: u16 = 2;
const NFTA_RULE_HANDLE: u16 = 3;
const NFTA_RULE_USERDATA: u16 = 7;

/// The attributes that identify a rule.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct RuleLabel {
    pub(crate) table: String,
    pub(crate) chain: String,
    /// The kernel's number for the rule.
    pub(crate) handle: u64,
    /// The user data, which contains the comment.
    pub(crate) comment: Vec<u8>,
}

impl RuleLabel {
    /// Returns the comment, if the rule has one.
    pub(crate) fn text(&self) -> Option<&str> {
        let text = str::from_utf8(self.comment.get(2..)?).ok()?; // after the type and the length
        Some(text.trim_end_matches('\0'))
    }

    /// Returns the address whose packets this rule leads to a gate; `None` for any other rule.
    pub(crate) fn gated_address(&self) -> Option<IpAddr> {
        let (name, address) = self.text()?.rsplit_once(' ')?;
        if !is_base_chain(&self.chain) || !ENTRY_RULES.contains(&name) {
            return None;
        }
        address.parse().ok()
    }
}

impl NetlinkDeserializable for RuleLabel {
    type Error = DecodeError;
    fn deserialize(_: &NetlinkHeader, payload: &[u8]) -> Result<Self, DecodeError> {
        let text = |bytes: &[u8]| {
            String::from_utf8_lossy(bytes)
                .trim_end_matches('\0')
                .to_owned()
        };

        let mut label = Self::default();
        for attribute in NlasIterator::new(payload.get(HEADER_BYTES..).unwrap_or_default()) {
            let attribute = attribute?;
            let value = attribute.value();
            match attribute.kind() {
                NFTA_RULE_TABLE => label.table = text(value),
                NFTA_RULE_CHAIN => label.chain = text(value),
                NFTA_RULE_HANDLE => label.handle = value.try_into().map_or(0, u64::from_be_bytes),
                NFTA_RULE_USERDATA => label.comment = value.to_vec(),
                _ => {}
            }
        }
        Ok(label)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::netlink::fence::rules::before;
    use crate::netlink::kernel::nftables::{comment, message};
    use netlink_packet_core::NetlinkSerializable;
    use netlink_packet_netfilter::NetfilterProtoFamily;
    use netlink_packet_netfilter::nftables::{
        ListAttribute, NfTablesMessage, RuleAttribute, RuleMessage,
    };
    use proptest::prelude::*;
    use twinsite_fuzz::{config, mutated};

    fn sample() -> Vec<u8> {
        let attributes = vec![
            RuleAttribute::Table("twinsite-public".to_owned()),
            RuleAttribute::Chain("in".to_owned()),
            RuleAttribute::Expressions(
                before(7)
                    .expressions
                    .into_iter()
                    .map(ListAttribute::from)
                    .collect(),
            ),
            RuleAttribute::Handle(9),
            RuleAttribute::UserData(comment("to the address 192.0.2.7")),
        ];

        let rule = message(
            NetfilterProtoFamily::Inet,
            NfTablesMessage::NewRule(RuleMessage { attributes }),
        );
        let mut bytes = vec![0; NetlinkSerializable::buffer_len(&rule)];
        rule.serialize(&mut bytes);
        bytes
    }

    #[test]
    fn a_rule_has_its_place_and_its_address() {
        let label = RuleLabel::deserialize(&NetlinkHeader::default(), &sample()).unwrap();
        assert_eq!(
            (&*label.table, &*label.chain, label.handle),
            ("twinsite-public", "in", 9)
        );
        assert_eq!(label.gated_address(), Some([192, 0, 2, 7].into()));
        assert_eq!(
            RuleLabel {
                comment: comment("allow 192.0.2.7"),
                ..label
            }
            .gated_address(),
            None
        );
    }

    proptest! {
        #![proptest_config(config())]

        #[test]
        fn fuzz_rule_labels(bytes in mutated(vec![sample()])) {
            if let Ok(label) = RuleLabel::deserialize(&NetlinkHeader::default(), &bytes) {
                prop_assert!(!label.chain.ends_with('\0') && label.comment.len() <= bytes.len());
                prop_assert!(label.gated_address().is_none() || is_base_chain(&label.chain));
            }
        }
    }
}
