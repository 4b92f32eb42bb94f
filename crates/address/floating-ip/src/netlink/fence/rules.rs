//! The tables, chains and rules that block or unblock a floating IP, as data. `firewall.rs`
//! installs them in the kernel.
//!
//! A packet with the address passes only while the address is in the set `lit` *and* the wall clock
//! is before the time in the chain `deadline`. Elements expire on the kernel's monotonic clock. A
//! missing element, a missing deadline and an expired deadline all drop the packet. The address is
//! thus *blocked* if the process fails, or if any rule other than the jumps to these chains is
//! removed.
//!
//! Packets on a relay's device always pass, because that device leads to a process and not to the
//! network.
//!
//! A *gate* is a chain that applies the test of set and deadline to one field of a packet.

use netlink_packet_core::DefaultNla;
use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::nftables::{
    Cmp, DataAttribute, Expressions, Immediate, Lookup, Meta, MetaKey, Operator, Payload, Register,
    Verdict, VerdictAttribute,
};
use std::net::IpAddr;

/// The set that contains the address while it is unblocked.
pub(crate) const UNBLOCKED_SET: &str = "lit";
/// The set of the addresses to which the rules of [`tables_of_held`] apply.
pub(crate) const HELD_SET: &str = "held";
/// Start of the name of a relay's device.
pub(crate) const RELAY_PREFIX: &str = "twrelay";
/// The chain that accepts packets until a deadline. The tables here leave the chain empty.
/// Unblocking the address adds the rule from `before`.
pub(crate) const DEADLINE: &str = "deadline";
/// Names of the rules in the base chains, which lead the packets of an address to its gates.
///
/// `ipv4`, `arp` and `ipv6` must use exactly these names, because `rule_label.rs` recognises the
/// kernel's rules by them.
pub(crate) const ENTRY_RULES: [&str; 5] = [
    "to the address",
    "from the address",
    "ARP from the address",
    "advertised",
    "asked whether it is a duplicate",
];

/// Payload bases (`enum nft_payload_bases`).
const NETWORK_HEADER: u32 = 1;
const TRANSPORT_HEADER: u32 = 2;
/// Verdicts (`include/uapi/linux/netfilter.h`).
pub(crate) const NF_DROP: u32 = 0;
const NF_ACCEPT: u32 = 1;
/// `enum nft_byteorder_ops` and its attributes, which the library does not name.
const NFTA_BYTEORDER_SREG: u16 = 1;
const NFTA_BYTEORDER_DREG: u16 = 2;
const NFTA_BYTEORDER_OP: u16 = 3;
const NFTA_BYTEORDER_LEN: u16 = 4;
const NFTA_BYTEORDER_SIZE: u16 = 5;
const NFT_BYTEORDER_HTON: u32 = 1;
/// `nft`'s data type numbers, so that `nft list` can display the set.
pub(crate) const TYPE_IPV4: u32 = 7;
pub(crate) const TYPE_IPV6: u32 = 8;

pub(crate) const NFPROTO_IPV4: u8 = 2;
pub(crate) const NFPROTO_IPV6: u8 = 10;
const IPPROTO_ICMPV6: u8 = 58;
const NEIGHBOUR_SOLICITATION: u8 = 135;
const NEIGHBOUR_ADVERTISEMENT: u8 = 136;
const ETHERTYPE_ARP: [u8; 2] = [0x08, 0x06];

/// The register used for all comparisons.
pub(crate) const REGISTER: Register = Register::Reg1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PacketField {
    base: u32,
    offset: u32,
    length: u32,
}

