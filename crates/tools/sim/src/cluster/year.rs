//! A year's events in one simulated day, to show that no node accumulates anything.
//!
//! The checks that keep a history are off, because their memory would hide that of the nodes.

use super::report::Run;
use super::run_seed::SimulationRun;
use crate::clock::{MS, TrueTime};
use crate::runtime::{Executor, SimRuntime, spawn};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use twinsite_cluster_tasks::NodeRuntime;
use twinsite_consensus::Disk;
use twinsite_controller::{OperatorAction, OperatorRequest};
use twinsite_model::acme::{AcmeCommand, HostNames, IssuedCertificate, KeyId};
use twinsite_model::spec::{self, UpstreamSpec};
use twinsite_model::{
    ClusterSpec, Command, MoveKind, MoveRequest, MoveTarget, RoomKey, UpstreamName,
};

const SECOND: TrueTime = 1_000 * MS;
const SECONDS_PER_DAY: u64 = 86_400;
/// Simulated seconds between two samples.
const SAMPLE_EVERY: u64 = 600;
const CERTIFICATES: u64 = 100;
/// Number of upstreams that each specification replaces by ones with new names.
const REPLACED_UPSTREAMS: u64 = 10;

/// A kind of event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum YearEvent {
    /// An operator moves the floating IP.
    Switchover,
    /// The owner's process crashes, and is started again.
    Crash,
    /// A specification replaces upstreams.
    Specification,
    /// An upstream fails, or recovers.
    HealthChange,
    /// A certificate is replaced by a new one.
    CertificateRenewal,
    /// A client opens a new room.
    Room,
}

/// The number of each event in a busy cluster's year.
const YEAR: [(YearEvent, u64); 6] = [
    (YearEvent::Switchover, 365),
    (YearEvent::Crash, 52),
    (YearEvent::Specification, 1_000),
    (YearEvent::HealthChange, 7_300),
    (YearEvent::CertificateRenewal, 6 * CERTIFICATES),
    (YearEvent::Room, 150_000),
];

/// The resources of the cluster at one time.
#[derive(Debug, Clone)]
pub struct YearSample {
    /// Simulated time since the start.
    pub elapsed: Duration,
    /// Size of the log and the snapshot on the fullest disk.
    pub disk_bytes: usize,
    /// Number of tasks of all nodes.
    pub tasks: usize,
    /// Number of events that the cluster has accepted so far.
    pub events: BTreeMap<YearEvent, u64>,
    /// Number of changes of the owner so far.
    pub moves: u64,
    /// Number of log entries so far.
    pub revision: u64,
}

/// Simulates the first `duration` of the day, and passes a sample to `observe` every ten minutes.
/// Fails if two nodes answer for the address, or a task of a node ends.
pub fn simulate_year(
    duration: Duration,
    mut observe: impl FnMut(&YearSample),
) -> Result<(), String> {
    let run = Run::of(1);
    run.inside(|| {
        let mut year = Year {
            cluster: SimulationRun::calm(&run, three_nodes()),
            events: Arc::default(),
        };

        for second in 1..=duration.as_secs() {
            for (event, count) in YEAR {
                let due = |second| count * second / SECONDS_PER_DAY;
                (due(second - 1)..due(second)).for_each(|number| year.begin(event, number));
            }
            year.advance_second()?;
            if second % SAMPLE_EVERY == 0 {
                observe(&year.sample(Duration::from_secs(second)));
            }
        }
        year.cluster.net.close();
        Ok(())
    })
}

fn three_nodes() -> ClusterSpec {
    let hosts = (0..CERTIFICATES).map(|number| format!("{{ hosts = ['{}'] }}", host(number)));
    let acme = format!(
        "[acme]\naccept_terms = true\ncertificate = [{}]\n",
        hosts.collect::<Vec<_>>().join(", ")
    );
    let text =
        spec::to_toml(&super::plan::base()).expect("the specification can be written") + &acme;
    let mut spec = spec::from_toml(&text).expect("the specification is valid");
    spec.nodes.retain(|node| [1, 3, 5].contains(&node.id.0));
    spec
}

fn host(number: u64) -> String {
    format!("site-{}.example.org", number % CERTIFICATES)
}

struct Year {
    cluster: SimulationRun,
    events: Arc<Mutex<BTreeMap<YearEvent, u64>>>,
}

impl Year {
    fn begin(&mut self, event: YearEvent, number: u64) {
        let spec = Arc::clone(&self.cluster.plan.spec);
        let upstream = spec.upstreams[(number / 2) as usize % spec.upstreams.len()]
            .name
            .clone();

        match event {
            YearEvent::Switchover => {
                let ip = spec.floating_ips[0].name.clone();
                let request = MoveRequest {
                    ip,
                    kind: MoveKind::Switchover,
                    to: MoveTarget::Best,
                    overrides: Vec::new(),
                    closes: false,
                };
                self.operate(event, OperatorAction::Move(request));
            }
            YearEvent::Crash => {
                if self.cluster.kill_owner().is_some() {
                    self.counter(event)();
                }
            }
            YearEvent::Specification => {
                let new = self.with_new_upstreams(&spec, number);
                self.operate(
                    event,
                    OperatorAction::Propose(Command::ApplySpec {
                        spec: Arc::new(new),
                    }),
                );
            }
            YearEvent::HealthChange => {
                self.cluster
                    .sight
                    .change(|health| health.extend([(upstream, number % 2 == 1)]));
                self.counter(event)();
            }
            YearEvent::CertificateRenewal => {
                let hosts = HostNames::new([host(number)]);
                let certificate = Arc::new(certificate(number));
                self.operate(
                    event,
                    OperatorAction::Propose(Command::Acme(AcmeCommand::Import {
                        hosts,
                        certificate,
                    })),
                );
            }
            YearEvent::Room => self.open_room(number, upstream),
        }
    }

