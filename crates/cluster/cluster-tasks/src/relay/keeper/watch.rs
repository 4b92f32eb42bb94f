//! Watches a keeper's links and clients, and gives up the connections whose packets do not arrive.

use super::{FlowState, Keeper};
use crate::relay::delivery::{RelayEnd, SAMPLE, Verdict};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Bound;
use std::time::Duration;
use twinsite_model::BootTime;

/// The silence or delay at which a link counts as broken. A short timeout lowers it.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// The connections whose common silence blames a host. Fewer may be those of one client on a bad
/// line.
const SHARED_FLOWS_MIN: usize = 3;
const UNDELIVERED: &str = "their packets do not arrive";

impl Keeper {
    /// Sends the probes that are due, and acts on the verdict about each address.
    pub(in crate::relay) fn watch(&mut self, now: BootTime, timeout: Duration) {
        let silence_max = SILENCE_MAX.min(timeout / 3);
        for link in self.links.values_mut() {
            link.is_silent = link.heard_at.is_some_and(|at| now.since(at) > silence_max);
        }
        for address in self.addresses().collect::<Vec<_>>() {
            self.watch_address(address, now);
        }
    }

    /// Probes the clients of one address, and acts on the verdict about their packets. It tells the
    /// hosts on the way whether packets pass them, and aborts the connections if none do.
    fn watch_address(&mut self, address: IpAddr, now: BootTime) {
        let Some(path) = self.paths.get_mut(&address) else {
            return;
        };

        // A missing, silent or congested link explains the clients' silence, so the evidence is
        // discarded.
        let link = path.link().and_then(|id| self.links.get(&id));
        if link.is_none_or(|link| link.is_silent || link.outbox.is_late(now, SILENCE_MAX)) {
            return path.delivery.record_break(now);
        }

        let count = path.delivery.probes_due(now);
        self.probe(address, count, now);

        // One silent client may be asleep. So `judge` asks at how many IP addresses clients were
        // heard lately, before it takes a long silence for a fault.
        let heard_addresses = || {
            let flows = self
                .flows
                .iter()
                .filter(|(flow, kept)| flow.address == address && kept.state == FlowState::Bound);
            let heard = flows.filter(|(_, kept)| kept.delivery.was_heard_lately(now));
            heard
                .map(|(flow, _)| flow.tuple.client)
                .collect::<BTreeSet<_>>()
                .len()
        };

        match self
            .paths
            .get_mut(&address)
            .and_then(|path| path.delivery.judge(now, heard_addresses))
        {
            // Clients have kept answering through the relay, which can clear a host's earlier
            // fault.
            Some(Verdict::Proven) => {
                self.report_delivery(address, RelayEnd::Keeper, true);
                self.report_delivery(address, RelayEnd::Owner, true);
            }
            Some(Verdict::Broken(blamed_end)) => {
                // A host is blamed only while a connection is still open, because ended ones are
                // silent anyway. A wrong blame would keep the next move from keeping its
                // connections.
                if let Some(end) = blamed_end
                    && self.has_open_connection(address)
                    && let Some(path) = self.paths.get_mut(&address)
                {
                    // With a fault, this path can no longer become `Proven` and clear the blame.
                    path.delivery.fault = Some(end);
                    self.report_delivery(address, end, false);
                }
                self.abort(|flow| flow.address == address, UNDELIVERED);
            }
            None => {}
        }
    }

    fn has_open_connection(&self, address: IpAddr) -> bool {
        let mut own = self
            .flows
            .iter()
            .filter(|(flow, _)| flow.address == address);
        own.any(|(_, kept)| kept.state == FlowState::Bound && kept.socket.is_open())
    }

    /// Makes a new handover independent of the earlier ones. The silence of their connections must
    /// not abort its own, and a fault that they showed may have been repaired.
    pub(in crate::relay) fn forget_evidence(&mut self, address: IpAddr, now: BootTime) {
        if let Some(path) = self.paths.get_mut(&address) {
            path.delivery.record_handover(now);
        }
    }

    /// Asks some clients for a sign of life, so that a silence after the move is evidence.
    pub(in crate::relay) fn probe_before_move(&mut self, address: IpAddr, now: BootTime) {
        self.probe(address, SAMPLE, now);
    }

    /// Probes the next connections in turn. A whole sample also has the one that was heard last.
    fn probe(&mut self, address: IpAddr, count: usize, now: BootTime) {
        if count == 0 {
            return;
        }
        let Some(path) = self.paths.get_mut(&address) else {
            return;
        };

        let later = self.flows.range((
            path.last_probed.map_or(Bound::Unbounded, Bound::Excluded),
            Bound::Unbounded,
        ));
        let in_turn = later.chain(&self.flows).take(self.flows.len());
        let in_turn = in_turn
            .filter(|(flow, kept)| flow.address == address && kept.state == FlowState::Bound);
        let mut is_sent = false;
        for (flow, kept) in in_turn.take(count) {
            path.last_probed = Some(*flow);
            is_sent |= kept.socket.probe();
        }

        let last_heard = path.last_heard.and_then(|flow| self.flows.get(&flow));
        if count == SAMPLE
            && let Some(kept) = last_heard
            && kept.state == FlowState::Bound
        {
            is_sent |= kept.socket.probe();
        }
        path.delivery.record_probes(now, is_sent);
    }

    /// Gives up the connections that repeat a segment in vain, and all of an address if no other
    /// client answers.
    pub(in crate::relay) fn abort_stalled(&mut self) {
        let bound = self.flows.iter().filter(|(_, kept)| kept.is_bound());
        let stalled: BTreeMap<_, _> = bound
            .filter_map(|(flow, kept)| Some((*flow, kept.delivery.stall()?)))
            .collect();
        let mut silent = BTreeSet::new();
        for (flow, (since, end)) in &stalled {
            let Some(path) = self.paths.get_mut(&flow.address) else {
                continue;
            };

            let is_silent = path.delivery.is_silent_since(*since);
            if is_silent {
                silent.insert(flow.address);
            }

            let is_shared = is_silent
                && self
                    .flows
                    .keys()
                    .filter(|it| it.address == flow.address)
                    .nth(SHARED_FLOWS_MIN - 1)
                    .is_some();
            if path.delivery.record_stall(*since, *end, is_shared) {
                self.report_delivery(flow.address, *end, false);
            }
        }

        self.abort(
            |flow| stalled.contains_key(flow) || silent.contains(&flow.address),
            UNDELIVERED,
        );
    }

    /// Gives up the connections that pass a forwarder whose host drops their packets.
    pub(super) fn abort_served_by(&mut self, link: u64) {
        let served = self
            .paths
            .iter_mut()
            .filter(|(_, path)| path.link() == Some(link));
        let mut addresses = Vec::new();
        for (address, path) in served {
            path.delivery.fault = Some(RelayEnd::Owner);
            addresses.push(*address);
        }
        self.abort(|flow| addresses.contains(&flow.address), UNDELIVERED);
    }

    /// Tells the node at one end whether packets pass it. After a reload, another process is the
    /// keeper's node.
    fn report_delivery(&self, address: IpAddr, end: RelayEnd, delivers: bool) {
        let served = self.paths.get(&address).and_then(super::ReplyPath::link);
        for (_, link) in self
            .links
            .iter()
            .filter(|(id, _)| end == RelayEnd::Keeper || Some(**id) == served)
        {
            link.outbox
                .write(|message| message.delivers.extend([(end, delivers)]));
        }
    }
}