pub(crate) const IPV4_SOURCE: PacketField = PacketField {
    base: NETWORK_HEADER,
    offset: 12,
    length: 4,
};
pub(crate) const IPV4_DESTINATION: PacketField = PacketField {
    base: NETWORK_HEADER,
    offset: 16,
    length: 4,
};
pub(crate) const IPV6_SOURCE: PacketField = PacketField {
    base: NETWORK_HEADER,
    offset: 8,
    length: 16,
};
pub(crate) const IPV6_DESTINATION: PacketField = PacketField {
    base: NETWORK_HEADER,
    offset: 24,
    length: 16,
};
/// The same for UDP and TCP.
pub(crate) const SOURCE_PORT: PacketField = PacketField {
    base: TRANSPORT_HEADER,
    offset: 0,
    length: 2,
};
pub(crate) const DESTINATION_PORT: PacketField = PacketField {
    base: TRANSPORT_HEADER,
    offset: 2,
    length: 2,
};
pub(crate) const TCP_FLAGS: PacketField = PacketField {
    base: TRANSPORT_HEADER,
    offset: 13,
    length: 1,
};
/// RFC 8489, section 5, after a UDP header.
pub(crate) const STUN_TYPE: PacketField = PacketField {
    base: TRANSPORT_HEADER,
    offset: 8,
    length: 2,
};
pub(crate) const STUN_COOKIE: PacketField = PacketField {
    base: TRANSPORT_HEADER,
    offset: 12,
    length: 4,
};
/// RFC 826 over Ethernet: after the four numbers of the header and the sender's hardware address.
const ARP_SENDER: PacketField = PacketField {
    base: NETWORK_HEADER,
    offset: 14,
    length: 4,
};
/// RFC 4861, sections 4.3 and 4.4.
const ND_TARGET: PacketField = PacketField {
    base: TRANSPORT_HEADER,
    offset: 8,
    length: 16,
};
const ICMPV6_TYPE: PacketField = PacketField {
    base: TRANSPORT_HEADER,
    offset: 0,
    length: 1,
};

/// The hook at which a chain sees packets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum HookPoint {
    /// Packets to this host.
    Input,
    /// Packets from this host.
    Output,
    /// ARP sent by the kernel. This family has its own hook numbers.
    ArpOutput,
    /// All frames that leave this interface, including raw frames from programs.
    Egress(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Chain {
    pub(crate) name: &'static str,
    /// `None` for a chain that only receives packets from other chains.
    pub(crate) hook_point: Option<HookPoint>,
}

/// One rule. Its name is stored in the kernel, so that a missing rule can be detected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Rule {
    pub(crate) chain: &'static str,
    pub(crate) name: &'static str,
    pub(crate) expressions: Vec<Expressions>,
}

/// One table with its own set, because tables cannot share sets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Table {
    pub(crate) family: NetfilterProtoFamily,
    /// The address in network byte order, as an element of a set.
    pub(crate) key: Vec<u8>,
    pub(crate) key_type: u32,
    pub(crate) chains: Vec<Chain>,
    pub(crate) rules: Vec<Rule>,
}

pub(crate) fn is_base_chain(name: &str) -> bool {
    matches!(name, "in" | "out")
}

/// Returns all tables for an address on an interface. With `egress` (since Linux 5.16) they also
/// drop raw frames, such as a gratuitous ARP from a process that froze before sending it.
pub(crate) fn tables(address: IpAddr, interface: &str, egress: bool) -> Vec<Table> {
    let egress = egress.then(|| HookPoint::Egress(interface.to_owned()));
    tables_with(address, egress, &equals(&octets(address)))
}

/// Returns tables for all addresses in [`HELD_SET`] that have the IP version of this one. They have
/// no deadline, because the addresses share their chains. They belong to no interface, so they do
/// not see raw frames.
pub(crate) fn tables_of_held(address: IpAddr) -> Vec<Table> {
    let mut tables = tables_with(address, None, &is_in(HELD_SET));
    for table in &mut tables {
        table.rules.push(Rule {
            chain: DEADLINE,
            name: "no deadline",
            expressions: vec![verdict(Verdict::Other(NF_ACCEPT), None)],
        });
    }
    tables
}

