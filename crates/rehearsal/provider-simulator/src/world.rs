//! The routing of every address, and the tasks that change it. This module has no clock and no I/O.
//!
//! An address has one running task at a time. The others queue in call order, so the last call
//! wins. A task's outcome is drawn at creation from the seed and the task number, so polling does
//! not affect it.

use crate::clock::ScaledInstant;
use crate::config::{Address, TaskBehaviour};
use fastrand::Rng;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use twinsite_model::spec::ServerName;
use twinsite_provider_faults::block::AddressBlock;
use twinsite_provider_faults::delay::Delay;
use twinsite_provider_faults::faults::{ApiFault, TaskFailureMode};

/// Maximum number of queued tasks per address.
const WAITING_MAX: usize = 100;
/// Number of finished tasks that are kept.
const FINISHED_MAX: usize = 1_000;
/// Fraction of its duration that a task at the head of the queue spends in `todo`.
const TODO_PART: f64 = 0.1;
/// Default for the extra duration of a late task, and for the routing delay after "done".
const LATE: Delay = Delay::Between(Duration::from_mins(3), Duration::from_mins(10));

/// The number of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TaskId(pub u64);

/// The first number; OVH's have nine digits and more.
const FIRST_TASK: u64 = 100_000_001;

/// The status of a task, with OVH's names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Status {
    /// Queued.
    Todo,
    /// Running.
    Doing,
    /// The provider reports success.
    Done,
    /// Failed; the customer must act.
    CustomerError,
    /// Failed; the provider must act.
    OvhError,
    Cancelled,
}

impl Status {
    pub const fn is_final(self) -> bool {
        !matches!(self, Self::Todo | Self::Doing)
    }

    /// Returns OVH's spelling.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Todo => "todo",
            Self::Doing => "doing",
            Self::Done => "done",
            Self::CustomerError => "customerError",
            Self::OvhError => "ovhError",
            Self::Cancelled => "cancelled",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TaskOutcome {
    Routed,
    Nothing(Status),
    /// The address is routed this long after "done".
    RoutedAfter(Duration),
    /// The API shows the new route with "done", and the packets follow after `lag`.
    Lagging {
        lag: Duration,
        /// Whether the former server loses the packets at once.
        has_gap: bool,
    },
}

#[derive(Debug, Clone)]
pub(crate) struct Task {
    pub(crate) id: TaskId,
    pub(crate) block: AddressBlock,
    pub(crate) to: Option<ServerName>,
    pub(crate) status: Status,
    pub(crate) made: ScaledInstant,
    pub(crate) listed: ScaledInstant,
    pub(crate) updated: Option<ScaledInstant>,
    pub(crate) ended: Option<ScaledInstant>,
    pub(crate) comment: Option<String>,
    /// Duration from reaching the head of the queue until the end; `None` if the task is stuck.
    takes: Option<Duration>,
    final_outcome: TaskOutcome,
    /// Time of the next transition; `None` while the task is queued or stuck.
    due: Option<ScaledInstant>,
}

impl Task {
    /// Returns the time at which the task ended without routing the address.
    pub(crate) fn failed(&self) -> Option<ScaledInstant> {
        if matches!(self.final_outcome, TaskOutcome::Nothing(_)) {
            self.ended
        } else {
            None
        }
    }

    /// Returns the time of the task's last effect. Routing may happen some time after "done".
    pub(crate) fn over(&self) -> Option<ScaledInstant> {
        match self.final_outcome {
            TaskOutcome::RoutedAfter(lag) | TaskOutcome::Lagging { lag, .. } => {
                self.ended.map(|ended| ended.after(lag))
            }
            TaskOutcome::Routed | TaskOutcome::Nothing(_) => self.ended,
        }
    }
}

/// An address with its unfinished tasks.
#[derive(Debug)]
struct AddressState {
    block: AddressBlock,
    routed_to: Option<ServerName>,
    tasks: VecDeque<TaskId>,
}

/// A routing change to apply to the real network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RouteOrder {
    pub(crate) block: AddressBlock,
    pub(crate) from: Option<ServerName>,
    pub(crate) to: Option<ServerName>,
    /// The task that ends once the change is applied.
    task: Option<TaskId>,
    /// Whether the API shows the change.
    is_shown: bool,
}

