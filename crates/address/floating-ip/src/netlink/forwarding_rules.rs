//! The rules that forward media from a floating IP to its instance, as data. The destination port
//! selects the instance.
//!
//! Every possible owner has the rules permanently, so that a failover does not wait for them. They
//! pass packets to and from the address only while it is on an interface of this host. That keeps
//! other nodes silent, because the kernel removes an address whose lifetime the node no longer
//! extends.

use super::fence::rules::{
    DESTINATION_PORT, IPV4_DESTINATION, IPV4_SOURCE, IPV6_DESTINATION, IPV6_SOURCE, NF_DROP,
    NFPROTO_IPV4, NFPROTO_IPV6, PacketField, REGISTER, STUN_COOKIE, STUN_TYPE, accept_on_relay,
    compare, equals, jump, load, meta, verdict,
};
use super::ice_checks::LOG_GROUP;
use netlink_packet_core::DefaultNla;
use netlink_packet_netfilter::nftables::{
    Bitwise, DataAttribute, Expressions, Immediate, InetHookNumber, MetaKey, Operator, Verdict,
};
use std::net::IpAddr;
use twinsite_model::spec::media::MediaRoute;

const IPPROTO_TCP: u8 = 6;
const IPPROTO_UDP: u8 = 17;
/// `enum nft_fib_attributes`, `nft_fib_result` and `nft_fib_flags`. The library lacks these and the
/// constants below.
const NFTA_FIB_DREG: u16 = 1;
const NFTA_FIB_RESULT: u16 = 2;
const NFTA_FIB_FLAGS: u16 = 3;
const NFT_FIB_RESULT_ADDRTYPE: u32 = 3;
const NFTA_FIB_F_SADDR: u32 = 1;
const NFTA_FIB_F_DADDR: u32 = 2;
/// A local address (`include/uapi/linux/rtnetlink.h`).
const RTN_LOCAL: u32 = 2;
/// `enum nft_nat_attributes` and `nft_nat_types`.
const NFTA_NAT_TYPE: u16 = 1;
const NFTA_NAT_FAMILY: u16 = 2;
const NFTA_NAT_REG_ADDR_MIN: u16 = 3;
const NFT_NAT_DNAT: u32 = 1;
/// `enum nft_ct_attributes` and `nft_ct_keys`.
const NFTA_CT_DREG: u16 = 1;
const NFTA_CT_KEY: u16 = 2;
const NFTA_CT_DIRECTION: u16 = 3;
const NFT_CT_STATUS: u32 = 2;
const NFT_CT_DST_IP: u32 = 20;
const NFT_CT_DST_IP6: u32 = 22;
const IP_CT_DIR_ORIGINAL: u8 = 0;
/// Status bit: the destination was translated
/// (`include/uapi/linux/netfilter/nf_conntrack_common.h`).
const IPS_DST_NAT: u32 = 1 << 5;
const IPS_SEEN_REPLY: u32 = 1 << 1;
/// `enum nft_log_attributes`.
const NFTA_LOG_GROUP: u16 = 1;
/// RFC 8489, section 5.
const BINDING_REQUEST: [u8; 2] = [0, 1];
const MAGIC_COOKIE: [u8; 4] = [0x21, 0x12, 0xa4, 0x42];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ChainHook {
    pub(super) kind: &'static str,
    pub(super) hook: InetHookNumber,
    pub(super) priority: i32,
}

/// One chain. Without a base it only receives packets from other chains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Chain {
    pub(super) name: &'static str,
    pub(super) base: Option<ChainHook>,
}

/// One rule. Its name describes it completely, so that rules can be compared by name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Rule {
    pub(super) chain: &'static str,
    pub(super) name: String,
    pub(super) expressions: Vec<Expressions>,
}

const fn base(
    name: &'static str,
    kind: &'static str,
    hook: InetHookNumber,
    priority: i32,
) -> Chain {
    Chain {
        name,
        base: Some(ChainHook {
            kind,
            hook,
            priority,
        }),
    }
}

