//! One round of a case: all proxies run, and take turns under load.

use crate::accounting::threads::{ProxyTime, ThreadCounters};
use crate::accounting::{cpu_time, memory};
use crate::cases::{CASES, Case, Workload};
use crate::clients::Clients;
use crate::error::BenchError;
use crate::programs::Programs;
use crate::proxies::{ListenAddresses, OTHER_PROCESSOR, ProxyKind, ProxyProcess};
use crate::report::ProxyMeasurement;
use rustix::thread::{CpuSet, sched_setaffinity};
use rustix::time::{ClockId, clock_gettime};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::process::{Child, Command};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// Duration of one proxy's load. Most slow phases of a machine last longer.
const SLICE: Duration = Duration::from_millis(100);

/// The parts that all rounds share. The calling thread runs the clients.
pub(crate) struct Testbed<'a> {
    programs: &'a Programs,
    folder: TempDir,
    places: BTreeMap<ProxyKind, ListenAddresses>,
    runtime: Runtime,
    upstreams: Child,
}

impl<'a> Testbed<'a> {
    pub(crate) fn new(programs: &'a Programs) -> Result<Self, BenchError> {
        let folder = tempfile::tempdir().map_err(BenchError::io("a temporary folder"))?;
        let places = ListenAddresses::find_free()?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(BenchError::io("the clients' runtime"))?;

        // Child processes inherit the processor.
        let mut processors = CpuSet::new();
        processors.set(OTHER_PROCESSOR);
        sched_setaffinity(None, &processors)
            .map_err(io::Error::from)
            .map_err(BenchError::io("the benchmark needs processors 0 and 1"))?;

        let program = std::env::current_exe().map_err(BenchError::io("this program"))?;
        let addresses = places[&ProxyKind::Twinsite].upstreams;
        let upstreams = Command::new(program)
            .arg("upstream")
            .args(addresses.map(|address| address.to_string()))
            .spawn()
            .map_err(BenchError::io("the upstreams"))?;

        Ok(Self {
            programs,
            folder,
            places,
            runtime,
            upstreams,
        })
    }

    /// Starts a proxy and stops it again.
    pub(crate) fn check(&self, proxy: ProxyKind) -> Result<(), BenchError> {
        self.start(proxy, CASES[0]).map(drop)
    }

    /// Measures new processes of these proxies, each for this long. A failure ends only the
    /// measurement of its own proxy.
    pub(crate) fn round(
        &self,
        case: Case,
        proxies: &[ProxyKind],
        lasts: Duration,
    ) -> BTreeMap<ProxyKind, Result<ProxyMeasurement, BenchError>> {
        // Memory does not depend on the machine's speed, and the descriptors suffice for one proxy.
        if let Workload::Idle { connections, .. } = case.what {
            let measure = |proxy| self.measure_memory(case, proxy, connections);
            return proxies.iter().map(|it| (*it, measure(*it))).collect();
        }

        let mut subjects: Vec<_> = proxies
            .iter()
            .map(|proxy| (*proxy, self.start(*proxy, case)))
            .collect();

        take_turns(&mut subjects, |it| self.warm_up(it, case.what));
        for _ in 0..lasts.as_millis() / SLICE.as_millis() {
            take_turns(&mut subjects, |it| self.run_slice(it, case.what));
        }

        subjects
            .into_iter()
            .map(|(proxy, subject)| (proxy, subject.map(|it| it.totals.into_measurement())))
            .collect()
    }

    fn start(&self, proxy: ProxyKind, case: Case) -> Result<Subject, BenchError> {
        let places = ListenAddresses {
            is_tcp: case.is_tcp(),
            is_far: case.is_far(),
            ..self.places[&proxy]
        };
        let process = ProxyProcess::start(proxy, self.programs, &places, self.folder.path())?;

        Ok(Subject {
            clients: Clients::default(),
            processes: process.processes()?,
            _process: process,
            worker_prefix: if proxy.is_node() { "proxy-" } else { "" },
            places,
            totals: Totals::default(),
        })
    }

    /// Connects the clients, and fills the proxy's pools in a slice that does not count.
    fn warm_up(&self, subject: &mut Subject, workload: Workload) -> Result<(), BenchError> {
        subject.clients = self.drive(Clients::connect(workload, &subject.places))?;
        self.run_slice(subject, workload)?;
        subject.totals = Totals::default();
        Ok(())
    }

    fn run_slice(&self, subject: &mut Subject, workload: Workload) -> Result<(), BenchError> {
        let spacing = match workload {
            Workload::Half(_) => Some(2 * self.shortest_spacing(subject)?),
            _ => None,
        };

        let (mut latencies, time) =
            self.account(subject, async |it| it.clients.run(SLICE, spacing).await)?;
        let figure = match workload {
            Workload::Half(_) => percentile_us(&mut latencies, 99).unwrap_or_default() as f64,
            _ => microseconds_each(time, latencies.len()),
        };
        subject.totals.slices.push(figure);
        subject.totals.operations += latencies.len();
        subject.totals.latencies.extend(latencies);

        // The next proxy begins only when this one rests.
        self.drive(subject.clients.close_opened())?;
        subject.counters_at_rest();
        Ok(())
    }

    /// Returns the time between two operations at the maximum rate.
    fn shortest_spacing(&self, subject: &mut Subject) -> Result<Duration, BenchError> {
        let began = Instant::now();
        let operations = self.drive(subject.clients.run(SLICE, None))?.len();
        Ok(began.elapsed() / operations as u32)
    }

