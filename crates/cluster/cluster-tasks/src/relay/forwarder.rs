//! The forwarder runs on every possible owner. It passes the clients' packets of kept connections
//! to their keepers. It sends the replies only while this node may answer for the address.
//!
//! A connection that its keeper has lost is an orphan, whose client must be reset.

use super::addresses::AddressRoles;
use super::blockage::Blockage;
use super::delivery::RelayEnd;
use super::grants::Grants;
use super::ice_checks::IceChecks;
use super::link::{FlowChange, ForwarderStatus, Outbox, RelayMessage};
use super::packet::TcpHeader;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use twinsite_floating_ip::{ConnectionTuple, Flow, IceCheck};
use twinsite_model::{BootTime, NodeId};

/// Time for which the clients of a lost keeper are remembered, in case this node gets the address.
/// They time out earlier.
const ORPHAN_TIME: Duration = Duration::from_secs(120);
/// Maximum number of connections of one keeper.
const FLOWS_MAX: usize = 250_000;

/// The host's kernel, as the relay uses it.
pub trait RelayKernel: Send + Sync {
    /// Adds the rules that an address needs. It is repeated each second while the address has kept
    /// connections.
    fn prepare(&self, address: IpAddr) -> io::Result<()>;
    /// Removes all rules.
    fn release(&self);
    /// Starts or stops diverting the clients' packets of these connections.
    fn divert(&self, flows: &[Flow], is_diverted: bool) -> io::Result<()>;
    /// Passes a client's packet to its socket on this host.
    fn deliver(&self, packet: &[u8]);
    /// Returns the number of packets that the rules have diverted, whether or not they have reached
    /// the relay.
    fn diverted_packets(&self) -> u64;
    /// Sends a reply to its client. Returns false if a firewall rule forbids it.
    fn transmit(&self, flow: Flow, packet: &[u8]) -> bool;
    /// Makes clients notice that their connections are gone. It sends only while `may` holds.
    fn reset(
        &self,
        address: IpAddr,
        clients: Vec<ConnectionTuple>,
        may: Box<dyn Fn() -> bool + Send>,
    );
    /// Sends connectivity checks to their instances, as if their clients had sent them to this
    /// host.
    fn repeat(&self, checks: Vec<IceCheck>);
}

struct Link {
    keeper: NodeId,
    /// Time at which the connection was accepted; `None` for a link within this process.
    began: Option<BootTime>,
    grants: Arc<Grants>,
    outbox: Arc<Outbox>,
    /// The keeper's list. Only the granted part has an effect, but this node may learn of a grant
    /// after the keeper.
    flows: BTreeMap<IpAddr, BTreeSet<ConnectionTuple>>,
    /// The version of the keeper's list; `None` before its first message.
    version: Option<u64>,
    sent: Option<ForwarderStatus>,
    /// Set once the link has closed: the time until which its connections wait for the next one.
    closed_until: Option<BootTime>,
}

impl Link {
    fn has(&self, flow: Flow) -> bool {
        self.flows
            .get(&flow.address)
            .is_some_and(|tuples| tuples.contains(&flow.tuple))
            && self.grants.allow_flow(self.keeper, flow)
    }

    fn granted_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.flows
            .keys()
            .copied()
            .filter(|address| self.grants.allow_address(self.keeper, *address))
    }

    fn granted_flows(&self) -> impl Iterator<Item = Flow> {
        let lists = self.flows.iter();
        let listed = lists.flat_map(|(&address, tuples)| {
            tuples.iter().map(move |&tuple| Flow { address, tuple })
        });
        listed.filter(|flow| self.grants.allow_flow(self.keeper, *flow))
    }

    /// Tells the keeper if the status has changed.
    fn update_status(&mut self, roles: &AddressRoles) {
        let Some(confirmed) = self.version else {
            return;
        };
        if !roles.are_known() {
            return;
        }

        let held = self
            .granted_addresses()
            .filter(|address| roles.holds(*address))
            .collect();
        let is_retiring = roles.is_retiring() || roles.is_outdated(self.began);
        let status = Some(ForwarderStatus {
            confirmed,
            held,
            is_retiring,
        });
        if self.sent != status {
            self.outbox
                .write(|message| message.status.clone_from(&status));
            self.sent = status;
        }
    }
}

