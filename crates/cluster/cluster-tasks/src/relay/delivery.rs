//! Judges whether the packets of kept connections arrive. A living link does not prove that.
//!
//! Silence alone is no evidence, because a client may be asleep. The keeper therefore probes quiet
//! clients, whose kernels answer even if their programs read nothing. It gives connections up only
//! for one of these verdicts:
//!
//! | observation | given up |
//! |---|---|
//! | one end repeats a segment, while the client is heard and the receiver has room | that connection |
//! | the same, and no other client answers meanwhile | all |
//! | probed sockets send nothing | all |
//! | clients were heard just before the move, and none has answered since | all |
//! | clients at several addresses have stopped together, and stay silent | all, without blaming a host |
//!
//! The *way* is the packets' whole path between the clients and the sockets.
//!
//! Any packet from a client makes that client *heard*. An *answer* acknowledges new data or a
//! recent packet, and so shows that both directions work.

use super::packet::TcpHeader;
use std::time::Duration;
use twinsite_model::BootTime;

/// A bare acknowledgement within this time after a socket's packet is its answer.
const ANSWER_TIME: Duration = Duration::from_secs(2);
/// The repetitions of a segment that show a fault, and the time over which a fault must show.
const REPEATS_MAX: u32 = 4;
const EVIDENCE_TIME: Duration = Duration::from_millis(2_500);
/// Time after a move in which answers to the former owner's packets still arrive.
const LATE_ANSWERS: Duration = Duration::from_millis(250);
/// Time without an answer until the first probe, and until a verdict. The latter precedes a
/// client's fifth repetition.
const PROBE_AFTER: Duration = Duration::from_secs(2);
const VERDICT_AFTER: Duration = Duration::from_millis(4_500);
/// Linux answers one probe in half a second.
const PROBE_INTERVAL: Duration = Duration::from_millis(600);
/// The connections in one round of probes.
pub(super) const SAMPLE: usize = 32;
/// Time in which repetitions cause at most one round of probes. More would add to an overload that
/// delays all packets.
const REPEAT_ROUND: Duration = Duration::from_millis(50);
/// Silence after which all connections end, if clients at this many addresses were heard in the
/// time before. It exceeds the time in which the cluster replaces an owner that has lost its
/// uplink.
const SILENCE_MAX: Duration = Duration::from_secs(12);
const SILENT_ADDRESSES: usize = 3;
const HEARD_LATELY: Duration = Duration::from_mins(1);
/// Time for which acknowledged data must be followed by no fault, until the way counts as proven.
const PROOF_TIME: Duration = Duration::from_secs(5);

/// A host on the way of kept connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RelayEnd {
    Keeper,
    Owner,
}

/// The packets of one end of a connection.
#[derive(Debug, Default)]
struct Sender {
    sent_at: Option<BootTime>,
    acknowledged: Option<u32>,
    is_full: bool,
    /// The sequence number and the time of the last segment with data.
    segment: Option<(u32, BootTime)>,
    /// The counted repetitions of that segment, and the time of the first.
    repeats: Option<(u32, BootTime)>,
}

impl Sender {
    /// Records a packet. If it repeats the last segment, returns the time at which that was last
    /// sent.
    fn record(&mut self, header: &TcpHeader, now: BootTime) -> Option<BootTime> {
        self.sent_at = Some(now);
        self.is_full = header.window == 0;
        if !self.has_acknowledged(header.acknowledged) {
            self.acknowledged = Some(header.acknowledged);
        }

        // Some systems probe with one byte.
        if header.data_bytes <= 1 {
            return None;
        }

        let previous = self.segment.replace((header.sequence, now));
        if let Some((sequence, sent_at)) = previous
            && sequence == header.sequence
        {
            return Some(sent_at);
        }

        self.repeats = None;
        None
    }

    fn count_repeat(&mut self, now: BootTime, steady_since: BootTime) {
        let (count, since) = self
            .repeats
            .filter(|(_, since)| *since >= steady_since)
            .unwrap_or((0, now));
        self.repeats = Some((count + 1, since));
    }

    fn has_acknowledged(&self, sequence: u32) -> bool {
        self.acknowledged
            .is_some_and(|known| known.wrapping_sub(sequence).cast_signed() > 0)
    }

    /// If this end repeats a segment in vain, returns since when, and whether `receiver` has
    /// acknowledged it.
    fn stall(&self, receiver: &Self) -> Option<(BootTime, bool)> {
        let (sequence, last) = self.segment?;
        let (count, since) = self.repeats?;
        (count >= REPEATS_MAX && last.since(since) >= EVIDENCE_TIME)
            .then(|| (since, receiver.has_acknowledged(sequence)))
    }
}