    fn measure_memory(
        &self,
        case: Case,
        proxy: ProxyKind,
        connections: usize,
    ) -> Result<ProxyMeasurement, BenchError> {
        let mut subject = self.start(proxy, case)?;
        let empty = memory(&subject.processes);
        let connect = async |it: &mut Subject| Clients::connect(case.what, &it.places).await;
        subject.clients = self.account(&mut subject, connect)?.0;
        subject.totals.operations = connections;

        // Let the proxy free the memory that only the handshakes needed.
        std::thread::sleep(Duration::from_secs(1));
        let bytes = memory(&subject.processes).saturating_sub(empty) / connections as u64;
        Ok(ProxyMeasurement {
            per_second: 0.0,
            memory: Some(bytes),
            slices: vec![bytes as f64],
            ..subject.totals.into_measurement()
        })
    }

    /// Runs a load, and adds its times to the totals. Also returns the proxy's processor time.
    fn account<T>(
        &self,
        subject: &mut Subject,
        load: impl AsyncFnOnce(&mut Subject) -> io::Result<T>,
    ) -> Result<(T, Duration), BenchError> {
        let upstreams = BTreeSet::from([self.upstreams.id()]);
        let upstreams_before = cpu_time(&upstreams);
        let before = subject.counters_at_rest();
        let clients_before = own_time();
        let began = Instant::now();

        let result = self.drive(load(subject))?;

        subject.totals.elapsed += began.elapsed();
        subject.totals.clients += own_time().saturating_sub(clients_before);
        let after = subject.counters_at_rest();
        subject.totals.upstreams += cpu_time(&upstreams).saturating_sub(upstreams_before);
        Ok((result, subject.totals.proxy.add(&before, &after)))
    }

    fn drive<T>(&self, clients: impl Future<Output = io::Result<T>>) -> Result<T, BenchError> {
        let result = self.runtime.block_on(clients);
        result.map_err(BenchError::io("a client failed"))
    }
}

impl Drop for Testbed<'_> {
    fn drop(&mut self) {
        self.upstreams.kill().ok();
        self.upstreams.wait().ok();
    }
}

/// Runs a step for each subject that has not failed, in a random order.
fn take_turns<T, E>(
    subjects: &mut [(ProxyKind, Result<T, E>)],
    mut step: impl FnMut(&mut T) -> Result<(), E>,
) {
    let random = RandomState::new();
    subjects.sort_by_key(|(proxy, _)| random.hash_one(proxy.name()));

    for (_, state) in subjects {
        if let Ok(subject) = state
            && let Err(error) = step(subject)
        {
            *state = Err(error);
        }
    }
}

/// A running proxy with its clients.
struct Subject {
    /// Dropped first, because a proxy may wait for its clients before it ends.
    clients: Clients,
    _process: ProxyProcess,
    processes: BTreeSet<u32>,
    worker_prefix: &'static str,
    places: ListenAddresses,
    totals: Totals,
}

impl Subject {
    fn counters_at_rest(&self) -> ThreadCounters {
        ThreadCounters::at_rest(&self.processes, self.worker_prefix)
    }
}

/// The sums over the slices of one proxy.
#[derive(Default)]
struct Totals {
    operations: usize,
    elapsed: Duration,
    proxy: ProxyTime,
    clients: Duration,
    upstreams: Duration,
    latencies: Vec<Duration>,
    slices: Vec<f64>,
}

impl Totals {
    fn into_measurement(mut self) -> ProxyMeasurement {
        let each = |time| microseconds_each(time, self.operations);
        ProxyMeasurement {
            cpu_us: each(self.proxy.total()),
            user_us: each(self.proxy.user()),
            system_us: each(self.proxy.system()),
            other_threads_us: each(self.proxy.other_threads),
            clients_us: each(self.clients),
            upstreams_us: each(self.upstreams),
            per_second: self.operations as f64 / self.elapsed.as_secs_f64(),
            p50_us: percentile_us(&mut self.latencies, 50),
            p99_us: percentile_us(&mut self.latencies, 99),
            memory: None,
            slices: self.slices,
        }
    }
}

/// Returns the processor time of the calling thread.
fn own_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

fn microseconds_each(time: Duration, operations: usize) -> f64 {
    time.as_secs_f64() * 1e6 / operations as f64
}

fn percentile_us(latencies: &mut [Duration], percent: usize) -> Option<u64> {
    if latencies.is_empty() {
        return None;
    }
    let (_, latency, _) = latencies.select_nth_unstable(latencies.len() * percent / 100);
    Some(latency.as_micros() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_order_changes_and_a_failed_proxy_drops_out() {
        let mut subjects = ProxyKind::PEERS.map(|proxy| (proxy, Ok(proxy)));
        take_turns(&mut subjects, |proxy| match proxy {
            ProxyKind::Caddy => Err(()),
            _ => Ok(()),
        });

        let mut orders = BTreeSet::new();
        for _ in 0..200 {
            let mut order = Vec::new();
            take_turns(&mut subjects, |proxy| {
                order.push(proxy.name());
                Ok(())
            });
            orders.insert(order.join(" "));
        }
        assert_eq!(Vec::from_iter(orders), ["HAProxy nginx", "nginx HAProxy"]);
    }
}
