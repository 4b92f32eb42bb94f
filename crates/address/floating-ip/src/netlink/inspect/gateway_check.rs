//! Whether a gateway answers ARP or neighbour solicitations. `client_path.rs` reports a silent
//! gateway as a fault on this host's path to clients.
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

/// The addresses of an interface, of which the kernel chooses the sender. They change when this
/// host gains or loses a floating IP.
struct Senders {
    current: BTreeSet<IpAddr>,
    since: Instant,
    /// The addresses that the interface had when the gateway answered.
    answered: Option<BTreeSet<IpAddr>>,
}

impl Senders {
    /// Records a recent answer as proof that the gateway accepts the current senders. Returns
    /// whether there is such a proof, old or new.
    fn update_proof(&mut self, last_answer_age: Option<Duration>) -> bool {
        // An earlier answer counts while the interface still has all addresses of that time.
        if self
            .answered
            .as_ref()
            .is_some_and(|answered| answered.is_subset(&self.current))
        {
            return true;
        }

        // A new answer counts only if its request left after the last change of the addresses.
        let has_answered =
            last_answer_age.is_some_and(|age| age + ANSWER_DELAY_MAX < self.since.elapsed());
        if has_answered {
            self.answered = Some(self.current.clone());
        }
        has_answered
    }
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

    // Every possible sender is outside the gateway's network, so a proof is needed.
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

    Ok(senders.update_proof(last_answer_age))
}

/// The result of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GatewayState {
    /// The entry is resolved, and no outage is recorded. None is recorded where silence would prove
    /// no fault.
    Answering,
    /// The outage is shorter than `SILENT_AFTER`, or the unresolved entry proves no fault.
    Unknown,
    /// The outage has lasted for at least `SILENT_AFTER`.
    Silent,
}

/// Reads the gateway's entry, and starts its verification if that is due. The call does not wait
/// for the reply, and does not fail if the verification cannot start.
///
/// An *outage* begins with an unresolved entry, and ends with a confirmation. The gateway is silent
/// once an outage has lasted for [`SILENT_AFTER`]. The caller must repeat the check within
/// `PAUSE_MAX`, or the outage is forgotten.
pub(super) fn check_gateway(
    socket: &mut NetlinkSocket,
    interface: u32,
    gateway: IpAddr,
) -> io::Result<GatewayState> {
    let entry = read_entry(socket, interface, gateway)?;
    let verification = verify_if_due(socket, interface, gateway, entry);

    let key = (network_namespace(), interface, gateway);
    // A fixed entry was set from outside the kernel, so its age proves no answer.
    let has_answered = is_recently_confirmed(entry) && !is_fixed(entry);
    let must_answer = must_answer(socket, key, has_answered.then_some(entry.confirmation_age))?;

    let now = Instant::now();
    let mut outages = OUTAGES.lock();
    outages.retain(|_, outage| now - outage.last_check < PAUSE_MAX);

    // Without `CAP_NET_ADMIN` the entry is not verified, so an unresolved one may be outdated.
    let is_unverifiable = verification.is_err_and(|error| is_errno(&error, Errno::PERM));
    // A merely resolved entry starts no outage, but only a confirmation ends one. A request from
    // the gateway also resolves the entry, and does not show that the gateway receives packets.
    let is_confirmed =
        is_fixed(entry) || is_recently_confirmed(entry) || entry.state == NeighbourState::Reachable;
    let is_working = is_confirmed || (is_resolved(entry) && !outages.contains_key(&key));
    let is_silence_evidence = must_answer && !is_unverifiable;
    if is_working || !is_silence_evidence {
        outages.remove(&key);
        return Ok(if is_resolved(entry) {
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

/// Reads the gateway's entry. A missing entry is returned as an unresolved one.
fn read_entry(
    socket: &mut NetlinkSocket,
    interface: u32,
    gateway: IpAddr,
) -> io::Result<NeighbourEntry> {
    let request = entry_request(
        RTM_GETNEIGH,
        interface,
        gateway,
        NeighbourState::None,
        NeighbourFlags::empty(),
    );
    let entry = match socket.get(request) {
        Err(error) if is_errno(&error, Errno::NOENT) => None,
        found => found?
            .pop()
            .map(|entry| NeighbourEntry::decode(&entry.payload))
            .transpose()
            .map_err(invalid)?,
    };
    Ok(entry.unwrap_or_default())
}

/// Makes the kernel ask the gateway, unless that is needless or the entry must stay unchanged.
fn verify_if_due(
    socket: &mut NetlinkSocket,
    interface: u32,
    gateway: IpAddr,
    entry: NeighbourEntry,
) -> io::Result<()> {
    let must_stay_unchanged = is_fixed(entry) || entry.is_managed;
    let is_kernel_asking = matches!(
        entry.state,
        NeighbourState::Probe | NeighbourState::Incomplete
    );
    if must_stay_unchanged || is_kernel_asking || is_recently_confirmed(entry) {
        return Ok(());
    }

    let request = |state, flags| entry_request(RTM_NEWNEIGH, interface, gateway, state, flags);
    if is_resolved(entry) {
        // The state `Probe` makes the kernel ask, while packets keep flowing. `NTF_USE` would not
        // verify an entry that counts as reachable.
        socket.change(request(NeighbourState::Probe, NeighbourFlags::empty()), 0)
    } else {
        // `NTF_USE` starts the resolution, as an outgoing packet would.
        socket.change(
            request(NeighbourState::None, NeighbourFlags::Use),
            NLM_F_CREATE,
        )
    }
}

fn entry_request(
    kind: u16,
    interface: u32,
    gateway: IpAddr,
    state: NeighbourState,
    flags: NeighbourFlags,
) -> RawMessage {
    let header = NeighbourHeader {
        family: family(gateway),
        ifindex: interface,
        state,
        flags,
        ..NeighbourHeader::default()
    };
    RawMessage::new(kind, &header).with_address(NDA_DST, gateway)
}

fn is_resolved(entry: NeighbourEntry) -> bool {
    !matches!(
        entry.state,
        NeighbourState::None | NeighbourState::Incomplete | NeighbourState::Failed
    )
}

/// Whether an operator or another program has set the entry. It is then trusted without
/// verification, because a change would turn a permanent entry into a dynamic one.
fn is_fixed(entry: NeighbourEntry) -> bool {
    let is_static = matches!(
        entry.state,
        NeighbourState::Permanent | NeighbourState::Noarp
    );
    is_resolved(entry) && (entry.is_managed || is_static)
}

fn is_recently_confirmed(entry: NeighbourEntry) -> bool {
    is_resolved(entry) && entry.confirmation_age < VERIFY_AFTER
}