/// The evidence about one connection.
#[derive(Debug, Default)]
pub(super) struct FlowDelivery {
    socket: Sender,
    client: Sender,
    /// Time of the socket's last packet that was no probe.
    replied_at: Option<BootTime>,
}

impl FlowDelivery {
    /// Records a socket's packet. Returns whether a probe must ask for the client, as it does after
    /// a repetition.
    pub(super) fn record_reply(
        &mut self,
        header: &TcpHeader,
        path: &mut PathDelivery,
        now: BootTime,
    ) -> bool {
        path.unsent_since = None;

        // A probe has an old sequence number, so the client ignores what it acknowledges.
        let is_probe = header.data_bytes == 0 && self.client.has_acknowledged(header.sequence);
        if !is_probe {
            self.replied_at = Some(now);
        }

        let Some(sent_before) = self.socket.record(header, now) else {
            return false;
        };
        // No probe has followed the original.
        let is_heard = self.socket.repeats.is_none() || self.client.sent_at >= Some(sent_before);
        if is_heard && !self.client.is_full {
            self.socket.count_repeat(now, path.steady_since);
        }
        path.allows_probe(now)
    }

    pub(super) fn record_request(
        &mut self,
        header: &TcpHeader,
        path: &mut PathDelivery,
        now: BootTime,
    ) {
        let before = self.client.acknowledged;
        if self.client.record(header, now).is_some() && !self.socket.is_full {
            path.repeated_at = Some(now);
            self.client.count_repeat(now, path.steady_since);
        }

        let has_new_data = before.is_some() && before != self.client.acknowledged;
        if has_new_data {
            self.client.repeats = None;
        }

        let was_asked = self
            .socket
            .sent_at
            .is_some_and(|at| now.since(at) < ANSWER_TIME);
        path.heard_at = Some(now);
        if has_new_data || (was_asked && header.data_bytes == 0) {
            path.record_answer(now, has_new_data);
        }
    }

    /// If the connection is stuck, returns since when, and the end at which its packets are lost.
    pub(super) fn stall(&self) -> Option<(BootTime, RelayEnd)> {
        let end = |is_keeper| {
            if is_keeper {
                RelayEnd::Keeper
            } else {
                RelayEnd::Owner
            }
        };
        let replies = self
            .socket
            .stall(&self.client)
            .map(|(since, has_arrived)| (since, end(has_arrived)));

        replies.or_else(|| {
            // The segment may have arrived before the fault began. Only a reply to a repetition
            // shows that the client's packets still reach the socket.
            let (since, has_arrived) = self.client.stall(&self.socket)?;
            let reaches_socket = has_arrived && self.replied_at >= Some(since);
            Some((since, end(!reaches_socket)))
        })
    }

    pub(super) fn was_heard_lately(&self, now: BootTime) -> bool {
        self.client
            .sent_at
            .is_some_and(|at| now.since(at) < HEARD_LATELY)
    }
}

/// A conclusion about all connections of an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Packets pass in both directions. The keeper reports that, which can clear a host's fault.
    Proven,
    /// No packets pass, so the keeper aborts the connections. The value names the host that loses
    /// the packets, if the evidence shows one.
    Broken(Option<RelayEnd>),
}

/// The evidence about the way of an address's connections, since it last changed.
#[derive(Debug, Default)]
pub(super) struct PathDelivery {
    moved_at: BootTime,
    /// Time since which the link has passed packets without a break.
    steady_since: BootTime,
    /// Whether a client was heard just before the move, and none has answered since.
    has_stopped_with_move: bool,
    heard_at: Option<BootTime>,
    answered_at: Option<BootTime>,
    /// Time at which a client last repeated a segment.
    repeated_at: Option<BootTime>,
    probed_at: Option<BootTime>,
    /// The start of the present round of probes after repetitions, and their number in it.
    repeat_round: (BootTime, usize),
    /// Time of the first probe after the sockets' last packet.
    unsent_since: Option<BootTime>,
    /// Time at which a client first acknowledged data.
    delivered_at: Option<BootTime>,
    is_proven: bool,
    /// The end at which packets were lost, since the last handover began.
    pub(super) fault: Option<RelayEnd>,
}

impl PathDelivery {
    /// Starts again, because another host relays now.
    pub(super) fn record_move(&mut self, now: BootTime) {
        let has_stopped_with_move = self
            .heard_at
            .is_some_and(|at| now.since(at) < EVIDENCE_TIME);
        let heard_at = self.heard_at;
        *self = Self {
            moved_at: now,
            steady_since: now,
            has_stopped_with_move,
            heard_at,
            ..Self::default()
        };
    }