pub(super) struct Forwarder {
    kernel: Arc<dyn RelayKernel>,
    roles: AddressRoles,
    links: BTreeMap<u64, Link>,
    next_link: u64,
    /// The connections that their keeper has lost, with the time of the loss.
    orphans: BTreeMap<Flow, BootTime>,
    /// The addresses whose kernel rules `prepare_addresses` has installed.
    prepared: BTreeSet<IpAddr>,
    requests: Blockage,
    replies: Blockage,
    diverted_packets: u64,
    /// The checks of the calls that this host forwards.
    pub(super) own_checks: IceChecks,
    /// The checks from a handover. They wait until their address is here.
    pub(super) inherited_checks: IceChecks,
}

impl Forwarder {
    pub(super) fn new(kernel: Arc<dyn RelayKernel>, roles: AddressRoles) -> Self {
        Self {
            kernel,
            roles,
            links: BTreeMap::new(),
            next_link: 0,
            orphans: BTreeMap::new(),
            prepared: BTreeSet::new(),
            requests: Blockage::default(),
            replies: Blockage::default(),
            diverted_packets: 0,
            own_checks: IceChecks::default(),
            inherited_checks: IceChecks::default(),
        }
    }

    pub(super) fn has_links(&self) -> bool {
        !self.links.is_empty()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.links.is_empty() && self.orphans.is_empty() && !self.awaits_calls()
    }

    /// Whether calls may continue through this host at any moment.
    pub(super) fn awaits_calls(&self) -> bool {
        self.inherited_checks.addresses().next().is_some()
    }

    pub(super) fn diverts(&self, flow: Flow) -> bool {
        self.links.values().any(|link| link.has(flow))
    }

    pub(super) fn has_outdated_links(&self) -> bool {
        self.links
            .values()
            .any(|link| link.closed_until.is_none() && self.roles.is_outdated(link.began))
    }

    pub(super) fn connect(
        &mut self,
        keeper: NodeId,
        began: Option<BootTime>,
    ) -> (u64, Arc<Outbox>) {
        let grants = self.roles.grants();
        let outbox = Arc::<Outbox>::default();
        let link = Link {
            keeper,
            began,
            grants,
            outbox: Arc::clone(&outbox),
            flows: BTreeMap::new(),
            version: None,
            sent: None,
            closed_until: None,
        };
        self.next_link += 1;
        self.links.insert(self.next_link, link);
        (self.next_link, outbox)
    }

    /// Closes a link. Its clients will be reset after `until`, unless another link lists them by
    /// then.
    pub(super) fn disconnect(&mut self, id: u64, until: BootTime) {
        if let Some(link) = self.links.get_mut(&id) {
            let is_empty = link.flows.values().all(BTreeSet::is_empty);
            link.closed_until = Some(if is_empty { BootTime::default() } else { until });
        }
    }

    fn remove(&mut self, id: u64, now: BootTime) {
        let link = self.links.remove(&id);
        let lost = self.orphan(link.iter().flat_map(Link::granted_flows), now);
        if self.links.is_empty() {
            self.prepared.clear();
            self.kernel.release();
        } else if let Err(error) = self.kernel.divert(&lost, false) {
            tracing::error!(%error, "the packets of lost connections are still diverted");
        }
    }

    /// Records the connections that no link has any more, and returns them.
    fn orphan(&mut self, flows: impl Iterator<Item = Flow>, now: BootTime) -> Vec<Flow> {
        let lost: Vec<_> = flows.filter(|flow| !self.diverts(*flow)).collect();
        self.orphans.extend(lost.iter().map(|flow| (*flow, now)));
        lost
    }

    /// Applies changed grants to all links. A connection without a grant is reset.
    fn follow_grants(&mut self, now: BootTime) -> io::Result<()> {
        let grants = self.roles.grants();
        if self
            .links
            .values()
            .all(|link| Arc::ptr_eq(&link.grants, &grants))
        {
            return Ok(());
        }

        let before: BTreeSet<_> = self.links.values().flat_map(Link::granted_flows).collect();
        self.links
            .values_mut()
            .for_each(|link| link.grants = Arc::clone(&grants));

        let is_gained =
            |flow: &Flow| self.prepared.contains(&flow.address) && !before.contains(flow);
        let gained: Vec<_> = self
            .links
            .values()
            .flat_map(Link::granted_flows)
            .filter(is_gained)
            .collect();
        let lost = self.orphan(before.into_iter(), now);
        self.kernel.divert(&lost, false)?;
        self.kernel.divert(&gained, true)
    }

