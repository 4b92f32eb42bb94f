//! The deterministic task scheduler and the virtual clock.

use crate::clock::{HostClock, TrueTime};
use slab::Slab;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;
use twinsite_model::{BootTime, WallTime};

/// Maximum number of polls at one instant. More indicate a livelock.
const POLLS_AT_ONCE_MAX: u32 = 2_000_000;
/// Initial value of every boot clock, in nanoseconds. It is large because code subtracts durations
/// from it.
const BOOT_START: u64 = 1_000_000_000_000;

/// The ID of a machine. Clocks belong to machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MachineId(pub(crate) u32);

/// The ID of a process. Tasks belong to processes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ProcessId(pub(crate) u32);

impl ProcessId {
    /// The simulation's own process, on a machine with an exact clock. It runs the network, the
    /// disks and the operators.
    pub(crate) const WORLD: Self = Self(0);
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TaskId {
    /// Unique, in the order of creation.
    number: u64,
    /// Key in the task table. A later task may reuse it.
    slot: usize,
}

type Work = Pin<Box<dyn Future<Output = ()> + Send>>;

struct Task {
    id: TaskId,
    process: ProcessId,
    /// `None` while the task is being polled.
    work: Option<(Work, Waker)>,
}

struct Machine {
    clock: HostClock,
    /// Whether the whole machine is suspended or paused.
    still: bool,
}

struct Process {
    machine: MachineId,
    frozen: bool,
    /// Tasks that were woken while the process could not run.
    parked: BTreeSet<TaskId>,
}

struct State {
    now: TrueTime,
    next: u64,
    random: fastrand::Rng,
    /// Whether the next task is chosen at random instead of in wake order.
    shuffles: bool,
    tasks: Slab<Task>,
    processes: BTreeMap<ProcessId, Process>,
    machines: BTreeMap<MachineId, Machine>,
    timers: BTreeMap<(TrueTime, u64), Waker>,
    current: ProcessId,
    polls_at_once: u32,
}

thread_local! {
    static STATE: RefCell<Option<State>> = const { RefCell::new(None) };
    /// Separate from `STATE`, because tasks are woken while that is borrowed.
    static WOKEN: RefCell<Vec<TaskId>> = const { RefCell::new(Vec::new()) };
}

struct Wakeup(TaskId);

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        // A waker that outlives its simulation has no effect.
        WOKEN.with_borrow_mut(|woken| woken.push(self.0));
    }
}

fn with<T>(work: impl FnOnce(&mut State) -> T) -> T {
    STATE.with_borrow_mut(|state| work(state.as_mut().expect("a simulation runs on this thread")))
}

/// Returns the process of the running task, or the simulation's own process.
pub(super) fn current_process() -> ProcessId {
    with(|state| state.current)
}

/// A random number from the seed.
pub(super) fn draw() -> u64 {
    with(|state| state.random.u64(..))
}

/// Returns the boot clock of the current process's machine.
pub(super) fn boot_now() -> BootTime {
    with(|state| state.clock(state.current).boot(state.now))
}

/// Returns the wall clock of the current process's machine.
pub(super) fn wall_now() -> WallTime {
    with(|state| state.clock(state.current).wall(state.now))
}

/// Schedules a wake-up at boot time `at`, assuming that the clock does not change.
pub(super) fn wake_at(at: BootTime, waker: &Waker) -> TimerKey {
    with(|state| {
        let when = state.clock(state.current).when(state.now, at);
        let key = (when, state.number());
        state.timers.insert(key, waker.clone());
        TimerKey(key)
    })
}

/// A registered timer. Dropping it cancels the timer.
#[derive(Debug)]
pub(super) struct TimerKey((TrueTime, u64));

impl Drop for TimerKey {
    fn drop(&mut self) {
        // At the end of a simulation, tasks may be dropped after the timer list.
        STATE.with_borrow_mut(|state| state.as_mut().map(|state| state.timers.remove(&self.0)));
    }
}

/// Adds a task to a process, unless the process was killed.
pub(super) fn add(process: ProcessId, work: Work) {
    with(|state| {
        let id = TaskId {
            number: state.number(),
            slot: state.tasks.vacant_key(),
        };
        if !state.processes.contains_key(&process) {
            return;
        }

        state.tasks.insert(Task {
            id,
            process,
            work: Some((work, Arc::new(Wakeup(id)).into())),
        });
        WOKEN.with_borrow_mut(|woken| woken.push(id));
    });
}

impl State {
    fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    fn task(&mut self, id: TaskId) -> Option<&mut Task> {
        self.tasks.get_mut(id.slot).filter(|task| task.id == id)
    }

    /// Tasks of a process, the oldest first.
    fn tasks_of(&self, process: ProcessId) -> BTreeSet<TaskId> {
        self.tasks
            .iter()
            .filter(|(_, task)| task.process == process)
            .map(|(_, task)| task.id)
            .collect()
    }

