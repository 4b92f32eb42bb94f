//! One connection between two models of TCP, with packets lost at one place.

use super::*;
use crate::relay::packet::model_packet;
use crate::relay::tests::flow;

const STEP: Duration = Duration::from_millis(50);
const MOVE_STEP: u32 = 100;
const DATA_BYTES: u32 = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Loss {
    Nowhere,
    OwnerInput,
    OwnerOutput,
    /// Only packets with data, as on a path with a small MTU.
    OwnerOutputOfData,
    KeeperInput,
    KeeperOutput,
    /// The client is asleep.
    Client,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Traffic {
    Idle,
    Upload,
    Download,
    /// The client reads nothing, and drops the data that exceeds its buffer.
    Unread,
}

struct Connection {
    flow: FlowDelivery,
    path: PathDelivery,
    traffic: Traffic,
    loss: Loss,
    now: BootTime,
    /// The data that the receiver has, and the part of it that the sender knows to have arrived.
    received: u32,
    confirmed: u32,
}

impl Connection {
    fn new(traffic: Traffic, loss: Loss) -> Self {
        Self {
            flow: FlowDelivery::default(),
            path: PathDelivery::default(),
            traffic,
            loss,
            now: BootTime::default(),
            received: 0,
            confirmed: 0,
        }
    }

    fn header(&self, is_reply: bool, has_data: bool) -> TcpHeader {
        let mut header = TcpHeader::parse(&model_packet(flow(1), is_reply, 0x10)).unwrap();
        let is_sender = is_reply != (self.traffic == Traffic::Upload);
        (header.sequence, header.acknowledged) = if is_sender {
            (self.confirmed, 0)
        } else {
            (0, self.received)
        };
        header.window = u16::from(is_reply || self.traffic != Traffic::Unread);
        header.data_bytes = if has_data { DATA_BYTES as usize } else { 0 };
        header
    }

    /// Sends a packet from the socket, and returns whether it reaches the client.
    fn reply(&mut self, has_data: bool) -> bool {
        self.reply_with(&self.header(true, has_data))
    }

    fn reply_with(&mut self, header: &TcpHeader) -> bool {
        if self.loss == Loss::KeeperOutput {
            return false;
        }
        if self.flow.record_reply(header, &mut self.path, self.now) {
            self.probe();
        }

        let has_data = header.data_bytes > 0;
        !(matches!(self.loss, Loss::OwnerOutput | Loss::Client)
            || has_data && self.loss == Loss::OwnerOutputOfData)
    }

    /// Sends a packet from the client, and returns whether it reaches the socket.
    fn request(&mut self, has_data: bool) -> bool {
        if matches!(self.loss, Loss::OwnerInput | Loss::Client) {
            return false;
        }
        self.flow
            .record_request(&self.header(false, has_data), &mut self.path, self.now);
        self.loss != Loss::KeeperInput
    }

    /// Sends a window probe, which has an old sequence number and so confirms no data.
    fn probe(&mut self) {
        let mut header = self.header(true, false);
        header.sequence = header.sequence.wrapping_sub(1);

        let _is_answered = self.reply_with(&header) && self.request(false);
    }

    /// Sends the next or the unconfirmed segment, and returns whether it is confirmed.
    fn send_data(&mut self) -> bool {
        type Send = fn(&mut Connection, bool) -> bool;

        let (there, back): (Send, Send) = if self.traffic == Traffic::Upload {
            (Self::request, Self::reply)
        } else {
            (Self::reply, Self::request)
        };
        if !there(self, true) {
            return false;
        }

        if self.traffic != Traffic::Unread {
            self.received = self.confirmed + DATA_BYTES;
        }

        let is_confirmed = back(self, false) && self.received > self.confirmed;
        if is_confirmed {
            self.confirmed = self.received;
        }
        is_confirmed
    }
}

/// Runs for two minutes. Returns the time from the loss until the connection is given up, with the
/// blamed end.
fn outcome(
    traffic: Traffic,
    loss: Loss,
    lost_steps: std::ops::Range<u32>,
) -> Option<(Duration, Option<RelayEnd>)> {
    let mut it = Connection::new(traffic, loss);
    let mut send_step = 0;
    let mut pause = 4;

    for step in 0..2_400 {
        it.now = BootTime(step * STEP);
        it.loss = if lost_steps.contains(&step) {
            loss
        } else {
            Loss::Nowhere
        };
        if step == MOVE_STEP {
            it.path.record_move(it.now);
        }

        if traffic != Traffic::Idle && step >= send_step {
            (send_step, pause) = if it.send_data() {
                (step + 2, 4)
            } else {
                (step + pause, 2 * pause)
            };
        }

        if it.path.probes_due(it.now) > 0 {
            it.path.record_probes(it.now, true);
            it.probe();
        }

        let blamed = match (it.flow.stall(), it.path.judge(it.now, || 1)) {
            (Some((since, end)), _) => it.path.record_stall(since, end, false).then_some(end),
            (None, Some(Verdict::Broken(end))) => end,
            (None, _) => continue,
        };
        return Some((step.saturating_sub(lost_steps.start) * STEP, blamed));
    }
    None
}

#[test]
fn a_loss_that_begins_with_the_move_is_found_and_located() {
    use {Loss::*, Traffic::*};

    let cases = [
        (
            OwnerInput,
            &[Idle, Upload, Download, Unread][..],
            RelayEnd::Owner,
        ),
        (
            OwnerOutput,
            &[Idle, Upload, Download, Unread],
            RelayEnd::Owner,
        ),
        (OwnerOutputOfData, &[Download], RelayEnd::Owner),
        (KeeperInput, &[Upload, Download], RelayEnd::Keeper),
        (
            KeeperOutput,
            &[Idle, Upload, Download, Unread],
            RelayEnd::Keeper,
        ),
    ];

    for (loss, kinds, end) in cases {
        for traffic in kinds {
            let found = outcome(*traffic, loss, MOVE_STEP..u32::MAX);
            let is_right =
                found.is_some_and(|(after, blamed)| after.as_secs() < 5 && blamed == Some(end));
            assert!(is_right, "{loss:?}, {traffic:?}: {found:?}");
        }
    }
}

/// The client repeats data that the socket already has, and the keeper's probes show that.
#[test]
fn an_acknowledgement_that_the_move_lost_does_not_change_the_blamed_end() {
    for (loss, end) in [
        (Loss::KeeperInput, RelayEnd::Keeper),
        (Loss::OwnerOutput, RelayEnd::Owner),
    ] {
        let mut upload = Connection::new(Traffic::Upload, Loss::OwnerOutput);
        assert!(!upload.send_data());
        assert!(upload.received > upload.confirmed);

        upload.loss = loss;
        for second in 1..=REPEATS_MAX {
            upload.now = BootTime(Duration::from_secs(second.into()));
            upload.send_data();
            upload.probe();
        }

        let blamed = upload.flow.stall().map(|(_, end)| end);
        assert_eq!(blamed, Some(end), "{loss:?}");
    }
}

#[test]
fn a_later_loss_is_found_while_the_client_is_heard() {
    for loss in [Loss::OwnerOutput, Loss::KeeperInput, Loss::KeeperOutput] {
        let found = outcome(Traffic::Upload, loss, 1_000..u32::MAX);
        // or else it is the client's own line
        let blamed = (loss != Loss::OwnerOutput).then_some(RelayEnd::Keeper);
        assert!(
            found.is_some_and(|(after, end)| after.as_secs() < 5 && end == blamed),
            "{loss:?}: {found:?}"
        );
    }
}

#[test]
fn a_client_that_sleeps_or_does_not_read_keeps_its_connection() {
    for traffic in [
        Traffic::Idle,
        Traffic::Upload,
        Traffic::Download,
        Traffic::Unread,
    ] {
        for asleep in [
            0..0,
            20..1_300,
            MOVE_STEP + 10..1_300,
            1_000..2_200,
            1_000..u32::MAX,
        ] {
            assert_eq!(
                outcome(traffic, Loss::Client, asleep.clone()),
                None,
                "{traffic:?}, {asleep:?}"
            );
        }
    }
}

#[test]
fn only_acknowledged_data_without_a_fault_proves_a_way() {
    let proofs = |has_new_data, fault| {
        let mut path = PathDelivery {
            fault,
            ..PathDelivery::default()
        };
        let verdicts = (1..20).filter_map(|second| {
            let now = BootTime(Duration::from_secs(second));
            path.record_answer(now, has_new_data);
            path.judge(now, || 1)
        });
        verdicts.collect::<Vec<_>>()
    };
    assert_eq!(proofs(true, None), [Verdict::Proven]);
    assert_eq!(
        [proofs(false, None), proofs(true, Some(RelayEnd::Keeper))],
        [[]; 2]
    );
}

#[test]
fn a_silence_at_several_addresses_ends_the_connections_and_blames_no_host() {
    for (addresses, verdict) in [(2, None), (3, Some(Verdict::Broken(None)))] {
        let mut path = PathDelivery::default();
        let now = BootTime(SILENCE_MAX);
        path.record_probes(now, false);
        assert_eq!(path.judge(now, || addresses), verdict);
    }
}

#[test]
fn repetitions_of_many_connections_cause_few_probes() {
    let mut path = PathDelivery::default();
    let mut header = TcpHeader::parse(&model_packet(flow(1), true, 0x10)).unwrap();
    header.data_bytes = DATA_BYTES as usize;
    for second in 1..3 {
        let now = BootTime(Duration::from_secs(second));
        let asks_for_probe = |_: &u32| {
            let mut connection = FlowDelivery::default();
            connection.record_reply(&header, &mut path, now);
            connection.record_reply(&header, &mut path, now)
        };
        assert_eq!((0..9_000).filter(asks_for_probe).count(), SAMPLE);
    }
}
