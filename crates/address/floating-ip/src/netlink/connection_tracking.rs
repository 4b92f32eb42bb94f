//! Tells this host's connection tracking of connections that began at another host.
//!
//! Without an entry, a relayed reply or a tickle ACK looks like a new outgoing connection. A
//! masquerade rule then changes its source, and a strict firewall drops it.

use super::kernel::socket::{NetlinkSocket, is_errno};
use crate::connection::Flow;
use netlink_packet_core::{DefaultNla, NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_netfilter::conntrack::{
    ConntrackAttribute, ConntrackMessage, IPTuple, ProtoInfo, ProtoInfoTCP, ProtoTuple, Protocol,
    Status, Tuple,
};
use netlink_packet_netfilter::{NetfilterHeader, NetfilterMessage, NetfilterProtoFamily};
use netlink_sys::protocols::NETLINK_NETFILTER;
use rustix::io::Errno;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

const COUNT_FILE: &str = "/proc/sys/net/netfilter/nf_conntrack_count";
/// Interval at which an entry in use is restored. It is below the kernel's timeouts for open
/// connections.
const RESTORE_INTERVAL: Duration = Duration::from_secs(10);
/// Lifetime of an entry until its first packet, after which the host's own timeouts apply.
const TIMEOUT_SECONDS: u32 = 30;
// From `nf_conntrack_tcp.h` and `nfnetlink_conntrack.h` in `include/uapi/linux/netfilter`.
const TCP_CONNTRACK_ESTABLISHED: u8 = 3;
const IP_CT_TCP_FLAG_BE_LIBERAL: u8 = 0x08;
const CTA_PROTOINFO_TCP_FLAGS_ORIGINAL: u16 = 4;
const CTA_PROTOINFO_TCP_FLAGS_REPLY: u16 = 5;

/// Adds the entries for one sender of raw packets.
#[derive(Default)]
pub(crate) struct ConnectionTracker {
    /// `None` if the host tracks no connection.
    socket: Option<NetlinkSocket>,
    /// The connections that got their entry since `checked_at`.
    added: BTreeSet<Flow>,
    checked_at: Option<Instant>,
}

impl ConnectionTracker {
    /// Makes the next packet to a client count as a reply on an established connection. An existing
    /// entry stays unchanged.
    pub(crate) fn track(&mut self, flow: Flow) {
        if self
            .checked_at
            .is_none_or(|at| at.elapsed() >= RESTORE_INTERVAL)
        {
            self.begin_interval();
        }

        let Some(socket) = &mut self.socket else {
            return;
        };

        // One attempt per interval saves a request for each packet. `EEXIST` means that the kernel
        // tracks the connection already.
        let is_new = self.added.insert(flow);
        if is_new
            && let Err(error) = socket.change(entry(flow), NLM_F_CREATE | NLM_F_EXCL)
            && !is_errno(&error, Errno::EXIST)
        {
            tracing::debug!(
                client = %flow.tuple.client,
                %error,
                "adding a tracked connection failed"
            );
        }
    }

    /// Checks again whether the host tracks connections, and keeps a socket only if it does.
    /// Empties `added`, so that entries which the kernel has dropped are added again.
    fn begin_interval(&mut self) {
        // A netlink request would load the tracking modules on a host that does not use them.
        let is_used = std::fs::read_to_string(COUNT_FILE).is_ok_and(|count| count.trim() != "0");
        let socket = if is_used {
            self.socket
                .take()
                .or_else(|| NetlinkSocket::open(NETLINK_NETFILTER).ok())
        } else {
            None
        };
        *self = Self {
            socket,
            added: BTreeSet::new(),
            checked_at: Some(Instant::now()),
        };
    }
}

fn entry(Flow { address, tuple }: Flow) -> NetfilterMessage {
    let client = (tuple.client, tuple.client_port);
    let server = (address, tuple.port);

    // The tracker sees only one direction, so it must not check the windows.
    let liberal =
        |kind| ProtoInfoTCP::Other(DefaultNla::new(kind, vec![IP_CT_TCP_FLAG_BE_LIBERAL; 2]));
    let tcp = vec![
        ProtoInfoTCP::State(TCP_CONNTRACK_ESTABLISHED),
        liberal(CTA_PROTOINFO_TCP_FLAGS_ORIGINAL),
        liberal(CTA_PROTOINFO_TCP_FLAGS_REPLY),
    ];
    let attributes = vec![
        ConntrackAttribute::CtaTupleOrig(direction(client, server)),
        ConntrackAttribute::CtaTupleReply(direction(server, client)),
        ConntrackAttribute::CtaTimeout(TIMEOUT_SECONDS),
        ConntrackAttribute::CtaStatus(Status::Confirmed | Status::SeenReply),
        ConntrackAttribute::CtaProtoInfo(vec![ProtoInfo::TCP(tcp)]),
    ];

    let family = if address.is_ipv4() {
        NetfilterProtoFamily::IPv4
    } else {
        NetfilterProtoFamily::IPv6
    };
    NetfilterMessage::new(
        NetfilterHeader::new(family, 0, 0),
        ConntrackMessage::New(attributes),
    )
}

fn direction(from: (IpAddr, u16), to: (IpAddr, u16)) -> Vec<Tuple> {
    vec![
        Tuple::Ip(vec![
            IPTuple::SourceAddress(from.0),
            IPTuple::DestinationAddress(to.0),
        ]),
        Tuple::Proto(vec![
            ProtoTuple::Protocol(Protocol::Tcp),
            ProtoTuple::SourcePort(from.1),
            ProtoTuple::DestinationPort(to.1),
        ]),
    ]
}
