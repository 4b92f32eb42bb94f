//! Real Socket.IO clients and instances in a lab, when the owner's host is silently disconnected.
//! All clients soon return to their rooms, because the next owner resets their dead connections.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test's helpers end the test, and print measurements"
)]

use parking_lot::Mutex;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant, SystemTime};
use twinsite_drill::scenario::topology::{ClusterShape, NetworkMode, StoreChoice};
use twinsite_lab::layout::Layout;
use twinsite_model::Profile;
use twinsite_tests::{PersistentLab, SocketIo, lab_is_possible, retry, time_limit};

const SOON: Duration = Duration::from_secs(60);
const ROOMS: usize = 6;
const PARTICIPANTS: usize = 24;
/// The lease of `wan`, and 3 s for the client's reconnection.
const GAP_MAX_MS: u64 = 6_000;

/// An event that a participant reports.
#[derive(Debug, Clone, Deserialize)]
struct Event {
    at_ms: u64,
    peer: usize,
    room: usize,
    #[serde(flatten)]
    what: EventKind,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "event")]
enum EventKind {
    Connected { instance: String },
    Heard { from: usize, instance: String },
    Disconnected { reason: String },
}

impl Event {
    fn instance(&self) -> Option<&str> {
        match &self.what {
            EventKind::Connected { instance } | EventKind::Heard { instance, .. } => Some(instance),
            EventKind::Disconnected { .. } => None,
        }
    }

    fn is_connected(&self) -> bool {
        matches!(self.what, EventKind::Connected { .. })
    }
}

/// A lab whose meeting instances are on Socket.IO.
struct Service {
    lab: PersistentLab,
    layout: Layout,
}

impl Service {
    fn start(programs: &SocketIo, tickle_acks: &str) -> Self {
        let options = [
            "--nodes-per-site",
            "1",
            "--instances-per-site",
            "2",
            "--meeting-program",
            &programs.meeting(),
        ];
        let lab = PersistentLab::up(
            "socketio",
            &options,
            &[("TWINSITE_TICKLE_ACKS", tickle_acks)],
        );

        let shape = ClusterShape {
            nodes_per_site: 1,
            instances_per_site: 2,
            ..ClusterShape::default()
        };
        Self {
            lab,
            layout: Layout::on(
                NetworkMode::Lab,
                0,
                Profile::Wan,
                &shape,
                StoreChoice::Embedded,
            ),
        }
    }

    fn participants(&self, programs: &SocketIo) -> Participants {
        let mut command = Command::new("ip");
        command
            .args(["netns", "exec", &self.lab.namespace("clients"), "node"])
            .arg(programs.participants());
        command.args(["--url", &format!("http://{}", self.layout.floating)]);
        command.args([
            "--participants",
            &PARTICIPANTS.to_string(),
            "--rooms",
            &ROOMS.to_string(),
        ]);

        // Balancing by client address alone would spread one room over several instances.
        let from: Vec<_> = (0..PARTICIPANTS)
            .map(|n| self.layout.client(n).to_string())
            .collect();
        command.args(["--from", &from.join(",")]);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());

        let mut child = command.spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let events = Arc::new(Mutex::new(Vec::new()));
        let event_sink = Arc::clone(&events);
        thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                event_sink
                    .lock()
                    .push(serde_json::from_str::<Event>(&line).unwrap());
            }
        });
        Participants { child, events }
    }
}

/// The participants' process, killed on drop.
struct Participants {
    child: Child,
    events: Arc<Mutex<Vec<Event>>>,
}

impl Participants {
    fn events(&self) -> Vec<Event> {
        self.events.lock().clone()
    }

    /// Waits until the events so far meet a condition.
    fn wait(&self, what: &str, timeout: Duration, wanted: impl Fn(&[Event]) -> bool) {
        retry(what, timeout, || {
            wanted(&self.events())
                .then_some(())
                .ok_or_else(|| format!("{:#?}", self.last()))
        });
    }

    /// Returns each participant's last connect or disconnect event.
    fn last(&self) -> BTreeMap<usize, Event> {
        let events = self.events().into_iter();
        events
            .filter(|event| !matches!(event.what, EventKind::Heard { .. }))
            .map(|event| (event.peer, event))
            .collect()
    }

    /// Has every participant send messages until each has received one from its whole room.
    fn sync_message(&mut self) {
        let since = now_ms();
        let deadline = Instant::now() + SOON;

        loop {
            // A volatile message sent during a transport upgrade is lost.
            self.child.stdin.as_mut().unwrap().write_all(b"\n").unwrap();
            thread::sleep(Duration::from_millis(250));
            let events = self.events();
            let heard: BTreeSet<_> = events
                .iter()
                .filter(|event| event.at_ms >= since)
                .filter_map(|event| match event.what {
                    EventKind::Heard { from, .. } => Some((event.peer, from)),
                    _ => None,
                })
                .collect();

            let mates =
                |peer: usize| (0..PARTICIPANTS).filter(move |other| other % ROOMS == peer % ROOMS);
            let mut missing = (0..PARTICIPANTS)
                .flat_map(|peer| mates(peer).map(move |from| (peer, from)))
                .filter(|pair| !heard.contains(pair));
            let Some(first) = missing.next() else { return };

            assert!(
                Instant::now() < deadline,
                "{first:?}: missing links; {:#?}",
                self.last()
            );
        }
    }
}