/// The chains, each after its jump targets. The priorities are `nft`'s `raw`, `mangle`, `dstnat`
/// and `srcnat`; `leave` runs after the reverse translation.
pub(super) const CHAINS: [Chain; 8] = [
    Chain {
        name: "instances4",
        base: None,
    },
    Chain {
        name: "instances6",
        base: None,
    },
    base("arrive", "filter", InetHookNumber::PreRouting, -300),
    base("checks", "filter", InetHookNumber::PreRouting, -150),
    base("repeat", "nat", InetHookNumber::LocalOut, -100),
    base("send", "nat", InetHookNumber::PreRouting, -100),
    base("return", "nat", InetHookNumber::PostRouting, 100),
    base("leave", "filter", InetHookNumber::PostRouting, 300),
];

/// Parameters that differ between address families.
struct Family {
    version: u8,
    source: PacketField,
    destination: PacketField,
    /// The connection tracking key that loads the destination from before the translation.
    original_destination: u32,
    instances: &'static str,
}

const fn family(address: IpAddr) -> Family {
    match address {
        IpAddr::V4(_) => Family {
            version: NFPROTO_IPV4,
            source: IPV4_SOURCE,
            destination: IPV4_DESTINATION,
            original_destination: NFT_CT_DST_IP,
            instances: "instances4",
        },
        IpAddr::V6(_) => Family {
            version: NFPROTO_IPV6,
            source: IPV6_SOURCE,
            destination: IPV6_DESTINATION,
            original_destination: NFT_CT_DST_IP6,
            instances: "instances6",
        },
    }
}