    /// Returns a function that counts an accepted event.
    fn counter(&self, event: YearEvent) -> impl FnOnce() + use<> {
        let events = Arc::clone(&self.events);
        move || *events.lock().entry(event).or_default() += 1
    }

    fn operate(&self, event: YearEvent, action: OperatorAction) {
        let Some((_, controller, process)) = self.cluster.some_leader() else {
            return;
        };

        let by = "operator".to_owned();
        let count = self.counter(event);
        let request = OperatorRequest {
            by,
            request: None,
            expected_revision: None,
            preconditions: Vec::new(),
            action,
        };
        drop(spawn(process, async move {
            if matches!(controller.operator(request).await, Ok(Ok(_))) {
                count();
            }
        }));
    }

    fn with_new_upstreams(&self, base: &ClusterSpec, number: u64) -> ClusterSpec {
        let upstream = |place| {
            let name =
                UpstreamName::new(format!("extra-{number}-{place}")).expect("the name is valid");
            UpstreamSpec::new(
                name,
                base.sites[0].name.clone(),
                format!("extra-{number}-{place}:80"),
            )
        };

        let mut spec = base.clone();
        spec.upstreams.extend((0..REPLACED_UPSTREAMS).map(upstream));
        self.cluster.sight.change(|health| {
            health.retain(|name, _| base.upstream(name).is_some());
            health.extend(
                spec.upstreams[base.upstreams.len()..]
                    .iter()
                    .map(|extra| (extra.name.clone(), true)),
            );
        });
        spec
    }

    /// Places a room through one of the two proxies, and opens a tunnel for a moment.
    fn open_room(&self, number: u64, upstream: UpstreamName) {
        let mut proxies = self.cluster.nodes[..2]
            .iter()
            .cycle()
            .skip(number as usize % 2)
            .take(2);
        let Some((node, process)) = proxies.find_map(|node| node.running().zip(node.process))
        else {
            return;
        };

        let room = RoomKey(u128::from(number).to_le_bytes());
        let count = self.counter(YearEvent::Room);
        drop(spawn(process, async move {
            if let Ok(placed) = node.rooms.sessions.place(room, upstream, None).await {
                node.rooms.sessions.observe_live([(room, placed.upstream)]);
                count();
            }
        }));
    }

    fn advance_second(&mut self) -> Result<(), String> {
        self.cluster.pass(SECOND)?;
        for node in 0..self.cluster.nodes.len() {
            if self.cluster.nodes[node].process.is_none() {
                self.cluster.start(node);
            }
        }
        Ok(())
    }

    fn sample(&self, elapsed: Duration) -> YearSample {
        let disks = self
            .cluster
            .nodes
            .iter()
            .filter_map(|node| node.disk.load().ok())
            .map(|disk| {
                disk.log.iter().map(|(_, entry)| entry.len()).sum::<usize>()
                    + disk.snapshot.map_or(0, |(_, state)| state.len())
            });
        let state = self
            .cluster
            .some_leader()
            .map(|(raft, ..)| raft.state())
            .unwrap_or_default();

        YearSample {
            elapsed,
            disk_bytes: disks.max().unwrap_or_default(),
            tasks: Executor::tasks(),
            events: self.events.lock().clone(),
            moves: state.moves.0,
            revision: state.revision.0,
        }
    }
}

/// Returns a certificate of the usual size.
fn certificate(number: u64) -> IssuedCertificate {
    let begins = SimRuntime::wall_now();
    IssuedCertificate {
        chain: "x".repeat(2_900),
        key: KeyId::new(&[number as u8; 32]),
        serial: format!("{number:x}"),
        begins,
        expires: begins.plus(Duration::from_hours(90 * 24)),
        authority: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "takes 40 s"]
    fn the_first_half_hour_has_every_kind_of_event() {
        let mut samples = Vec::new();
        simulate_year(Duration::from_mins(30), |sample| {
            samples.push(sample.clone());
        })
        .unwrap();
        let [first, _, last] = &samples[..] else {
            panic!("{samples:?}")
        };

        for (event, count) in YEAR {
            let planned = count / 48;
            let accepted = last.events.get(&event).copied().unwrap_or_default();
            assert!(
                accepted > 0 && accepted + 1 + planned / 100 >= planned,
                "{event:?}: {accepted} of {planned}"
            );
        }
        assert!(last.moves > last.events[&YearEvent::Switchover], "{last:?}");
        assert!(last.tasks <= first.tasks + 20, "{first:?} {last:?}");
    }
}