/// `is_gated` selects the addresses whose packets are led to a [`gate`].
fn tables_with(address: IpAddr, egress: Option<HookPoint>, is_gated: &Expressions) -> Vec<Table> {
    let key = octets(address);
    if address.is_ipv6() {
        return vec![ipv6(key, is_gated)];
    }

    let mut tables = vec![ipv4(key.clone(), is_gated)];
    let arp_hooks = [HookPoint::ArpOutput].into_iter().chain(egress);
    tables.extend(arp_hooks.map(|hook_point| arp(key.clone(), hook_point, is_gated)));
    tables
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

/// Returns the table that leads all packets from and to an IPv4 address through a [`gate`]. `key`
/// is the address in network byte order.
fn ipv4(key: Vec<u8>, is_gated: &Expressions) -> Table {
    // An `Inet` table sees both IP versions, and a field's offset is valid for only one.
    let is_ipv4 = [meta(MetaKey::Nfproto), equals(&[NFPROTO_IPV4])];
    let from_address = [
        &is_ipv4[..],
        &[load(IPV4_SOURCE), is_gated.clone(), jump("gate-out")],
    ]
    .concat();
    let to_address = [
        &is_ipv4[..],
        &[load(IPV4_DESTINATION), is_gated.clone(), jump("gate-in")],
    ]
    .concat();

    let mut rules = vec![
        Rule {
            chain: "out",
            name: "from the address",
            expressions: from_address,
        },
        Rule {
            chain: "in",
            name: "to the address",
            expressions: to_address,
        },
    ];

    // The exemption for the relay comes first, because each gate ends by dropping the packet.
    rules.extend(relayed());
    rules.extend(gate("gate-out", IPV4_SOURCE));
    rules.extend(gate("gate-in", IPV4_DESTINATION));

    Table {
        family: NetfilterProtoFamily::Inet,
        key,
        key_type: TYPE_IPV4,
        chains: vec![
            Chain {
                name: DEADLINE,
                hook_point: None,
            },
            Chain {
                name: "gate-out",
                hook_point: None,
            },
            Chain {
                name: "gate-in",
                hook_point: None,
            },
            Chain {
                name: "out",
                hook_point: Some(HookPoint::Output),
            },
            Chain {
                name: "in",
                hook_point: Some(HookPoint::Input),
            },
        ],
        rules,
    }
}

/// Gates all ARP with the address as its sender. Otherwise an open socket on a blocked host would
/// announce the address when it resolves its peer. The kernel's ARP is gated on all interfaces,
/// because it answers on each for all addresses.
fn arp(key: Vec<u8>, hook_point: HookPoint, is_gated: &Expressions) -> Table {
    let sender = [load(ARP_SENDER), is_gated.clone(), jump("gate-out")];

    // The egress hook sees frames of every protocol, so its rule must select ARP first.
    let (family, expressions) = match hook_point {
        HookPoint::Egress(_) => {
            let is_arp = [meta(MetaKey::EtherTypeProtocol), equals(&ETHERTYPE_ARP)];
            (
                NetfilterProtoFamily::NetDev,
                [&is_arp[..], &sender].concat(),
            )
        }
        _ => (NetfilterProtoFamily::ARP, sender.to_vec()),
    };

    let mut rules = vec![Rule {
        chain: "out",
        name: "ARP from the address",
        expressions,
    }];
    rules.extend(gate("gate-out", ARP_SENDER));

    Table {
        family,
        key,
        key_type: TYPE_IPV4,
        chains: vec![
            Chain {
                name: DEADLINE,
                hook_point: None,
            },
            Chain {
                name: "gate-out",
                hook_point: None,
            },
            Chain {
                name: "out",
                hook_point: Some(hook_point),
            },
        ],
        rules,
    }
}

/// Returns the table that leads all packets from and to an IPv6 address through a [`gate`]. It also
/// gates the neighbour discovery messages that claim the address. `key` is the address in network
/// byte order.
fn ipv6(key: Vec<u8>, is_gated: &Expressions) -> Table {
    let is_ipv6 = [meta(MetaKey::Nfproto), equals(&[NFPROTO_IPV6])];
    let neighbour = |kind| {
        let icmp = [
            meta(MetaKey::L4Proto),
            equals(&[IPPROTO_ICMPV6]),
            load(ICMPV6_TYPE),
            equals(&[kind]),
        ];
        [&is_ipv6[..], &icmp].concat()
    };
    // An advertisement claims the address in its target field. Its source may be another address of
    // this host, which the rule for the source would miss.
    let targets_address = [load(ND_TARGET), is_gated.clone(), jump("gate-target")];
    let advertised = [&neighbour(NEIGHBOUR_ADVERTISEMENT)[..], &targets_address].concat();

    // Duplicate address detection uses the unspecified source address. A solicitation from another
    // address claims no ownership, and must pass. A node that does not own the floating IP sends
    // those when it tests whether the owner is reachable.
    let from_unspecified = [load(IPV6_SOURCE), equals(&[0; 16])];
    let duplicate = [
        &neighbour(NEIGHBOUR_SOLICITATION)[..],
        &from_unspecified,
        &targets_address,
    ]
    .concat();
    let from_address = [
        &is_ipv6[..],
        &[load(IPV6_SOURCE), is_gated.clone(), jump("gate-out")],
    ]
    .concat();

    let to_address = [
        &is_ipv6[..],
        &[load(IPV6_DESTINATION), is_gated.clone(), jump("gate-in")],
    ]
    .concat();

    let mut rules = vec![
        Rule {
            chain: "out",
            name: "advertised",
            expressions: advertised,
        },
        Rule {
            chain: "out",
            name: "asked whether it is a duplicate",
            expressions: duplicate,
        },
        Rule {
            chain: "out",
            name: "from the address",
            expressions: from_address,
        },
        Rule {
            chain: "in",
            name: "to the address",
            expressions: to_address,
        },
    ];

    // The exemption for the relay comes first, because each gate ends by dropping the packet.
    rules.extend(relayed());
    rules.extend(gate("gate-target", ND_TARGET));
    rules.extend(gate("gate-out", IPV6_SOURCE));
    rules.extend(gate("gate-in", IPV6_DESTINATION));

    Table {
        family: NetfilterProtoFamily::Inet,
        key,
        key_type: TYPE_IPV6,
        chains: vec![
            Chain {
                name: DEADLINE,
                hook_point: None,
            },
            Chain {
                name: "gate-target",
                hook_point: None,
            },
            Chain {
                name: "gate-out",
                hook_point: None,
            },
            Chain {
                name: "gate-in",
                hook_point: None,
            },
            Chain {
                name: "out",
                hook_point: Some(HookPoint::Output),
            },
            Chain {
                name: "in",
                hook_point: Some(HookPoint::Input),
            },
        ],
        rules,
    }
}

/// Passes the packets of kept connections.
fn relayed() -> [Rule; 2] {
    [
        ("gate-out", MetaKey::Oifname),
        ("gate-in", MetaKey::Iifname),
    ]
    .map(|(chain, interface)| Rule {
        chain,
        name: "relayed",
        expressions: accept_on_relay(interface),
    })
}

/// Accepts a packet whose incoming or outgoing interface is a relay's device.
pub(crate) fn accept_on_relay(interface: MetaKey) -> Vec<Expressions> {
    vec![
        meta(interface),
        equals(RELAY_PREFIX.as_bytes()),
        verdict(Verdict::Other(NF_ACCEPT), None),
    ]
}

/// Passes a packet if its address is in the set and the deadline has not passed.
fn gate(chain: &'static str, place: PacketField) -> [Rule; 2] {
    [
        Rule {
            chain,
            name: "light",
            expressions: vec![load(place), is_in(UNBLOCKED_SET), jump(DEADLINE)],
        },
        Rule {
            chain,
            name: "dark",
            expressions: vec![verdict(Verdict::Other(NF_DROP), None)],
        },
    ]
}

/// The rule that accepts packets before a wall-clock time, in nanoseconds since 1970.
pub(crate) fn before(nanos: u64) -> Rule {
    // Comparisons are big-endian, but the clock is in host byte order.
    let byteorder = |kind: u16, value: u32| DefaultNla::new(kind, value.to_be_bytes().to_vec());
    let in_order = Expressions::Other {
        expression_type: "byteorder".to_owned(),
        attributes: vec![
            byteorder(NFTA_BYTEORDER_SREG, REGISTER.into()),
            byteorder(NFTA_BYTEORDER_DREG, REGISTER.into()),
            byteorder(NFTA_BYTEORDER_OP, NFT_BYTEORDER_HTON),
            byteorder(NFTA_BYTEORDER_LEN, 8),
            byteorder(NFTA_BYTEORDER_SIZE, 8),
        ],
    };

    let earlier = compare(Operator::LessThan, nanos.to_be_bytes().to_vec());
    let accept = verdict(Verdict::Other(NF_ACCEPT), None);
    let expressions = vec![meta(MetaKey::TimeNs), in_order, earlier, accept];
    Rule {
        chain: DEADLINE,
        name: "before the deadline",
        expressions,
    }
}

pub(crate) fn load(field: PacketField) -> Expressions {
    load_into(REGISTER, field)
}

pub(crate) fn load_into(
    register: Register,
    PacketField {
        base,
        offset,
        length,
    }: PacketField,
) -> Expressions {
    Expressions::Payload(vec![
        Payload::DestinationRegister(register),
        Payload::Base(base),
        Payload::Offset(offset),
        Payload::Len(length),
    ])
}

/// Loads metadata of the packet, such as its protocol, into `REGISTER`.
pub(crate) fn meta(key: MetaKey) -> Expressions {
    Expressions::Meta(vec![Meta::DestinationRegister(REGISTER), Meta::Key(key)])
}

/// Continues the rule only if `REGISTER` begins with these bytes.
pub(crate) fn equals(value: &[u8]) -> Expressions {
    compare(Operator::Equal, value.to_vec())
}

/// Continues the rule only if `REGISTER` has an element of this set.
fn is_in(set: &str) -> Expressions {
    Expressions::Lookup(vec![
        Lookup::Set(set.to_owned()),
        Lookup::SourceRegister(REGISTER),
    ])
}

pub(crate) fn compare(operator: Operator, value: Vec<u8>) -> Expressions {
    let value = Cmp::Data(DataAttribute::Value(value));
    Expressions::Cmp(vec![
        Cmp::SourceRegister(REGISTER),
        Cmp::Op(operator),
        value,
    ])
}

pub(crate) fn jump(chain: &str) -> Expressions {
    verdict(Verdict::Jump, Some(chain))
}

pub(crate) fn verdict(verdict: Verdict, chain: Option<&str>) -> Expressions {
    let mut attributes = vec![VerdictAttribute::Code(verdict)];
    attributes.extend(chain.map(|chain| VerdictAttribute::Chain(chain.to_owned())));
    Expressions::Immediate(vec![
        Immediate::DestinationRegister(Register::Verdict),
        Immediate::Data(DataAttribute::Verdict(attributes)),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    /// Every chain that a rule is in or jumps to exists, and precedes the base chains that jump to
    /// it.
    #[test]
    fn rules_refer_only_to_existing_chains() {
        let addresses: [IpAddr; 2] = ["192.0.2.7".parse().unwrap(), "2001:db8::7".parse().unwrap()];
        for address in addresses {
            for by in [true, false] {
                for table in tables(address, "eth0", by) {
                    let chains: BTreeSet<_> = table.chains.iter().map(|chain| chain.name).collect();
                    assert_eq!(chains.len(), table.chains.len());
                    assert!(table.rules.iter().all(|rule| chains.contains(rule.chain)));
                    assert!(
                        table
                            .chains
                            .iter()
                            .all(|chain| is_base_chain(chain.name) == chain.hook_point.is_some())
                    );

                    assert!(
                        table
                            .rules
                            .iter()
                            .all(|rule| is_base_chain(rule.chain)
                                == ENTRY_RULES.contains(&rule.name))
                    );

                    let gates: Vec<_> = chains
                        .iter()
                        .filter(|name| name.starts_with("gate"))
                        .collect();
                    assert!(!gates.is_empty());

                    for gate in gates {
                        let of_gate: Vec<_> = table
                            .rules
                            .iter()
                            .filter(|rule| rule.chain == *gate)
                            .collect();
                        assert_eq!(
                            of_gate.last().map(|rule| rule.name),
                            Some("dark"),
                            "{gate} ends dark"
                        );
                    }
                }
            }
        }
    }
}