    /// Takes a client's packet from this host's kernel.
    pub(super) fn forward(&mut self, header: &TcpHeader, packet: &[u8], now: BootTime) {
        let flow = header.as_request();
        self.requests.record(true);

        // This packet shows a provider's new route before the cluster has confirmed it.
        if self.awaits_calls() && self.roles.may_send(flow.address) {
            self.repeat_checks(flow.address, now);
        }

        if let Some(link) = self
            .links
            .values_mut()
            .rfind(|link| link.closed_until.is_none() && link.has(flow))
        {
            // The first packet shows a new owner sooner than the next tick.
            if link
                .sent
                .as_ref()
                .is_none_or(|status| !status.held.contains(&flow.address))
            {
                link.update_status(&self.roles);
            }
            link.outbox.push(flow, packet.to_vec());
        }
    }

    /// Takes a keeper's message. After an error the link must close.
    pub(super) fn receive(
        &mut self,
        id: u64,
        message: RelayMessage,
        now: BootTime,
    ) -> io::Result<()> {
        self.follow_grants(now)?;
        self.apply(id, &message.changes, now)?;
        self.prepare_addresses()?;
        let Some(link) = self.links.get_mut(&id) else {
            return Ok(());
        };

        for check in message.ice_checks {
            if self.roles.is_known(check.flow.address)
                && link.grants.allow_check(link.keeper, &check)
            {
                self.inherited_checks.insert(check, now);
            }
        }

        link.version = message.version.or(link.version);
        for packet in &message.packets {
            let flow = TcpHeader::parse(packet).map(|header| header.as_reply());
            // The lease is checked for each packet, as for each write of the proxy.
            if let Some(flow) =
                flow.filter(|flow| link.has(*flow) && self.roles.may_send(flow.address))
            {
                self.replies.record(self.kernel.transmit(flow, packet));
            }
        }
        link.update_status(&self.roles);
        Ok(())
    }

    /// Applies a keeper's changes to the list of link `id`, and updates the kernel's diversions to
    /// match. An error may leave the changes partly applied, and the link must then close.
    fn apply(&mut self, id: u64, changes: &[(Flow, FlowChange)], now: BootTime) -> io::Result<()> {
        if changes.is_empty() {
            return Ok(());
        }
        let Some(link) = self.links.get_mut(&id) else {
            return Ok(());
        };

        let mut touched = Vec::new();
        for (flow, change) in changes {
            // No real connection mixes IPv4 and IPv6, so the message is invalid.
            if flow.address.is_ipv4() != flow.tuple.client.is_ipv4() {
                return Err(io::Error::other(
                    "a connection has addresses of two families",
                ));
            }

            let tuples = link.flows.entry(flow.address).or_default();
            match change {
                FlowChange::Added => tuples.insert(flow.tuple),
                FlowChange::Closed | FlowChange::Aborted => tuples.remove(&flow.tuple),
            };

            // The connection stays in the list without effect, because its grant may still arrive.
            if !link.grants.allow_flow(link.keeper, *flow) {
                continue;
            }

            // The client of a closed connection knows of the end. An aborted connection was given
            // up by the keeper, so `tick` must reset its client.
            match change {
                FlowChange::Aborted => self.orphans.insert(*flow, now),
                FlowChange::Added | FlowChange::Closed => self.orphans.remove(flow),
            };

            // If the address has no kernel rules yet, `prepare_addresses` diverts the whole list
            // later.
            if self.prepared.contains(&flow.address) {
                touched.push(*flow);
            }
        }

        if link.flows.values().map(BTreeSet::len).sum::<usize>() > FLOWS_MAX {
            return Err(io::Error::other(format!(
                "a node lists more than {FLOWS_MAX} connections"
            )));
        }

        // Another link may still list a connection that this one has dropped.
        let (listed, unlisted): (Vec<_>, Vec<_>) =
            touched.into_iter().partition(|flow| self.diverts(*flow));
        self.kernel.divert(&listed, true)?;
        self.kernel.divert(&unlisted, false)
    }

