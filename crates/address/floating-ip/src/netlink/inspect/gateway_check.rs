//! Whether a gateway answers ARP or neighbour solicitations.
//!
//! Left alone, the kernel needs up to a minute to notice a silent gateway, and an idle host never
//! notices it. So this check makes the kernel verify the entry, unless traffic has just confirmed
//! it.
//!
//! The *entry* is the gateway's record in the kernel's neighbour table. It is *resolved* while it
//! has a hardware address, and *confirmed* by a reply or a TCP acknowledgement. A *managed* entry
//! has flags from another program, which a change would clear.

use crate::netlink::address::list_addresses;
use crate::netlink::kernel::routing_message::{
    NDA_DST, NeighbourEntry, RTM_GETNEIGH, RTM_NEWNEIGH, RawMessage, family,
};
use crate::netlink::kernel::socket::{NetlinkSocket, invalid, is_errno, network_namespace};
use netlink_packet_core::NLM_F_CREATE;
use netlink_packet_route::neighbour::{NeighbourFlags, NeighbourHeader, NeighbourState};
use parking_lot::Mutex;
use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// Age of the last confirmation at which the kernel is made to verify the entry.
const VERIFY_AFTER: Duration = Duration::from_secs(3);
/// Time for which an entry stays unresolved before the gateway counts as silent. The kernel sends
/// three requests in it.
const SILENT_AFTER: Duration = Duration::from_secs(3);
/// Longest pause between two checks of one outage. The gateway may have answered in a longer one.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Longest time from a request to its answer.
const ANSWER_DELAY_MAX: Duration = Duration::from_secs(1);

/// A network namespace, an interface index and a gateway.
type GatewayKey = (u64, u32, IpAddr);

/// The kernel alternates between `INCOMPLETE` and `FAILED`, and does not report for how long it has
/// done so.
static OUTAGES: Mutex<BTreeMap<GatewayKey, GatewayOutage>> = Mutex::new(BTreeMap::new());

struct GatewayOutage {
    first_check: Instant,
    last_check: Instant,
}

/// A router may ignore an ARP request whose sender is outside its network. These are the gateways
/// that get such requests.
static FOREIGN_SENDERS: Mutex<BTreeMap<GatewayKey, Senders>> = Mutex::new(BTreeMap::new());

/// The addresses of an interface, of which the kernel chooses the sender. An owner has more of them
/// than a standby.
struct Senders {
    current: BTreeSet<IpAddr>,
    since: Instant,
    /// The addresses that the interface had when the gateway answered.
    answered: Option<BTreeSet<IpAddr>>,
}

/// Whether the gateway would answer this host if it worked, so that its silence is a fault. A host
/// without an address in the gateway's network needs an earlier answer as proof.
///
/// `last_answer_age` is the time since the gateway's last answer, if that was recent.
fn must_answer(
    socket: &mut NetlinkSocket,
    key: GatewayKey,
    last_answer_age: Option<Duration>,
) -> io::Result<bool> {
    let (_, interface, gateway) = key;

    // Only ARP, and thus IPv4, has the problem of routers that ignore senders of other networks.
    if gateway.is_ipv6() {
        return Ok(true);
    }

    let mut own = list_addresses(socket, family(gateway))?;
    own.retain(|own| own.interface == interface);
    if own.iter().any(|own| own.network.contains(gateway)) {
        return Ok(true);
    }

    let current = own.iter().map(|own| own.address).collect();
    let since = Instant::now();
    let mut all = FOREIGN_SENDERS.lock();
    let senders = all.entry(key).or_insert(Senders {
        current: BTreeSet::new(),
        since,
        answered: None,
    });
    if senders.current != current {
        senders.current = current;
        senders.since = since;
    }

    // An earlier answer counts while the interface still has all addresses of that time.
    if senders
        .answered
        .as_ref()
        .is_some_and(|answered| answered.is_subset(&senders.current))
    {
        return Ok(true);
    }

    // A new answer counts only if its request left after the last change of the addresses.
    let has_answered =
        last_answer_age.is_some_and(|age| age + ANSWER_DELAY_MAX < senders.since.elapsed());
    if has_answered {
        senders.answered = Some(senders.current.clone());
    }
    Ok(has_answered)
}