    /// Discards the signs of a fault, because the link explains them.
    pub(super) const fn record_break(&mut self, now: BootTime) {
        self.steady_since = now;
        self.unsent_since = None;
    }

    /// Discards the signs of a fault and of a working way, because other connections are about to
    /// use the way. They must have their own time to answer.
    pub(super) const fn record_handover(&mut self, now: BootTime) {
        self.record_break(now);
        self.delivered_at = None;
        self.fault = None;
    }

    fn allows_probe(&mut self, now: BootTime) -> bool {
        let (began, count) = self.repeat_round;
        self.repeat_round = if now.since(began) < REPEAT_ROUND {
            (began, count + 1)
        } else {
            (now, 1)
        };
        self.repeat_round.1 <= SAMPLE
    }

    fn record_answer(&mut self, now: BootTime, has_new_data: bool) {
        if now >= self.moved_at + LATE_ANSWERS {
            self.answered_at = Some(now);
            self.has_stopped_with_move = false;
            self.delivered_at = self.delivered_at.or_else(|| has_new_data.then_some(now));
        }
    }

    /// Records a round of probes. `is_sent` is false if no socket could send one.
    pub(super) fn record_probes(&mut self, now: BootTime, is_sent: bool) {
        self.probed_at = Some(now);
        if !is_sent {
            self.unsent_since = None;
        } else if self.unsent_since.is_none() {
            self.unsent_since = Some(now);
        }
    }

    /// Returns whether a stuck connection blames a host. One that stalls alone, long after the
    /// move, may have a bad line.
    pub(super) fn record_stall(&mut self, since: BootTime, end: RelayEnd, is_shared: bool) -> bool {
        let is_blamed =
            end == RelayEnd::Keeper || since < self.moved_at + VERDICT_AFTER || is_shared;
        if is_blamed {
            self.fault = Some(end);
        }
        is_blamed
    }

    /// Whether no client has answered since this time.
    pub(super) fn is_silent_since(&self, time: BootTime) -> bool {
        self.answered_at < Some(time)
    }

    fn silence(&self, now: BootTime) -> Duration {
        now.since(self.answered_at.unwrap_or_default().max(self.steady_since))
    }

    /// Returns the number of connections to probe now. One is enough as long as it answers.
    pub(super) fn probes_due(&self, now: BootTime) -> usize {
        if now < self.moved_at + LATE_ANSWERS
            || self
                .probed_at
                .is_some_and(|at| now.since(at) < PROBE_INTERVAL)
        {
            0
        } else if self.answered_at <= self.repeated_at
            || self.silence(now) >= PROBE_AFTER + PROBE_INTERVAL
        {
            SAMPLE
        } else {
            usize::from(self.silence(now) >= PROBE_AFTER)
        }
    }

    /// Judges whether the address's packets pass the relay. Returns each verdict once, and `None`
    /// while there is no new one. The caller must first record any due probes with the same `now`.
    /// `heard_addresses` counts the IP addresses of the clients heard within `HEARD_LATELY`.
    pub(super) fn judge(
        &mut self,
        now: BootTime,
        heard_addresses: impl FnOnce() -> usize,
    ) -> Option<Verdict> {
        let silence = self.silence(now);
        // The silence is too short to show a fault. The way is proven, once, when clients still
        // answer `PROOF_TIME` after they first acknowledged data.
        if silence < VERDICT_AFTER {
            let has_lasted = self
                .delivered_at
                .is_some_and(|at| self.answered_at >= Some(at + PROOF_TIME));
            if has_lasted && self.fault.is_none() && !self.is_proven {
                self.is_proven = true;
                return Some(Verdict::Proven);
            }
            return None;
        }

        // Counting the addresses visits all connections, so it happens once in a round of probes.
        let has_just_probed = self.probed_at == Some(now);
        let blamed_end = if self
            .unsent_since
            .is_some_and(|since| now.since(since) >= EVIDENCE_TIME)
        {
            // The probed sockets send nothing, so the packets are lost on this host.
            Some(RelayEnd::Keeper)
        } else if self.has_stopped_with_move {
            // The clients fell silent with the move, so the packets are lost at the new owner.
            Some(RelayEnd::Owner)
        } else if silence >= SILENCE_MAX && has_just_probed && heard_addresses() >= SILENT_ADDRESSES
        {
            // Several clients have stopped together, which blames neither host.
            None
        } else {
            // The clients may only be asleep.
            return None;
        };

        // The evidence starts afresh, so that the next call does not repeat this verdict.
        self.record_break(now);
        self.has_stopped_with_move = false;
        Some(Verdict::Broken(blamed_end))
    }
}

#[cfg(test)]
mod tests;
