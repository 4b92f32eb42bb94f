//! The links between sites, in user space. Ethernet frames are forwarded from one site's TAP to the
//! others, and each direction has its own delay, rate, loss and cut. This needs no kernel traffic
//! control, so it runs in any virtual machine or container that may create TAPs.
//!
//! One thread forwards all frames, in the namespace of the TAPs. A delay is never too short, and at
//! most a millisecond too long, which is the timers' resolution.

use super::commands::enter;
use super::error::LabError;
use crate::wan::Direction;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, OnceLock, mpsc as threads};
use std::thread::JoinHandle;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinSet, consume_budget};
use tokio::time::{Instant, sleep_until};
use tokio_tun::Tun;
use twinsite_model::SiteName;

/// Maximum frame size: a standard Ethernet frame plus a VLAN tag.
const FRAME_MAX: usize = 1_518;
/// Maximum number of frames in flight per direction.
const UNDER_WAY_MAX: usize = 8_192;
/// Maximum number of entries in the MAC table.
const LEARNED_MAX: usize = 4_096;

/// An Ethernet address.
type Mac = [u8; 6];

/// The forwarding thread and the settings of each direction. The thread stops on drop.
#[derive(Debug)]
pub(super) struct Links {
    directions: BTreeMap<(SiteName, SiteName), Arc<Direction>>,
    /// The reason why forwarding has stopped.
    ended: Arc<OnceLock<String>>,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Links {
    /// Creates the TAPs in a namespace, and starts forwarding. `networks` has the names of each
    /// network's TAPs, in the order of the sites. The networks share the links, but no frames.
    pub(super) fn start(
        namespace: &str,
        sites: &[SiteName],
        networks: Vec<Vec<String>>,
    ) -> Result<Self, LabError> {
        let pairs = sites
            .iter()
            .flat_map(|from| sites.iter().map(move |to| (from, to)));
        let directions: BTreeMap<_, _> = pairs
            .filter(|(from, to)| from != to)
            .map(|(from, to)| ((from.clone(), to.clone()), Arc::<Direction>::default()))
            .collect();
        let way =
            |from: &SiteName, to: &SiteName| directions.get(&(from.clone(), to.clone())).cloned();
        let ways: Vec<Vec<_>> = sites
            .iter()
            .map(|from| sites.iter().map(|to| way(from, to)).collect())
            .collect();

        let (stop, stopped) = oneshot::channel();
        let (ready_sender, ready_receiver) = threads::sync_channel(1);
        let ended = Arc::<OnceLock<String>>::default();
        let why = Arc::clone(&ended);
        let namespace = namespace.to_owned();
        let run = move || match open(&namespace, &ways, &networks) {
            Ok((runtime, forwarders)) => {
                drop(ready_sender.send(Ok(())));
                if let Some(reason) = runtime.block_on(forward(forwarders, stopped)) {
                    why.get_or_init(|| reason);
                }
            }
            Err(error) => drop(ready_sender.send(Err(error))),
        };

        let thread = std::thread::Builder::new()
            .name("lab-links".to_owned())
            .spawn(run);
        let thread = thread.map_err(|error| LabError::Link(error.to_string()))?;
        ready_receiver
            .recv()
            .unwrap_or_else(|_| Err(LabError::Link("the link thread exited".to_owned())))?;
        Ok(Self {
            directions,
            ended,
            stop: Some(stop),
            thread: Some(thread),
        })
    }

    /// Returns the reason why forwarding has stopped, if it has.
    pub(super) fn ended(&self) -> Option<&str> {
        self.ended.get().map(String::as_str)
    }

    /// Returns the number of bytes that all directions have carried.
    pub(super) fn bytes(&self) -> u64 {
        self.directions
            .values()
            .map(|direction| direction.bytes())
            .sum()
    }

    pub(super) fn direction(&self, from: &SiteName, to: &SiteName) -> Result<&Direction, LabError> {
        if let Some(why) = self.ended.get() {
            return Err(LabError::Link(why.clone()));
        }
        let direction = self
            .directions
            .get(&(from.clone(), to.clone()))
            .map(Arc::as_ref);
        direction.ok_or_else(|| LabError::NoLink {
            from: from.clone(),
            to: to.clone(),
        })
    }
}

impl Drop for Links {
    fn drop(&mut self) {
        self.stop = None;
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}

fn open(
    namespace: &str,
    ways: &[Vec<Option<Arc<Direction>>>],
    networks: &[Vec<String>],
) -> Result<(tokio::runtime::Runtime, Vec<FrameForwarder>), LabError> {
    enter(namespace)?;
    // Lease renewals cross these links, and must not wait for the clients of a drill.
    twinsite_scheduling::raise_thread_priority();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = runtime.map_err(|error| LabError::Link(error.to_string()))?;
    let entered = runtime.enter();

    let tap = |name: &String| {
        let made = Tun::builder().name(name).tap().build();
        let made = made.map_err(|error| LabError::Link(error.to_string()))?;
        made.into_iter()
            .next()
            .map(Arc::new)
            .ok_or_else(|| LabError::Link("the TAP device has no queue".to_owned()))
    };

    let forwarders = networks.iter().map(|names| {
        let taps = names.iter().map(tap).collect::<Result<Vec<_>, _>>()?;
        let ways = ways
            .iter()
            .take(taps.len())
            .map(|from| from.iter().take(taps.len()).cloned().collect());
        Ok(FrameForwarder {
            ways: ways.collect(),
            taps,
            learned: Arc::default(),
        })
    });
    let forwarders = forwarders.collect::<Result<_, LabError>>()?;
    drop(entered);
    Ok((runtime, forwarders))
}

struct FrameForwarder {
    taps: Vec<Arc<Tun>>,
    /// The directions, indexed by source site and destination site.
    ways: Vec<Vec<Option<Arc<Direction>>>>,
    /// The MAC table: the site at which each host was last seen.
    learned: Arc<Mutex<BTreeMap<Mac, usize>>>,
}

/// The sending end of one direction.
struct OutboundLink {
    direction: Arc<Direction>,
    to: usize,
    queue: mpsc::Sender<(Instant, Vec<u8>)>,
}

impl FrameForwarder {
    fn spawn(&self, tasks: &mut JoinSet<io::Result<()>>) {
        for (place, ways) in self.ways.iter().enumerate() {
            let mut open = Vec::new();
            for (to, direction) in ways.iter().enumerate() {
                let Some(direction) = direction else { continue };
                let (queue, queued) = mpsc::channel(UNDER_WAY_MAX);
                tasks.spawn(deliver(queued, Arc::clone(&self.taps[to])));
                open.push(OutboundLink {
                    direction: Arc::clone(direction),
                    to,
                    queue,
                });
            }

            tasks.spawn(forward_frames(
                place,
                Arc::clone(&self.taps[place]),
                open,
                Arc::clone(&self.learned),
            ));
        }
    }
}

/// Forwards frames until stopped. Returns the reason if it fails before that.
async fn forward(
    forwarders: Vec<FrameForwarder>,
    stopped: oneshot::Receiver<()>,
) -> Option<String> {
    let mut tasks = JoinSet::new();
    for forwarder in &forwarders {
        forwarder.spawn(&mut tasks);
    }

    tokio::select! {
        _ = stopped => None,
        ended = tasks.join_next() => Some(match ended {
            Some(Ok(Err(error))) => error.to_string(),
            Some(Err(error)) => error.to_string(),
            Some(Ok(Ok(()))) | None => "a queue is gone".to_owned(),
        }),
    }
}

/// Reads a site's outgoing frames and queues them for their destinations.
async fn forward_frames(
    here: usize,
    tap: Arc<Tun>,
    ways: Vec<OutboundLink>,
    learned: Arc<Mutex<BTreeMap<Mac, usize>>>,
) -> io::Result<()> {
    let mut buffer = [0; FRAME_MAX];
    loop {
        // Yield, so that a busy TAP cannot starve the other tasks.
        consume_budget().await;
        let length = tap.recv(&mut buffer).await?;
        let frame = &buffer[..length];
        let Some((to, by)) = addresses(frame) else {
            continue;
        };

        let place = {
            let mut learned = learned.lock();
            if learned.len() >= LEARNED_MAX {
                learned.clear();
            }
            learned.insert(by, here);
            // Flood multicast frames and frames for unknown hosts.
            let is_multicast = to[0] & 1 == 1;
            if is_multicast {
                None
            } else {
                learned.get(&to).copied()
            }
        };

        let now = Instant::now();
        for way in ways
            .iter()
            .filter(|way| place.is_none_or(|place| place == way.to))
        {
            if let Some(arrival) = way.direction.packet(now, frame.len()) {
                // A full queue drops the frame, as a real link does.
                drop(way.queue.try_send((arrival, frame.to_vec())));
            }
        }
    }
}

/// Delivers queued frames in order, each at its arrival time.
async fn deliver(mut queue: mpsc::Receiver<(Instant, Vec<u8>)>, tap: Arc<Tun>) -> io::Result<()> {
    while let Some((arrival, frame)) = queue.recv().await {
        if arrival > Instant::now() {
            sleep_until(arrival).await;
        }
        // A port that is down drops the frame. The TAP's reader detects a TAP that is gone.
        drop(tap.send_all(&frame).await);
    }
    Ok(())
}

/// Returns a frame's destination and source addresses.
fn addresses(frame: &[u8]) -> Option<(Mac, Mac)> {
    let (to, rest) = frame.split_first_chunk()?;
    Some((*to, *rest.first_chunk()?))
}