impl RouteOrder {
    /// Returns the order for an address's initial route.
    pub(crate) const fn at_start(block: AddressBlock, to: ServerName) -> Self {
        Self {
            block,
            from: None,
            to: Some(to),
            task: None,
            is_shown: true,
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum EngineAction {
    /// Apply this order, then report the result with [`ProviderState::routed`].
    Route(RouteOrder),
    /// Wait until this instant, or indefinitely if `None`.
    Wait(Option<ScaledInstant>),
}

/// Why a move is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MoveRejection {
    /// The address's queue is full.
    Full,
    /// The provider has no such address.
    NoAddress,
}

/// The provider's network.
#[derive(Debug)]
pub(crate) struct ProviderState {
    seed: u64,
    behaviour: TaskBehaviour,
    places: Vec<AddressState>,
    tasks: BTreeMap<TaskId, Task>,
    next_task: u64,
    /// Pending routing changes without a visible task: manual moves, and routing that lags behind
    /// "done".
    unannounced: Vec<(ScaledInstant, AddressBlock, Option<ServerName>)>,
    /// Pending changes of the network that the API shows already.
    lagging: Vec<(ScaledInstant, RouteOrder)>,
}

impl ProviderState {
    pub(crate) fn new(seed: u64, behaviour: TaskBehaviour, addresses: &[Address]) -> Self {
        let place = |address: &Address| AddressState {
            block: address.block,
            routed_to: Some(address.routed_to.clone()),
            tasks: VecDeque::new(),
        };
        Self {
            seed,
            behaviour,
            places: addresses.iter().map(place).collect(),
            tasks: BTreeMap::new(),
            next_task: FIRST_TASK,
            unannounced: Vec::new(),
            lagging: Vec::new(),
        }
    }

    pub(crate) fn blocks(&self) -> impl Iterator<Item = AddressBlock> {
        self.places.iter().map(|place| place.block)
    }

    /// Where an address is routed, if it is routed anywhere.
    pub(crate) fn routed_to(&self, block: AddressBlock) -> Option<&ServerName> {
        self.place(block)?.routed_to.as_ref()
    }

    /// Whether a task of this address is not finished.
    pub(crate) fn is_busy(&self, block: AddressBlock) -> bool {
        self.place(block)
            .is_some_and(|place| !place.tasks.is_empty())
    }

    pub(crate) fn task(&self, id: TaskId) -> Option<&Task> {
        self.tasks.get(&id)
    }

    pub(crate) fn tasks(&self) -> impl Iterator<Item = &Task> {
        self.tasks.values()
    }

    /// Creates a task that moves an address, subject to the currently active faults.
    pub(crate) fn take<'a>(
        &mut self,
        block: AddressBlock,
        to: Option<ServerName>,
        now: ScaledInstant,
        faults: impl Iterator<Item = &'a ApiFault>,
    ) -> Result<&Task, MoveRejection> {
        let number = self.next_task;
        let place = self
            .places
            .iter_mut()
            .find(|place| place.block == block)
            .ok_or(MoveRejection::NoAddress)?;
        if place.tasks.len() >= WAITING_MAX {
            return Err(MoveRejection::Full);
        }

        let id = TaskId(number);
        self.next_task += 1;
        place.tasks.push_back(id);
        let mut lots = seeded_rng(self.seed, number);
        let listed = now.after(self.behaviour.listed_after.draw(&mut lots));
        let (takes, final_outcome) = draw_outcome(self.behaviour.takes, faults, &mut lots);
        let mut task = Task {
            id,
            block,
            to,
            status: Status::Todo,
            made: now,
            listed,
            updated: None,
            ended: None,
            comment: None,
            takes,
            final_outcome,
            due: None,
        };
        if place.tasks.len() == 1 {
            task.due = Some(turn(&task, now));
        }

        let to = task.to.as_ref().map_or("nowhere", ServerName::as_str);
        tracing::info!(task = number, address = %block, to, "task accepted");
        Ok(self.tasks.entry(id).or_insert(task))
    }

    /// Moves an address without a task, like a manual move in the console.
    pub(crate) fn move_unannounced(
        &mut self,
        block: AddressBlock,
        to: Option<ServerName>,
        now: ScaledInstant,
    ) {
        self.unannounced.push((now, block, to));
    }

    /// Ends an unfinished task; "done" routes the address first. Returns whether such a task
    /// existed.
    pub(crate) fn end(&mut self, id: TaskId, status: Status, now: ScaledInstant) -> bool {
        let Some(task) = self
            .tasks
            .get_mut(&id)
            .filter(|task| !task.status.is_final())
        else {
            return false;
        };

        if status == Status::Done {
            task.final_outcome = TaskOutcome::Routed;
            task.status = Status::Doing;
            task.due = Some(now);

            // The task jumps ahead of older ones.
            if let Some(place) = self
                .places
                .iter_mut()
                .find(|place| place.block == task.block)
            {
                place.tasks.retain(|other| *other != id);
                place.tasks.push_front(id);
            }
        } else {
            self.finish(id, status, Some("Ended by hand".to_owned()), now);
        }

        true
    }

    /// Advances the tasks to `now` and returns the next routing change, or the time to wait.
    pub(crate) fn next(&mut self, now: ScaledInstant) -> EngineAction {
        if let Some(at) = self.unannounced.iter().position(|(due, ..)| *due <= now) {
            let (_, block, to) = self.unannounced.remove(at);
            let from = self.routed_to(block).cloned();
            return EngineAction::Route(RouteOrder {
                block,
                from,
                to,
                task: None,
                is_shown: true,
            });
        }

        while let Some(id) = self.due(now) {
            let Some(task) = self.tasks.get_mut(&id) else {
                break;
            };
            if task.status == Status::Todo {
                let doing = task.takes.map(|takes| takes.mul_f64(1.0 - TODO_PART));
                task.status = Status::Doing;
                task.updated = task.due;
                task.due = task.due.zip(doing).map(|(since, doing)| since.after(doing));
                continue;
            }

            match task.final_outcome {
                TaskOutcome::Routed => {
                    task.due = None; // until `routed` reports the result
                    let block = task.block;
                    let to = task.to.clone();
                    let from = self.routed_to(block).cloned();
                    return EngineAction::Route(RouteOrder {
                        block,
                        from,
                        to,
                        task: Some(id),
                        is_shown: true,
                    });
                }
                TaskOutcome::Nothing(status) => {
                    let comment = (status != Status::Done).then(|| "Simulated fault".to_owned());
                    self.finish(id, status, comment, now);
                }
                TaskOutcome::RoutedAfter(later) => {
                    let block = task.block;
                    let to = task.to.clone();
                    self.unannounced.push((now.after(later), block, to));
                    self.finish(id, Status::Done, None, now);
                }
                TaskOutcome::Lagging { lag, has_gap } => {
                    let block = task.block;
                    let to = task.to.clone();
                    self.show_route_early(block, to, has_gap.then_some(now), now.after(lag));
                    self.finish(id, Status::Done, None, now);
                }
            }
        }

        if let Some(at) = self.lagging.iter().position(|(due, _)| *due <= now) {
            return EngineAction::Route(self.lagging.remove(at).1);
        }

        let dues = self.unannounced.iter().map(|(due, ..)| *due);
        let dues = dues.chain(self.lagging.iter().map(|(due, _)| *due));
        EngineAction::Wait(
            dues.chain(self.tasks.values().filter_map(|task| task.due))
                .min(),
        )
    }

    /// Changes the route in the API, and schedules the changes of the network.
    fn show_route_early(
        &mut self,
        block: AddressBlock,
        to: Option<ServerName>,
        gap_begins: Option<ScaledInstant>,
        arrives: ScaledInstant,
    ) {
        let Some(place) = self.places.iter_mut().find(|place| place.block == block) else {
            return;
        };
        let from = std::mem::replace(&mut place.routed_to, to.clone());
        let order = |to| RouteOrder {
            block,
            from: from.clone(),
            to,
            task: None,
            is_shown: false,
        };

        self.lagging.retain(|(_, earlier)| earlier.block != block);
        self.lagging.extend(gap_begins.map(|at| (at, order(None))));
        self.lagging.push((arrives, order(to)));
    }

    /// Records the result of applying an order.
    pub(crate) fn routed(
        &mut self,
        order: RouteOrder,
        outcome: Result<(), String>,
        now: ScaledInstant,
    ) {
        let place = self
            .places
            .iter_mut()
            .find(|place| place.block == order.block);
        if let (Ok(()), Some(place)) = (&outcome, place)
            && order.is_shown
        {
            place.routed_to = order.to;
            self.lagging
                .retain(|(_, earlier)| earlier.block != order.block);
        }

        if let Some(id) = order.task {
            match outcome {
                Ok(()) => self.finish(id, Status::Done, None, now),
                Err(why) => self.finish(id, Status::OvhError, Some(why), now),
            }
        }
    }

    /// The task that is due first.
    fn due(&self, now: ScaledInstant) -> Option<TaskId> {
        let due = self
            .tasks
            .values()
            .filter_map(|task| Some((task.due.filter(|due| *due <= now)?, task.id)));
        due.min().map(|(_, id)| id)
    }

    fn finish(&mut self, id: TaskId, status: Status, comment: Option<String>, now: ScaledInstant) {
        // It may have been ended by hand while its address was being routed.
        let Some(task) = self
            .tasks
            .get_mut(&id)
            .filter(|task| !task.status.is_final())
        else {
            return;
        };

        task.status = status;
        task.comment = comment;
        task.due = None;
        task.updated = Some(now);
        task.ended = Some(now);
        let block = task.block;
        tracing::info!(task = id.0, address = %block, status = status.as_str(), "task ended");

        if let Some(place) = self.places.iter_mut().find(|place| place.block == block) {
            place.tasks.retain(|other| *other != id);
            let next = place
                .tasks
                .front()
                .and_then(|next| self.tasks.get_mut(next));
            if let Some(next) =
                next.filter(|next| next.due.is_none() && next.status == Status::Todo)
            {
                next.due = Some(turn(next, now));
            }
        }

        let finished = self.tasks.values().filter(|task| task.status.is_final());
        let oldest = finished.clone().next().map(|task| task.id);
        if finished.count() > FINISHED_MAX
            && let Some(oldest) = oldest
        {
            self.tasks.remove(&oldest);
        }
    }

    fn place(&self, block: AddressBlock) -> Option<&AddressState> {
        self.places.iter().find(|place| place.block == block)
    }
}

/// Returns when a task that reaches the head of the queue now changes to `doing`.
fn turn(task: &Task, now: ScaledInstant) -> ScaledInstant {
    now.after(task.takes.unwrap_or_default().mul_f64(TODO_PART))
}

/// Returns an independent random generator for one task or call, so that other events do not affect
/// its draws.
pub(crate) fn seeded_rng(seed: u64, number: u64) -> Rng {
    // Adjacent seeds would give similar first draws; the golden ratio spreads them.
    Rng::with_seed(seed ^ number.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

/// Draws a task's duration and outcome. A later fault in `faults` overrides the duration. With
/// several ending faults, each gets its own percentage.
fn draw_outcome<'a>(
    usual: Delay,
    faults: impl Iterator<Item = &'a ApiFault>,
    lots: &mut Rng,
) -> (Option<Duration>, TaskOutcome) {
    let mut takes = usual;
    let mut lot = lots.u8(0..100);
    let mut ending = None;
    for fault in faults {
        match fault {
            ApiFault::TaskTimes { takes: other } => takes = *other,
            ApiFault::TaskEnds {
                how,
                percent,
                delay,
            } if ending.is_none() => {
                if lot < percent.get() {
                    ending = Some((*how, *delay));
                } else {
                    lot -= percent.get();
                }
            }
            _ => {}
        }
    }

    let takes = takes.draw(lots);
    let Some((how, delay)) = ending else {
        return (Some(takes), TaskOutcome::Routed);
    };

    let mut later = || delay.unwrap_or(LATE).draw(lots);
    match how {
        TaskFailureMode::CustomerError => {
            (Some(takes), TaskOutcome::Nothing(Status::CustomerError))
        }
        TaskFailureMode::OvhError => (Some(takes), TaskOutcome::Nothing(Status::OvhError)),
        TaskFailureMode::Cancelled => (Some(takes), TaskOutcome::Nothing(Status::Cancelled)),
        TaskFailureMode::NotRouted => (Some(takes), TaskOutcome::Nothing(Status::Done)),
        TaskFailureMode::Late => (Some(takes + later()), TaskOutcome::Routed),
        TaskFailureMode::RoutedLater => (Some(takes), TaskOutcome::RoutedAfter(later())),
        TaskFailureMode::PacketsLater | TaskFailureMode::Gap => {
            let has_gap = how == TaskFailureMode::Gap;
            (
                Some(takes),
                TaskOutcome::Lagging {
                    lag: later(),
                    has_gap,
                },
            )
        }
        TaskFailureMode::Stuck => (
            delay.map(|delay| delay.draw(lots)),
            TaskOutcome::Nothing(Status::Cancelled),
        ),
    }
}

#[cfg(test)]
#[path = "world/tests.rs"]
mod tests;
