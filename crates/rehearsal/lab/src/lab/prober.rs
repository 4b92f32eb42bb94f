//! Probes every host of a lab continuously for the floating address, from the clients' namespace.
//!
//! A probe is an ICMP echo request to the address, in a frame addressed to one host's interface. It
//! reaches that host regardless of the owner, on the path that clients' packets take. Its time to
//! live is 1, so that no host forwards it. The reply's payload identifies the probe.
//!
//! Probes use ICMP rather than TCP SYN because they test whether the host is unblocked, even if
//! its process is frozen or dead. The kernel answers an echo on its own, keeps no state and
//! disturbs no listener. A thousand SYNs a second would leave half-open connections, each
//! retransmitting for a minute.
//!
//! On every site's bridge, the prober captures all frames that the site's hosts send with the
//! address as their source. `measure::hosts` describes the analysis.

use super::commands::enter;
use super::echo::{Mac, ProbeAddresses, Request, answered, kind};
use super::error::LabError;
use super::filter::{CaptureClass, FRAME_BYTES, drop_all, sent_by};
use super::names::{CLIENTS, INTERFACE, namespace};
use super::topology::Segment;
use crate::layout::Layout;
use pnet_datalink::{Channel, ChannelType, Config, NetworkInterface};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use socket2::{Domain, SockFilter, Socket, Type};
use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::IpAddr;
use std::os::fd::IntoRawFd;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use twinsite_drill::measure::hosts::{HostProbeLog, Probe, ProbeRecording};
use twinsite_model::NodeName;

/// Interval between probes of a host. A busy machine may be slower, which [`ProbeRecording::apart`]
/// shows.
pub const PROBE_EVERY: Duration = Duration::from_millis(1);
/// A probe whose reply takes longer counts as unanswered.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// How long to wait for replies after the last probe.
const LAST_ANSWERS: Duration = Duration::from_millis(50);
/// Niceness of the prober's thread. It has priority because it takes the measurements.
const NICE: i32 = -10;
/// Receive buffer of each capture socket in bytes, if the machine allows this size.
const RECEIVE_BYTES: usize = 4 * 1024 * 1024;
/// Maximum number of frames read from one socket in a batch, so that the next probe is not late.
const READ_AT_ONCE: usize = 64;

/// The thread that sends probes and captures replies. It stops on drop.
#[derive(Debug)]
pub struct Prober {
    began: Instant,
    /// Time of each host's last reply, in microseconds since the start; 0 if it never replied.
    heard: Arc<Vec<(NodeName, AtomicU64)>>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<io::Result<ProbeRecording>>>,
}

impl Prober {
    /// Starts probing every serving host.
    pub(crate) fn start(layout: &Layout, every: Duration) -> Result<Self, LabError> {
        let failed = |problem: String| LabError::Prober(problem);
        let floating = layout.floating.ip();
        let ends = ProbeAddresses::new(layout.prober_address(), floating);
        let ends =
            ends.ok_or_else(|| failed("the prober's address is of another family".to_owned()))?;
        let nodes = layout.nodes.iter().filter(|node| node.kind.serves());
        let places: Vec<_> = nodes
            .map(|node| ProbedHost {
                host: node.name.clone(),
                site: layout
                    .sites
                    .iter()
                    .position(|site| *site == node.site)
                    .unwrap_or_default(),
                namespace: namespace(node.name.as_str()),
            })
            .collect();

        let heard = places
            .iter()
            .map(|place| (place.host.clone(), AtomicU64::default()))
            .collect();
        let heard = Arc::new(heard);
        let began = Instant::now();
        let stop = Arc::<AtomicBool>::default();
        let network = Network {
            floating,
            ends,
            sites: layout.sites.len(),
        };

        let clients = namespace(CLIENTS);
        let (ready_sender, ready_receiver) = mpsc::sync_channel(1);
        let stopped = Arc::clone(&stop);
        let hears = Arc::clone(&heard);
        let run = move || {
            let opened = ProbeLoop::open(&network, &clients, places, hears, began);
            match opened {
                Ok(asking) => {
                    drop(ready_sender.send(Ok(())));
                    asking.run(every, &stopped)
                }
                Err(error) => {
                    drop(ready_sender.send(Err(error)));
                    Err(io::ErrorKind::NotConnected.into())
                }
            }
        };

        let thread = thread::Builder::new()
            .name("lab-prober".to_owned())
            .spawn(run);
        let thread = thread.map_err(|error| failed(error.to_string()))?;
        ready_receiver
            .recv()
            .unwrap_or_else(|_| Err(failed("the prober thread exited".to_owned())))?;
        Ok(Self {
            began,
            heard,
            stop,
            thread: Some(thread),
        })
    }

    /// Returns the hosts that replied within the last `timeout`.
    pub fn answering(&self, timeout: Duration) -> Vec<NodeName> {
        let now = micros(self.began.elapsed());
        let recent = |at: u64| at != 0 && now.saturating_sub(at) <= micros(timeout);
        let heard = self
            .heard
            .iter()
            .filter(|(_, at)| recent(at.load(Ordering::Relaxed)));
        heard.map(|(host, _)| host.clone()).collect()
    }

