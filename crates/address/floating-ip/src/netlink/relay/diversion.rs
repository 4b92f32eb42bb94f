//! The nftables table that diverts the clients' packets of kept connections to a relay's device.
//! Without the diversion, the new owner's TCP would reset such a connection.
//!
//! The fence and this table commit their nftables transactions under one lock, and count them
//! together. If the kernel's count differs, the fence assumes a change by another program, and must
//! verify its rules again.

use super::routes::{gateway, mark};
use super::table::{OwnedTable, counter};
use crate::connection::Flow;
use crate::netlink::fence::rules::{
    DESTINATION_PORT, IPV4_DESTINATION, IPV4_SOURCE, IPV6_DESTINATION, IPV6_SOURCE, NF_DROP,
    SOURCE_PORT, TYPE_IPV4, TYPE_IPV6, accept_on_relay, equals, load_into, meta, verdict,
};
use crate::netlink::neighbours::tickle::octets;
use netlink_packet_core::{DefaultNla, NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::nftables::{
    DataAttribute, Expressions, Immediate, ListAttribute, Lookup, Meta, MetaKey, NfTablesMessage,
    Register, SetAttribute, SetElementAttribute, SetElementList, SetElementMessage, SetMessage,
    Verdict,
};
use std::collections::BTreeSet;
use std::io;

const SET: &str = "kept";
/// The fence waits for each transaction, so they are short.
const TRANSACTION_FLOWS_MAX: usize = 256;
pub(super) const IPPROTO_TCP: u8 = 6;
/// `nft`'s number for the type of a port, and the bits of each type in a concatenation.
const TYPE_PORT: u32 = 13;
const TYPE_BITS: u32 = 6;
/// `enum nft_dup_attributes`.
const NFTA_DUP_SREG_ADDR: u16 = 1;
const NFTA_DUP_SREG_DEV: u16 = 2;

/// The table of one address family.
pub(super) struct Diversion {
    /// The table ends with this value or with the process. Its one chain runs at the prerouting
    /// hook, ahead of connection tracking. Each `change` is one transaction.
    table: OwnedTable,
    /// The elements of the set. The fence counts transactions, so each one must have an effect.
    flows: BTreeSet<Flow>,
}

impl Diversion {
    pub(super) fn install(device: &str, index: u32, is_ipv6: bool) -> io::Result<Self> {
        let family = if is_ipv6 {
            NetfilterProtoFamily::IPv6
        } else {
            NetfilterProtoFamily::IPv4
        };
        let rules = [
            set_mark(index, mark(device)),
            accept_on_relay(MetaKey::Iifname),
            divert(index, is_ipv6),
        ];
        let table = OwnedTable::create(family, device, Some(new_set(device, is_ipv6)), rules)?;
        Ok(Self {
            table,
            flows: BTreeSet::new(),
        })
    }

    /// Returns the number of packets that the rule has sent to the device. The relay uses the
    /// number to detect that this host drops diverted packets.
    pub(super) fn packets(&self) -> io::Result<u64> {
        self.table.counted_packets()
    }

    /// Starts to divert these connections, or stops if `is_diverted` is false. Many connections
    /// take several transactions. After an error, the completed transactions remain in effect.
    pub(super) fn set<'a>(
        &mut self,
        flows: impl Iterator<Item = &'a Flow>,
        is_diverted: bool,
    ) -> io::Result<()> {
        // Only real changes are sent. The kernel does not count a transaction without effect, so
        // the fence's count would become wrong.
        let changed: BTreeSet<_> = flows
            .filter(|flow| self.flows.contains(flow) != is_diverted)
            .copied()
            .collect();

        for flows in Vec::from_iter(changed).chunks(TRANSACTION_FLOWS_MAX) {
            let element = |flow| {
                ListAttribute::Element(vec![SetElementAttribute::Key(DataAttribute::Value(key(
                    flow,
                )))])
            };
            let attributes = vec![
                SetElementList::Table(self.table.name()),
                SetElementList::Set(SET.to_owned()),
                SetElementList::Elements(flows.iter().map(element).collect()),
            ];

            let message = SetElementMessage { attributes };
            if is_diverted {
                self.table.change(
                    NfTablesMessage::NewSetElement(message),
                    NLM_F_CREATE | NLM_F_EXCL,
                )?;
            } else {
                self.table
                    .change(NfTablesMessage::DeleteSetElement(message), 0)?;
            }

            for flow in flows {
                if is_diverted {
                    self.flows.insert(*flow)
                } else {
                    self.flows.remove(flow)
                };
            }
        }
        Ok(())
    }
}