    fn clock(&self, process: ProcessId) -> &HostClock {
        let machine = self
            .processes
            .get(&process)
            .map_or(MachineId(0), |process| process.machine);
        &self.machines[&machine].clock
    }

    fn runs(&self, process: &Process) -> bool {
        !process.frozen && !self.machines[&process.machine].still
    }

    /// The next task that can run, with its waker.
    fn next_task(&mut self, ready: &mut Vec<TaskId>) -> Option<(TaskId, Work, Waker)> {
        loop {
            if ready.is_empty() {
                return None;
            }

            let at = if self.shuffles {
                self.random.usize(..ready.len())
            } else {
                0
            };
            let id = ready.remove(at);
            let Some(&mut Task { process, .. }) = self.task(id) else {
                continue;
            };

            if !self.runs(&self.processes[&process]) {
                self.processes.get_mut(&process)?.parked.insert(id);
                continue;
            }

            let (work, waker) = self.task(id)?.work.take()?;
            self.current = process;
            self.polls_at_once += 1;
            assert!(
                self.polls_at_once < POLLS_AT_ONCE_MAX,
                "the tasks loop without advancing time at {}",
                self.now
            );
            return Some((id, work, waker));
        }
    }

    /// Moves time to the next timer, unless that lies beyond `until`.
    fn advance(&mut self, until: TrueTime) -> bool {
        self.polls_at_once = 0;
        let Some(&(at, _)) = self.timers.keys().next().filter(|(at, _)| *at <= until) else {
            if until != TrueTime::MAX {
                self.now = self.now.max(until);
            }
            return false;
        };

        self.now = self.now.max(at);
        while let Some(entry) = self
            .timers
            .first_entry()
            .filter(|entry| entry.key().0 <= self.now)
        {
            entry.remove().wake();
        }

        true
    }

    fn wake_all_of(&mut self, machine: MachineId) {
        let processes = self
            .processes
            .iter()
            .filter(|(_, process)| process.machine == machine);
        let tasks: Vec<_> = processes.flat_map(|(id, _)| self.tasks_of(*id)).collect();
        WOKEN.with_borrow_mut(|woken| woken.extend(tasks));
    }
}

/// The simulation on this thread. Another one can start only after this one is dropped.
pub(crate) struct Executor {
    ready: Vec<TaskId>,
    /// Processes that ran at this instant.
    polled: Vec<ProcessId>,
}

impl Executor {
    /// Starts at time zero, with only the simulation's own process.
    pub(crate) fn new(seed: u64) -> Self {
        let mut random = fastrand::Rng::with_seed(seed);
        let clock = HostClock::new(BOOT_START, 0);
        let world = Process {
            machine: MachineId(0),
            frozen: false,
            parked: BTreeSet::new(),
        };

        let state = State {
            now: 0,
            next: 0,
            shuffles: random.bool(),
            random,
            tasks: Slab::new(),
            processes: BTreeMap::from([(ProcessId::WORLD, world)]),
            machines: BTreeMap::from([(
                MachineId(0),
                Machine {
                    clock,
                    still: false,
                },
            )]),
            timers: BTreeMap::new(),
            current: ProcessId::WORLD,
            polls_at_once: 0,
        };
        let before = STATE.replace(Some(state));
        assert!(before.is_none(), "one simulation at a time on a thread");

        WOKEN.take();
        Self {
            ready: Vec::new(),
            polled: Vec::new(),
        }
    }

    /// True time, in nanoseconds since the beginning.
    pub(crate) fn now() -> TrueTime {
        with(|state| state.now)
    }

    /// Returns the number of tasks of all processes.
    pub(crate) fn tasks() -> usize {
        with(|state| state.tasks.len())
    }

    /// Returns a unique number.
    pub(crate) fn number() -> u64 {
        with(State::number)
    }

    /// Adds a machine whose boot clock has this drift.
    pub(crate) fn add_machine(rate_ppm: i32) -> MachineId {
        with(|state| {
            let id = MachineId(u32::try_from(state.machines.len()).unwrap_or(u32::MAX));
            let clock = HostClock::new(BOOT_START + state.now, rate_ppm);
            state.machines.insert(
                id,
                Machine {
                    clock,
                    still: false,
                },
            );
            id
        })
    }

    /// Starts a process on a machine.
    pub(crate) fn add_process(machine: MachineId) -> ProcessId {
        with(|state| {
            let id = ProcessId(u32::try_from(state.number()).unwrap_or(u32::MAX));
            let process = Process {
                machine,
                frozen: false,
                parked: BTreeSet::new(),
            };
            state.processes.insert(id, process);
            id
        })
    }

    /// Kills a process and drops its tasks.
    pub(crate) fn kill(process: ProcessId) {
        let tasks = with(|state| {
            state.processes.remove(&process);
            state
                .tasks_of(process)
                .into_iter()
                .map(|id| state.tasks.remove(id.slot))
                .collect::<Vec<_>>()
        });
        // Drop outside the state borrow, because destructors may wake other tasks or cancel timers.
        drop(tasks);
    }