    /// Stops sending probes.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// Stops the prober and returns its results.
    pub fn finish(mut self) -> Result<ProbeRecording, LabError> {
        self.stop();
        let ended = self.thread.take().map(JoinHandle::join);
        match ended {
            Some(Ok(Ok(probing))) => Ok(probing),
            Some(Ok(Err(error))) => Err(LabError::Prober(error.to_string())),
            Some(Err(_)) | None => Err(LabError::Prober("the prober thread exited".to_owned())),
        }
    }
}

impl Drop for Prober {
    fn drop(&mut self) {
        self.stop();
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// A host to probe, with its site and namespace.
#[derive(Debug)]
struct ProbedHost {
    host: NodeName,
    /// The index of the host's site.
    site: usize,
    namespace: String,
}

#[derive(Debug, Clone, Copy)]
struct Network {
    floating: IpAddr,
    ends: ProbeAddresses,
    sites: usize,
}

/// A probe whose result is not recorded yet.
#[derive(Debug, Clone, Copy)]
struct PendingProbe {
    number: u64,
    probe: Probe,
}

/// A capture socket on a site's bridge.
#[derive(Debug)]
struct ProbeSocket {
    site: usize,
    socket: Socket,
}

#[derive(Debug)]
struct Target {
    mac: Mac,
    site: usize,
    request: Request,
    pending: VecDeque<PendingProbe>,
    log: HostProbeLog,
}

/// The state of the probing thread.
#[derive(Debug)]
struct ProbeLoop {
    out: Socket,
    ears: Vec<ProbeSocket>,
    /// Distinguishes this prober's probes from all others.
    mark: u64,
    targets: Vec<Target>,
    heard: Arc<Vec<(NodeName, AtomicU64)>>,
    began: Instant,
}

impl ProbeLoop {
    /// Opens the sockets. Call it on the probing thread, which it moves into the clients'
    /// namespace.
    fn open(
        network: &Network,
        clients: &str,
        places: Vec<ProbedHost>,
        heard: Arc<Vec<(NodeName, AtomicU64)>>,
        began: Instant,
    ) -> Result<Self, LabError> {
        let failed = |error: io::Error| LabError::Prober(error.to_string());
        let mut macs = Vec::new();
        for place in &places {
            enter(&place.namespace)?;
            macs.push(
                interface(INTERFACE)
                    .and_then(|interface| mac(&interface))
                    .map_err(failed)?,
            );
        }

        enter(clients)?;
        let bridge = interface(Segment::Public.bridge()).map_err(failed)?;
        let own = mac(&bridge).map_err(failed)?;
        let out = packet_socket(&bridge, false, &drop_all()).map_err(failed)?;
        let kinds = [CaptureClass::Answers, CaptureClass::Rest];
        let ears = (0..network.sites).flat_map(|site| kinds.map(|heard| (site, heard)));
        let ears = ears.map(|(site, heard)| {
            let filter = sent_by(network.floating, heard);
            let socket = packet_socket(
                &interface(&Segment::Public.site_bridge(site))?,
                true,
                &filter,
            )?;
            Ok(ProbeSocket { site, socket })
        });
        let ears = ears.collect::<io::Result<Vec<_>>>().map_err(failed)?;
        let mark = fastrand::u64(..);

        // If this fails, probes are further apart on a busy machine, which the report shows.
        rustix::process::setpriority_process(None, NICE).ok();
        let targets = places
            .into_iter()
            .zip(macs)
            .enumerate()
            .map(|(number, (place, mac))| Target {
                mac,
                site: place.site,
                request: Request::new([own, mac], network.ends, mark, number as u16),
                pending: VecDeque::new(),
                log: HostProbeLog::new(place.host),
            });

        Ok(Self {
            out,
            ears,
            mark,
            targets: targets.collect(),
            heard,
            began,
        })
    }

    fn run(mut self, every: Duration, stopped: &AtomicBool) -> io::Result<ProbeRecording> {
        let mut rounds = 0;
        let mut apart = Duration::ZERO;
        let mut between = None::<(Instant, Instant)>;
        let mut due = Instant::now();
        while !stopped.load(Ordering::Relaxed) {
            let now = Instant::now();
            if now >= due {
                self.send_probes(rounds)?;
                if let Some((_, last)) = between {
                    apart = apart.max(now.duration_since(last));
                }
                between = Some((between.map_or(now, |(first, _)| first), now));
                rounds += 1;
                self.settle(now.checked_sub(ANSWER_MAX));
                // Skip missed rounds, because a burst of late probes adds no information.
                due = (due + every).max(now + every / 2);
            }
            self.listen(due)?;
        }

        let end = Instant::now() + LAST_ANSWERS;
        while Instant::now() < end {
            self.listen(end)?;
        }
        self.settle(Some(Instant::now()));

        let hosts = self.targets.into_iter().map(|target| target.log).collect();
        Ok(ProbeRecording {
            hosts,
            rounds,
            between,
            apart,
        })
    }

    fn send_probes(&mut self, number: u64) -> io::Result<()> {
        for target in &mut self.targets {
            let sent = Instant::now();
            match (&self.out).write(target.request.numbered(number)) {
                Ok(_) => {
                    target.pending.push_back(PendingProbe {
                        number,
                        probe: Probe {
                            sent,
                            answered: None,
                        },
                    });
                }
                // The probe was not sent, so no reply is expected.
                Err(error) if is_transient(&error) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Records, in order, the probes that were answered or were sent before `before`.
    fn settle(&mut self, before: Option<Instant>) {
        for target in &mut self.targets {
            let settled = |pending: &PendingProbe| {
                pending.probe.answered.is_some()
                    || before.is_some_and(|before| pending.probe.sent <= before)
            };
            while let Some(pending) = target.pending.front().copied().filter(settled) {
                target.log.probe(pending.probe);
                target.pending.pop_front();
            }
        }
    }

    /// Waits for frames until `until`, and processes those that arrive.
    fn listen(&mut self, until: Instant) -> io::Result<()> {
        let left = until.saturating_duration_since(Instant::now());
        let timeout = Timespec {
            tv_sec: left.as_secs().cast_signed(),
            tv_nsec: left.subsec_nanos().into(),
        };
        let mut waits: Vec<_> = self
            .ears
            .iter()
            .map(|probe_socket| PollFd::new(&probe_socket.socket, PollFlags::IN))
            .collect();
        match poll(&mut waits, Some(&timeout)) {
            Ok(0) | Err(Errno::INTR) => return Ok(()),
            Ok(_) => {}
            Err(error) => return Err(error.into()),
        }

        let mut frame = [0; FRAME_BYTES as usize];
        for probe_socket in 0..self.ears.len() {
            for _ in 0..READ_AT_ONCE {
                let ProbeSocket { site, socket } = &self.ears[probe_socket];
                let site = *site;
                let read = (&mut &*socket).read(&mut frame);
                match read {
                    Ok(length) => self.handle_frame(site, &frame[..length]),
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                    Err(error) if is_transient(&error) => {}
                    Err(error) => return Err(error),
                }
            }
        }

        Ok(())
    }

    fn handle_frame(&mut self, site: usize, frame: &[u8]) {
        let now = Instant::now();
        let by = frame.get(6..12);

        // Ignore frames from another site, because they were already captured there.
        let here = |target: &Target| target.site == site && by == Some(&target.mac[..]);
        let Some(host) = self.targets.iter().position(here) else {
            return;
        };

        let target = &mut self.targets[host];
        match answered(frame, self.mark) {
            Some((probed_host, number)) if usize::from(probed_host) == host => {
                let place = target
                    .pending
                    .binary_search_by_key(&number, |pending| pending.number);
                if let Some(pending) = place.ok().and_then(|place| target.pending.get_mut(place)) {
                    pending.probe.answered.get_or_insert(now);
                }
                self.heard[host].1.store(
                    micros(now.duration_since(self.began)).max(1),
                    Ordering::Relaxed,
                );
            }
            // A reply to another host's probe is impossible, because probes are not forwarded. It
            // would count as a frame with the address too.
            _ => {
                if let Some(kind) = kind(frame) {
                    target.log.frame(kind, now);
                }
            }
        }
    }
}

/// Whether an error is transient, as when an interface is going down.
fn is_transient(error: &io::Error) -> bool {
    let passing = [Errno::NETDOWN, Errno::NOBUFS, Errno::AGAIN, Errno::INTR];
    Errno::from_io_error(error).is_some_and(|errno| passing.contains(&errno))
}

fn interface(name: &str) -> io::Result<NetworkInterface> {
    let all = pnet_datalink::interfaces();
    let found = all.into_iter().find(|interface| interface.name == name);
    found.ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::NotFound,
            format!("there is no interface {name}"),
        )
    })
}

fn mac(interface: &NetworkInterface) -> io::Result<Mac> {
    let mac = interface.mac.map(|mac| mac.octets());
    mac.ok_or_else(|| io::Error::other(format!("{} has no Ethernet address", interface.name)))
}

/// Opens a raw packet socket on an interface, with a filter.
fn packet_socket(
    interface: &NetworkInterface,
    promiscuous: bool,
    filter: &[SockFilter],
) -> io::Result<Socket> {
    // Without a protocol, the socket receives no frames until it is bound.
    let socket = Socket::new(Domain::PACKET, Type::RAW, None)?;
    socket.attach_filter(filter)?;

    // A full buffer drops replies, which would make a host look blocked.
    socket.set_recv_buffer_size(RECEIVE_BYTES)?;

    // The library binds a copy of the descriptor and closes it.
    let copy = socket.try_clone()?.into_raw_fd();
    let config = Config {
        channel_type: ChannelType::Layer2,
        promiscuous,
        socket_fd: Some(copy),
        ..Config::default()
    };
    match pnet_datalink::channel(interface, config)? {
        Channel::Ethernet(..) => Ok(socket),
        _ => Err(io::Error::other(format!(
            "{} has no link layer",
            interface.name
        ))),
    }
}