fn new_set(table: &str, is_ipv6: bool) -> NfTablesMessage {
    let (address, length) = if is_ipv6 {
        (TYPE_IPV6, 40)
    } else {
        (TYPE_IPV4, 16)
    };

    let key_type = [address, TYPE_PORT, address, TYPE_PORT]
        .into_iter()
        .fold(0, |all, next| all << TYPE_BITS | next);
    let attributes = vec![
        SetAttribute::Table(table.to_owned()),
        SetAttribute::Name(SET.to_owned()),
        SetAttribute::KeyType(key_type),
        SetAttribute::KeyLen(length),
        SetAttribute::Id(1),
    ];
    NfTablesMessage::NewSet(SetMessage { attributes })
}

/// Each part of a concatenation is padded to four bytes.
fn key(Flow { address, tuple }: &Flow) -> Vec<u8> {
    let port = |port: u16| [port.to_be_bytes(), [0; 2]].concat();
    [
        octets(tuple.client),
        port(tuple.client_port),
        octets(*address),
        port(tuple.port),
    ]
    .concat()
}

fn constant(register: Register, value: Vec<u8>) -> Expressions {
    Expressions::Immediate(vec![
        Immediate::DestinationRegister(register),
        Immediate::Data(DataAttribute::Value(value)),
    ])
}

/// Marks the packets that arrive on the device.
fn set_mark(index: u32, mark: u32) -> Vec<Expressions> {
    vec![
        meta(MetaKey::Iif),
        equals(&index.to_ne_bytes()),
        constant(Register::Reg1, mark.to_ne_bytes().to_vec()),
        Expressions::Meta(vec![
            Meta::Key(MetaKey::Mark),
            Meta::SourceRegister(Register::Reg1),
        ]),
    ]
}

/// Returns the rule that copies each TCP packet of a connection in the set to the device with this
/// index. The rule counts the packet for `Diversion::packets`, and drops the original.
fn divert(index: u32, is_ipv6: bool) -> Vec<Expressions> {
    use Register::{Reg1, Reg2, Reg32_01, Reg32_02, Reg32_03, Reg32_04, Reg32_05, Reg32_09};

    // The fields fill adjacent registers, so that the lookup reads them as one key. `Reg1` starts
    // at the 32-bit register 0, and an IPv6 address takes four such registers.
    let key = if is_ipv6 {
        [
            (Reg1, IPV6_SOURCE),
            (Reg32_04, SOURCE_PORT),
            (Reg32_05, IPV6_DESTINATION),
            (Reg32_09, DESTINATION_PORT),
        ]
    } else {
        [
            (Reg1, IPV4_SOURCE),
            (Reg32_01, SOURCE_PORT),
            (Reg32_02, IPV4_DESTINATION),
            (Reg32_03, DESTINATION_PORT),
        ]
    };

    let register_attribute = |kind, register: Register| {
        DefaultNla::new(kind, u32::from(register).to_be_bytes().to_vec())
    };
    let mut expressions = vec![meta(MetaKey::L4Proto), equals(&[IPPROTO_TCP])];
    expressions.extend(key.map(|(register, field)| load_into(register, field)));
    expressions.extend([
        Expressions::Lookup(vec![
            Lookup::Set(SET.to_owned()),
            Lookup::SourceRegister(Reg1),
        ]),
        counter(),
        // `dup` reads the copy's next hop and device from these two registers. The next hop is no
        // real router, and only selects a route of `routes.rs`.
        constant(Reg1, octets(gateway(is_ipv6))),
        constant(Reg2, index.to_ne_bytes().to_vec()),
        Expressions::Other {
            expression_type: "dup".to_owned(),
            attributes: vec![
                register_attribute(NFTA_DUP_SREG_ADDR, Reg1),
                register_attribute(NFTA_DUP_SREG_DEV, Reg2),
            ],
        },
        // `dup` leaves the original on its way to this host's TCP, which would send a reset.
        verdict(Verdict::Other(NF_DROP), None),
    ]);
    expressions
}