fn bytes(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

/// Passes the packets of kept connections, which continue on a host without the address.
pub(super) fn relayed() -> [Rule; 2] {
    [("arrive", MetaKey::Iifname), ("leave", MetaKey::Oifname)].map(|(chain, interface)| Rule {
        chain,
        name: "relayed".to_owned(),
        expressions: accept_on_relay(interface),
    })
}

/// Returns the rules of one floating IP. They lead its UDP and TCP packets to the chain of the
/// instances, and masquerade the forwarded ones. They drop its packets while this host lacks the
/// address.
pub(super) fn of_address(address: IpAddr) -> Vec<Rule> {
    let Family {
        version,
        source,
        destination,
        original_destination,
        instances,
    } = family(address);
    let has_address_in = |place: PacketField| {
        [
            meta(MetaKey::Nfproto),
            equals(&[version]),
            load(place),
            equals(&bytes(address)),
        ]
    };

    let drop_unless_local = |flag: u32| {
        [
            lookup(flag),
            compare(Operator::NotEqual, RTN_LOCAL.to_ne_bytes().to_vec()),
            drop_packet(),
        ]
    };
    let jump_to_instances = |protocol: u8| {
        [
            &has_address_in(destination)[..],
            &[meta(MetaKey::L4Proto), equals(&[protocol]), jump(instances)],
        ]
        .concat()
    };

    // Masquerades the packets whose destination was translated from this address. The response then
    // returns through this host, regardless of the instance's route to the client.
    let answer_through_here = vec![
        tracked(NFT_CT_STATUS, None),
        masked(IPS_DST_NAT),
        compare(Operator::NotEqual, vec![0; 4]),
        tracked(original_destination, Some(IP_CT_DIR_ORIGINAL)),
        equals(&bytes(address)),
        Expressions::Other {
            expression_type: "masq".to_owned(),
            attributes: Vec::new(),
        },
    ];

    let rule = |chain, what: &str, expressions| Rule {
        chain,
        name: format!("{what} {address}"),
        expressions,
    };

    vec![
        rule(
            "arrive",
            "not held here: to",
            [
                &has_address_in(destination)[..],
                &drop_unless_local(NFTA_FIB_F_DADDR),
            ]
            .concat(),
        ),
        rule("send", "UDP to", jump_to_instances(IPPROTO_UDP)),
        rule("send", "TCP to", jump_to_instances(IPPROTO_TCP)),
        rule("return", "through here: to", answer_through_here),
        rule(
            "leave",
            "not held here: from",
            [
                &has_address_in(source)[..],
                &drop_unless_local(NFTA_FIB_F_SADDR),
            ]
            .concat(),
        ),
    ]
}

/// Copies the connectivity checks to a floating IP for this process, and forwards those that it
/// repeats.
pub(super) fn ice_checks(address: IpAddr) -> [Rule; 2] {
    let Family {
        version,
        destination,
        instances,
        ..
    } = family(address);
    let is_check = [
        [meta(MetaKey::Nfproto), equals(&[version])],
        [meta(MetaKey::L4Proto), equals(&[IPPROTO_UDP])],
        [load(STUN_COOKIE), equals(&MAGIC_COOKIE)],
        [load(STUN_TYPE), equals(&BINDING_REQUEST)],
        [load(destination), equals(&bytes(address))],
    ]
    .concat();

    // Only flows that an instance has answered count. A repeated check would otherwise bypass the
    // host's firewall.
    let answered = IPS_DST_NAT | IPS_SEEN_REPLY;
    let group = DefaultNla::new(NFTA_LOG_GROUP, LOG_GROUP.to_be_bytes().to_vec());
    let copy = vec![
        tracked(NFT_CT_STATUS, None),
        masked(answered),
        equals(&answered.to_ne_bytes()),
        Expressions::Other {
            expression_type: "log".to_owned(),
            attributes: vec![group],
        },
    ];

    let is_repeated = compare(Operator::NotEqual, RTN_LOCAL.to_ne_bytes().to_vec());
    let forward = vec![lookup(NFTA_FIB_F_SADDR), is_repeated, jump(instances)];
    [("checks", copy), ("repeat", forward)].map(|(chain, action)| Rule {
        chain,
        name: format!("connectivity checks to {address}"),
        expressions: [is_check.clone(), action].concat(),
    })
}

pub(super) fn to_instance(MediaRoute { ports, to }: MediaRoute) -> Rule {
    let Family {
        version, instances, ..
    } = family(to);
    let port = |operator, port: u16| compare(operator, port.to_be_bytes().to_vec());
    let address = Expressions::Immediate(vec![
        Immediate::DestinationRegister(REGISTER),
        Immediate::Data(DataAttribute::Value(bytes(to))),
    ]);

    let translate = Expressions::Other {
        expression_type: "nat".to_owned(),
        attributes: vec![
            number(NFTA_NAT_TYPE, NFT_NAT_DNAT),
            number(NFTA_NAT_FAMILY, version.into()),
            number(NFTA_NAT_REG_ADDR_MIN, REGISTER.into()),
        ],
    };
    let expressions = vec![
        load(DESTINATION_PORT),
        port(Operator::GreatherThanEqual, ports.first()),
        port(Operator::LessThanEqual, ports.last()),
        address,
        translate,
    ];

    Rule {
        chain: instances,
        name: format!("ports {ports} to {to}"),
        expressions,
    }
}

/// Looks up the address type in the routing table.
fn lookup(flag: u32) -> Expressions {
    Expressions::Other {
        expression_type: "fib".to_owned(),
        attributes: vec![
            number(NFTA_FIB_DREG, REGISTER.into()),
            number(NFTA_FIB_RESULT, NFT_FIB_RESULT_ADDRTYPE),
            number(NFTA_FIB_FLAGS, flag),
        ],
    }
}

/// Loads a value from connection tracking.
fn tracked(key: u32, direction: Option<u8>) -> Expressions {
    let mut attributes = vec![
        number(NFTA_CT_DREG, REGISTER.into()),
        number(NFTA_CT_KEY, key),
    ];
    attributes
        .extend(direction.map(|direction| DefaultNla::new(NFTA_CT_DIRECTION, vec![direction])));
    Expressions::Other {
        expression_type: "ct".to_owned(),
        attributes,
    }
}

fn masked(bits: u32) -> Expressions {
    let value = |value: u32| DataAttribute::Value(value.to_ne_bytes().to_vec());
    Expressions::Bitwise(vec![
        Bitwise::SourceRegister(REGISTER),
        Bitwise::DestinationRegister(REGISTER),
        Bitwise::Length(4),
        Bitwise::Mask(value(bits)),
        Bitwise::Xor(value(0)),
    ])
}

fn drop_packet() -> Expressions {
    verdict(Verdict::Other(NF_DROP), None)
}

fn number(kind: u16, value: u32) -> DefaultNla {
    DefaultNla::new(kind, value.to_be_bytes().to_vec())
}