impl Drop for Participants {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

fn now_ms() -> u64 {
    let now = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap();
    u64::try_from(now.as_millis()).unwrap()
}

/// Returns the time at which each participant rejoined its room after `cut`.
fn returns(events: &[Event], cut: u64) -> BTreeMap<usize, u64> {
    let mut returns = BTreeMap::new();
    for event in events
        .iter()
        .filter(|event| event.at_ms >= cut && event.is_connected())
    {
        returns.entry(event.peer).or_insert(event.at_ms);
    }
    returns
}

/// Returns the rooms with participants on two instances in overlapping periods. A period lasts from
/// the connect to the last message received there.
fn split_rooms(events: &[Event]) -> BTreeSet<usize> {
    let mut stays: Vec<(usize, usize, &str, u64, u64)> = Vec::new();
    for event in events {
        let Some(instance) = event.instance() else {
            continue;
        };
        let last = stays.iter_mut().rev().find(|stay| stay.1 == event.peer);
        match last.filter(|stay| stay.2 == instance && !event.is_connected()) {
            Some(stay) => stay.4 = event.at_ms,
            None => stays.push((event.room, event.peer, instance, event.at_ms, event.at_ms)),
        }
    }

    let pairs = stays
        .iter()
        .flat_map(|one| stays.iter().map(move |other| (one, other)));
    let split = pairs.filter(|(one, other)| {
        one.0 == other.0 && one.2 != other.2 && one.3.max(other.3) < one.4.min(other.4)
    });
    split.map(|(one, _)| one.0).collect()
}

/// Disconnects the owner's host. Returns each participant's time without its room, sorted, in
/// milliseconds.
fn lost_host(programs: &SocketIo, tickle_acks: &str) -> Vec<u64> {
    let service = Service::start(programs, tickle_acks);
    let lost = service.lab.owner();
    let mut participants = service.participants(programs);
    participants.wait("all are in their rooms", SOON, |events| {
        returns(events, 0).len() == PARTICIPANTS
    });
    participants.sync_message();
    service
        .lab
        .wait_for_replicated_connections(&service.layout, &lost);

    let cut = now_ms();
    service.lab.done("cut", &[&lost]);
    participants.wait("all are back in their rooms", SOON, |events| {
        returns(events, cut).len() == PARTICIPANTS
    });
    participants.sync_message();

    assert_ne!(service.lab.owner(), lost);
    let events = participants.events();
    assert_eq!(split_rooms(&events), BTreeSet::new());
    let instances: BTreeSet<_> = events.iter().filter_map(Event::instance).collect();
    assert!(instances.len() > 1, "the rooms are spread: {instances:?}");
    let reasons: BTreeMap<_, _> = events
        .iter()
        .filter_map(|event| match &event.what {
            EventKind::Disconnected { reason } => Some((event.peer, reason.as_str())),
            _ => None,
        })
        .collect();
    assert_eq!(
        reasons.len(),
        PARTICIPANTS,
        "each has lost its connection: {reasons:?}"
    );
    assert_eq!(
        reasons.values().any(|reason| *reason == "ping timeout"),
        tickle_acks == "off",
        "{reasons:?}"
    );
    let mut without: Vec<_> = returns(&events, cut)
        .values()
        .map(|back| back - cut)
        .collect();
    without.sort_unstable();
    let median = percentile(&without, 50);
    let p95 = percentile(&without, 95);
    let max = percentile(&without, 100);
    let reasons: BTreeSet<_> = reasons.values().collect();
    println!(
        "tickle ACKs {tickle_acks}: without a room for {median} ms (median), {p95} ms (p95), \
         {max} ms (longest); {reasons:?}"
    );
    without
}

fn percentile(sorted: &[u64], percent: usize) -> u64 {
    sorted[(sorted.len() * percent).div_ceil(100) - 1]
}

/// Returns the programs of a test that needs them and a lab.
fn programs() -> Option<SocketIo> {
    lab_is_possible().then(SocketIo::installed)?
}

#[test]
fn participants_of_a_lost_host_are_soon_back_in_their_rooms() {
    let Some(programs) = programs() else { return };
    let gaps = lost_host(&programs, "on");
    assert!(
        Duration::from_millis(percentile(&gaps, 95))
            <= time_limit(Duration::from_millis(GAP_MAX_MS)),
        "{gaps:?}"
    );
}

/// A client that only listens keeps a dead connection for 20 to 45 s, until the server's ping is
/// overdue.
#[test]
fn without_tickle_acks_participants_wait_for_their_timeout() {
    let Some(programs) = programs() else { return };
    let gaps = lost_host(&programs, "off");
    assert!(percentile(&gaps, 50) > 2 * GAP_MAX_MS, "{gaps:?}");
}
