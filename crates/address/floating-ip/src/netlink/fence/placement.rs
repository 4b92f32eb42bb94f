//! The names of an address's tables, chains and sets.
//!
//! Every packet passes the base chains of all tables, and the kernel searches its tables in a list.
//! The first addresses of a host have their own tables. The others share a fixed number of tables,
//! so that both costs stay constant.
//!
//! A shared table has the same rules. Only its base chains are common: each address keeps its own
//! set and its own regular chains. At most one address matches a packet in a base chain, so the
//! order of the addresses is irrelevant.

use super::rules::is_base_chain;
use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::nftables::{
    DataAttribute, Expressions, Immediate, Lookup, VerdictAttribute,
};
use std::net::IpAddr;

/// Start of the name of a floating IP's own tables.
pub(crate) const OWN_PREFIX: &str = "twinsite-";
/// Number of addresses that get their own tables.
pub(crate) const OWN_MAX: usize = 10;
/// Number of shared tables in a family.
const SHARED_TABLES: u8 = 16;

/// The place of one address in the rule set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Placement {
    table: String,
    /// The table of the family `netdev`, whose base chain belongs to one interface.
    egress_table: String,
    /// End of the names of the set and the regular chains. Empty in own tables.
    suffix: String,
}

impl Placement {
    /// Returns the own tables with this name.
    pub(crate) fn own(table: &str) -> Self {
        Self {
            table: table.to_owned(),
            egress_table: table.to_owned(),
            suffix: String::new(),
        }
    }

    /// Returns the shared tables of an address. They depend only on the arguments, so that the
    /// guardian finds them.
    pub(crate) fn shared(address: IpAddr, interface: &str) -> Self {
        let last = match address {
            IpAddr::V4(address) => address.octets()[3],
            IpAddr::V6(address) => address.octets()[15],
        };
        let table = format!("twinsite_{}", last % SHARED_TABLES);

        // `nft` cannot read a saved rule set with a colon in a name.
        let suffix = format!("-{address}").replace(':', ".");
        Self {
            egress_table: format!("{table}_{interface}"),
            table,
            suffix,
        }
    }

    pub(crate) fn is_shared(&self) -> bool {
        !self.suffix.is_empty()
    }

    pub(crate) fn table(&self, family: NetfilterProtoFamily) -> &str {
        if family == NetfilterProtoFamily::NetDev {
            &self.egress_table
        } else {
            &self.table
        }
    }

    /// Whether a table of any family is this placement's, also if it was created for another
    /// interface.
    pub(crate) fn is_table_on_any_interface(&self, table: &str) -> bool {
        table
            .strip_prefix(&self.table)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('_'))
    }

    /// Returns the full name of a set or chain of `rules.rs`.
    pub(crate) fn object(&self, name: &str) -> String {
        if is_base_chain(name) {
            name.to_owned()
        } else {
            format!("{name}{}", self.suffix)
        }
    }

    /// Whether a regular chain belongs to this address.
    pub(crate) fn owns_chain(&self, chain: &str) -> bool {
        chain.ends_with(&self.suffix)
    }

    /// Returns a text that is equal for two placements only if they have the same set and chains.
    pub(crate) fn key(&self) -> String {
        format!("{}{}", self.table, self.suffix)
    }

    /// Replaces the names of sets and chains in an expression with their full names.
    pub(crate) fn resolve(&self, mut expression: Expressions) -> Expressions {
        match &mut expression {
            Expressions::Lookup(attributes) => {
                for attribute in attributes {
                    if let Lookup::Set(set) = attribute {
                        *set = self.object(set);
                    }
                }
            }
            Expressions::Immediate(attributes) => {
                if let Some(Immediate::Data(DataAttribute::Verdict(verdict))) =
                    attributes.last_mut()
                    && let Some(VerdictAttribute::Chain(chain)) = verdict.last_mut()
                {
                    *chain = self.object(chain);
                }
            }
            _ => {}
        }
        expression
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::netlink::fence::rules::{DEADLINE, jump};

    #[test]
    fn only_a_shared_table_has_the_address_in_its_names() {
        let names = |it: Placement| {
            let tables = [NetfilterProtoFamily::Inet, NetfilterProtoFamily::NetDev]
                .map(|family| it.table(family));
            assert_eq!(it.resolve(jump(DEADLINE)), jump(&it.object(DEADLINE)));
            format!(
                "{} {} {}",
                tables.join(" "),
                it.object("in"),
                it.object("lit")
            )
        };

        let shared = |address: &str| names(Placement::shared(address.parse().unwrap(), "eth0"));
        assert_eq!(
            names(Placement::own("twinsite-public")),
            "twinsite-public twinsite-public in lit"
        );
        assert_eq!(
            shared("192.0.2.23"),
            "twinsite_7 twinsite_7_eth0 in lit-192.0.2.23"
        );
        assert_eq!(
            shared("2001:db8::a2"),
            "twinsite_2 twinsite_2_eth0 in lit-2001.db8..a2"
        );
    }
}