    /// Begins to divert each listed address for which this node is a candidate. A starting node
    /// learns that late.
    fn prepare_addresses(&mut self) -> io::Result<()> {
        let listed = self.links.values().flat_map(Link::granted_addresses);
        let is_due =
            |address: &IpAddr| !self.prepared.contains(address) && self.roles.is_known(*address);
        for address in listed.filter(is_due).collect::<BTreeSet<_>>() {
            self.kernel.prepare(address)?;
            let flows = self
                .links
                .values()
                .flat_map(Link::granted_flows)
                .filter(|flow| flow.address == address);
            self.kernel.divert(&flows.collect::<Vec<_>>(), true)?;
            self.prepared.insert(address);
        }
        Ok(())
    }

    /// Updates the keepers, and resets the clients of lost connections at the addresses that this
    /// node holds.
    pub(super) fn tick(&mut self, now: BootTime) {
        self.remove_closed_links(now);

        // A status confirms that the kernel diverts the list, so none is sent after an error.
        // `receive` runs the same two steps, and an error there closes the link.
        if self
            .follow_grants(now)
            .and_then(|()| self.prepare_addresses())
            .is_ok()
        {
            self.links
                .values_mut()
                .for_each(|link| link.update_status(&self.roles));
        }

        self.resume_calls(now);

        self.reset_orphans(now);
    }

    /// Removes each closed link whose keeper has had the time to open another.
    fn remove_closed_links(&mut self, now: BootTime) {
        let is_over = |link: &Link| link.closed_until.is_some_and(|until| now >= until);
        for id in self
            .links
            .iter()
            .filter(|(_, link)| is_over(link))
            .map(|(id, _)| *id)
            .collect::<Vec<_>>()
        {
            self.remove(id, now);
        }
    }

    /// Repeats the ICE checks from the handover of each address that is here now, so that its calls
    /// continue through this host.
    fn resume_calls(&mut self, now: BootTime) {
        self.inherited_checks.expire(now);
        let held = self
            .inherited_checks
            .addresses()
            .filter(|address| self.roles.holds(*address));
        for address in held.collect::<Vec<_>>() {
            self.repeat_checks(address, now);
        }
    }

    /// Resets the clients of the orphans at the addresses that this node holds. Other orphans are
    /// forgotten after [`ORPHAN_TIME`].
    fn reset_orphans(&mut self, now: BootTime) {
        // `None` marks an address that is not held here. Its orphans wait for it to arrive.
        let mut clients_to_reset: BTreeMap<IpAddr, Option<Vec<_>>> = BTreeMap::new();
        self.orphans.retain(|flow, lost_at| {
            let clients = clients_to_reset
                .entry(flow.address)
                .or_insert_with(|| self.roles.holds(flow.address).then(Vec::new));
            if let Some(clients) = clients {
                clients.push(flow.tuple);
                return false;
            }
            now.since(*lost_at) < ORPHAN_TIME
        });

        for (address, clients) in clients_to_reset
            .into_iter()
            .filter_map(|(address, clients)| Some((address, clients?)))
        {
            let roles = self.roles.clone();
            self.kernel
                .reset(address, clients, Box::new(move || roles.holds(address)));
        }
    }

    fn repeat_checks(&mut self, address: IpAddr, now: BootTime) {
        let checks = self.inherited_checks.take(address);
        // The next move may come before the clients' next checks.
        for check in &checks {
            self.own_checks.insert(check.clone(), now);
        }
        if !checks.is_empty() {
            self.kernel.repeat(checks);
        }
    }

    /// Returns whether this host drops the relayed packets. It then tells the keepers, which give
    /// their connections up.
    pub(super) fn review_blockage(&mut self, now: BootTime) -> bool {
        let diverted = self.kernel.diverted_packets();
        let diverted_before = std::mem::replace(&mut self.diverted_packets, diverted);
        if diverted > diverted_before {
            self.requests.record(false);
        }

        let are_requests_blocked = self.requests.review(now);
        let are_replies_blocked = self.replies.review(now);
        if !are_requests_blocked && !are_replies_blocked {
            return false;
        }

        for link in self.links.values() {
            link.outbox
                .write(|message| message.delivers.extend([(RelayEnd::Owner, false)]));
        }
        true
    }

    /// Restores the rules that another program has removed.
    pub(super) fn repair(&self) {
        let of_each_family = [IpAddr::is_ipv4, IpAddr::is_ipv6]
            .map(|is| self.prepared.iter().find(|address| is(address)));
        for address in of_each_family.into_iter().flatten() {
            if let Err(error) = self.kernel.prepare(*address) {
                tracing::debug!(%error, "restoring the relay's rules failed");
            }
        }
    }
}