    /// SIGSTOP, or SIGCONT.
    pub(crate) fn freeze(process: ProcessId, frozen: bool) {
        with(|state| {
            if let Some(process) = state.processes.get_mut(&process) {
                process.frozen = frozen;
                let parked = std::mem::take(&mut process.parked);
                WOKEN.with_borrow_mut(|woken| woken.extend(parked));
            }
        });
    }

    pub(crate) fn is_frozen(process: ProcessId) -> bool {
        with(|state| {
            state
                .processes
                .get(&process)
                .is_some_and(|process| process.frozen)
        })
    }

    /// Stops a whole machine. It is suspended (the boot clock keeps counting) or, with
    /// `with_clock`, paused like a guest in live migration.
    pub(crate) fn pause_machine(machine: MachineId, with_clock: bool) {
        with(|state| {
            let now = state.now;
            let Some(held) = state.machines.get_mut(&machine) else {
                return;
            };
            held.still = true;
            if with_clock && !held.clock.is_paused() {
                held.clock.pause(now);
            }
        });
    }

    /// Resumes a machine. Returns the time for which its clock was stopped.
    pub(crate) fn resume_machine(machine: MachineId) -> Duration {
        with(|state| {
            let now = state.now;
            let Some(held) = state.machines.get_mut(&machine) else {
                return Duration::ZERO;
            };
            held.still = false;
            let missed = held.clock.resume(now);
            state.wake_all_of(machine);
            missed
        })
    }

    /// Calls a function that reads the time, with the clocks of a process.
    pub(crate) fn on_clocks_of<T>(process: ProcessId, read: impl FnOnce() -> T) -> T {
        let caller = with(|state| std::mem::replace(&mut state.current, process));
        let result = read();
        with(|state| state.current = caller);
        result
    }

    /// Returns a machine's boot clock, or `None` while the machine is stopped.
    pub(crate) fn boot(machine: MachineId) -> Option<BootTime> {
        with(|state| {
            let held = &state.machines[&machine];
            (!held.still).then(|| held.clock.boot(state.now))
        })
    }

    /// Changes a machine's clock and wakes its tasks, so that they recompute their timers.
    pub(crate) fn change_clock(machine: MachineId, change: impl FnOnce(&mut HostClock, TrueTime)) {
        with(|state| {
            let now = state.now;
            if let Some(held) = state.machines.get_mut(&machine) {
                change(&mut held.clock, now);
            }
            state.wake_all_of(machine);
        });
    }

    /// Returns a new random generator derived from the seed.
    pub(crate) fn random() -> fastrand::Rng {
        with(|state| state.random.fork())
    }

    /// Runs until true time `until`. At every instant with activity, calls `look` with the
    /// processes that ran, after all tasks are idle.
    pub(crate) fn run_until(&mut self, until: TrueTime, mut look: impl FnMut(&[ProcessId])) {
        loop {
            self.run_ready();
            look(&self.polled);
            if !with(|state| state.advance(until)) {
                return;
            }
        }
    }

    /// Runs everything that can run at this instant.
    fn run_ready(&mut self) {
        self.polled.clear();
        loop {
            WOKEN.with_borrow_mut(|woken| self.ready.append(woken));
            let Some((id, mut work, waker)) = with(|state| state.next_task(&mut self.ready)) else {
                with(|state| state.current = ProcessId::WORLD);
                if WOKEN.with_borrow(Vec::is_empty) {
                    return;
                }
                continue;
            };

            let poll = work.as_mut().poll(&mut Context::from_waker(&waker));
            let over = with(|state| {
                if !self.polled.contains(&state.current) {
                    self.polled.push(state.current);
                }

                match state.task(id) {
                    Some(task) if poll.is_pending() => {
                        task.work = Some((work, waker));
                        return None;
                    }
                    Some(_) => drop(state.tasks.remove(id.slot)),
                    None => {} // the task killed its own process
                }

                Some(work)
            });
            drop(over);
        }
    }

    /// Runs a future outside any process to completion.
    pub(crate) fn block_on<T>(&mut self, future: impl Future<Output = T>) -> T {
        struct Root(AtomicBool);
        impl Wake for Root {
            fn wake(self: Arc<Self>) {
                self.0.store(true, Ordering::Relaxed);
            }
        }

        let mut future = pin!(future);
        let root = Arc::new(Root(AtomicBool::new(true)));
        let waker = Waker::from(Arc::clone(&root));
        loop {
            if root.0.swap(false, Ordering::Relaxed) {
                with(|state| state.current = ProcessId::WORLD);
                if let Poll::Ready(value) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                    return value;
                }
            }

            self.run_ready();
            if !root.0.load(Ordering::Relaxed) {
                assert!(
                    with(|state| state.advance(TrueTime::MAX)),
                    "deadlock: no task is ready and no timer is set"
                );
                root.0.store(true, Ordering::Relaxed);
            }
        }
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        let tasks = with(|state| std::mem::take(&mut state.tasks));
        drop(tasks);
        STATE.take();
        WOKEN.take();
    }
}