/// The result of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GatewayState {
    Answering,
    Unknown,
    Silent,
}

/// Reads the gateway's entry, and starts its verification if that is due. It does not wait for the
/// reply. The gateway is silent once its entry has stayed unconfirmed for [`SILENT_AFTER`] after a
/// failure.
pub(super) fn check_gateway(
    socket: &mut NetlinkSocket,
    interface: u32,
    gateway: IpAddr,
) -> io::Result<GatewayState> {
    let request = |kind, state, flags| {
        let header = NeighbourHeader {
            family: family(gateway),
            ifindex: interface,
            state,
            flags,
            ..NeighbourHeader::default()
        };
        RawMessage::new(kind, &header).with_address(NDA_DST, gateway)
    };

    let entry = match socket.get(request(
        RTM_GETNEIGH,
        NeighbourState::None,
        NeighbourFlags::empty(),
    )) {
        Err(error) if is_errno(&error, Errno::NOENT) => None,
        found => found?
            .pop()
            .map(|entry| NeighbourEntry::decode(&entry.payload))
            .transpose()
            .map_err(invalid)?,
    };
    let NeighbourEntry {
        state,
        confirmation_age,
        is_managed,
    } = entry.unwrap_or_default();

    let is_resolved = !matches!(
        state,
        NeighbourState::None | NeighbourState::Incomplete | NeighbourState::Failed
    );
    // An entry that an operator or another program has set is trusted without verification. A
    // change would turn a permanent entry into a dynamic one.
    let is_fixed = is_resolved
        && (is_managed || matches!(state, NeighbourState::Permanent | NeighbourState::Noarp));
    let is_recent = is_resolved && confirmation_age < VERIFY_AFTER;

    let verification = match state {
        _ if is_fixed || is_recent || is_managed => Ok(()),
        // The kernel is asking the gateway already.
        NeighbourState::Probe | NeighbourState::Incomplete => Ok(()),
        // The state `Probe` makes the kernel ask, while packets keep flowing. `NTF_USE` would not
        // verify an entry that counts as reachable.
        _ if is_resolved => socket.change(
            request(RTM_NEWNEIGH, NeighbourState::Probe, NeighbourFlags::empty()),
            0,
        ),
        // `NTF_USE` starts the resolution, as an outgoing packet would.
        _ => socket.change(
            request(RTM_NEWNEIGH, NeighbourState::None, NeighbourFlags::Use),
            NLM_F_CREATE,
        ),
    };

    let key = (network_namespace(), interface, gateway);
    let must_answer = must_answer(
        socket,
        key,
        (is_recent && !is_fixed).then_some(confirmation_age),
    )?;
    let now = Instant::now();
    let mut outages = OUTAGES.lock();
    outages.retain(|_, outage| now - outage.last_check < PAUSE_MAX);

    // Without `CAP_NET_ADMIN` the entry is not verified, so an unresolved one may be outdated.
    let is_unverifiable = verification.is_err_and(|error| is_errno(&error, Errno::PERM));
    // A merely resolved entry starts no outage, but only a confirmation ends one. A request from
    // the gateway also resolves the entry, and does not show that the gateway receives packets.
    let is_confirmed = is_fixed || is_recent || state == NeighbourState::Reachable;
    let is_working = is_confirmed || (is_resolved && !outages.contains_key(&key));
    if is_working || is_unverifiable || !must_answer {
        outages.remove(&key);
        return Ok(if is_resolved {
            GatewayState::Answering
        } else {
            GatewayState::Unknown
        });
    }

    let outage = outages.entry(key).or_insert(GatewayOutage {
        first_check: now,
        last_check: now,
    });
    outage.last_check = now;
    Ok(if now - outage.first_check < SILENT_AFTER {
        GatewayState::Unknown
    } else {
        GatewayState::Silent
    })
}
