//! The routing of every address, and the tasks that change it. This module has no clock and no I/O.
//!
//! An address has one running task at a time. The others queue in call order, so the last call wins. A task's
//! outcome is drawn at creation from the seed and the task number, so polling does not affect it.

use crate::block::Block;
use crate::clock::Moment;
use crate::config::{Address, TaskHabits};
use crate::delay::Delay;
use crate::trouble::{Ending, Trouble};
use fastrand::Rng;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use twinsite_model::spec::ServerName;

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
    /// Cancelled.
    Cancelled,
}

impl Status {
    /// Whether this status is final.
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

/// The predetermined outcome of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    Routed,
    Nothing(Status),
    /// The address is routed this long after "done".
    RoutedAfter(Duration),
}

/// A task.
#[derive(Debug, Clone)]
pub(crate) struct Task {
    pub(crate) id: TaskId,
    pub(crate) block: Block,
    pub(crate) to: Option<ServerName>,
    pub(crate) status: Status,
    pub(crate) made: Moment,
    pub(crate) listed: Moment,
    pub(crate) updated: Option<Moment>,
    pub(crate) ended: Option<Moment>,
    pub(crate) comment: Option<String>,
    /// Duration from reaching the head of the queue until the end; `None` if the task is stuck.
    takes: Option<Duration>,
    fate: Fate,
    /// Time of the next transition; `None` while the task is queued or stuck.
    due: Option<Moment>,
}

impl Task {
    /// Returns the time of the task's last effect. Routing may happen some time after "done".
    pub(crate) fn over(&self) -> Option<Moment> {
        match self.fate {
            Fate::RoutedAfter(later) => self.ended.map(|ended| ended.after(later)),
            Fate::Routed | Fate::Nothing(_) => self.ended,
        }
    }
}

/// An address with its unfinished tasks.
#[derive(Debug)]
struct Place {
    block: Block,
    routed_to: Option<ServerName>,
    tasks: VecDeque<TaskId>,
}

/// A routing change to apply to the real network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Order {
    pub(crate) block: Block,
    pub(crate) from: Option<ServerName>,
    pub(crate) to: Option<ServerName>,
    /// The task that ends once the change is applied.
    task: Option<TaskId>,
}

impl Order {
    /// Returns the order for an address's initial route.
    pub(crate) const fn at_start(block: Block, to: ServerName) -> Self {
        Self { block, from: None, to: Some(to), task: None }
    }
}

/// The engine's next action.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// Apply this order, then report the result with [`World::routed`].
    Route(Order),
    /// Wait until this instant, or indefinitely if `None`.
    Wait(Option<Moment>),
}

/// Why a move is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NotTaken {
    /// The address's queue is full.
    Full,
    /// The provider has no such address.
    NoAddress,
}

/// The provider's network.
#[derive(Debug)]
pub(crate) struct World {
    seed: u64,
    habits: TaskHabits,
    places: Vec<Place>,
    tasks: BTreeMap<TaskId, Task>,
    next_task: u64,
    /// Pending routing changes without a visible task: manual moves, and routing that lags behind "done".
    unannounced: Vec<(Moment, Block, Option<ServerName>)>,
}

impl World {
    pub(crate) fn new(seed: u64, habits: TaskHabits, addresses: &[Address]) -> Self {
        let place = |address: &Address| Place {
            block: address.block,
            routed_to: Some(address.routed_to.clone()),
            tasks: VecDeque::new(),
        };
        Self {
            seed,
            habits,
            places: addresses.iter().map(place).collect(),
            tasks: BTreeMap::new(),
            next_task: FIRST_TASK,
            unannounced: Vec::new(),
        }
    }

    pub(crate) fn blocks(&self) -> impl Iterator<Item = Block> {
        self.places.iter().map(|place| place.block)
    }

    /// Where an address is routed, if it is routed anywhere.
    pub(crate) fn routed_to(&self, block: Block) -> Option<&ServerName> {
        self.place(block)?.routed_to.as_ref()
    }

    /// Whether a task of this address is not finished.
    pub(crate) fn is_busy(&self, block: Block) -> bool {
        self.place(block).is_some_and(|place| !place.tasks.is_empty())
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
        block: Block,
        to: Option<ServerName>,
        now: Moment,
        troubles: impl Iterator<Item = &'a Trouble>,
    ) -> Result<&Task, NotTaken> {
        let number = self.next_task;
        let place = self.places.iter_mut().find(|place| place.block == block).ok_or(NotTaken::NoAddress)?;
        if place.tasks.len() >= WAITING_MAX {
            return Err(NotTaken::Full);
        }
        let id = TaskId(number);
        self.next_task += 1;
        place.tasks.push_back(id);
        let mut lots = lots(self.seed, number);
        let listed = now.after(self.habits.listed_after.draw(&mut lots));
        let (takes, fate) = drawn(self.habits.takes, troubles, &mut lots);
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
            fate,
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
    pub(crate) fn move_unannounced(&mut self, block: Block, to: Option<ServerName>, now: Moment) {
        self.unannounced.push((now, block, to));
    }

    /// Ends an unfinished task; "done" routes the address first. Returns whether such a task existed.
    pub(crate) fn end(&mut self, id: TaskId, status: Status, now: Moment) -> bool {
        let Some(task) = self.tasks.get_mut(&id).filter(|task| !task.status.is_final()) else { return false };
        if status == Status::Done {
            task.fate = Fate::Routed;
            task.status = Status::Doing;
            task.due = Some(now);
            // The task jumps ahead of older ones.
            if let Some(place) = self.places.iter_mut().find(|place| place.block == task.block) {
                place.tasks.retain(|other| *other != id);
                place.tasks.push_front(id);
            }
        } else {
            self.finish(id, status, Some("Ended by hand".to_owned()), now);
        }
        true
    }

    /// Advances the tasks to `now` and returns the next routing change, or the time to wait.
    pub(crate) fn next(&mut self, now: Moment) -> Next {
        if let Some(at) = self.unannounced.iter().position(|(due, ..)| *due <= now) {
            let (_, block, to) = self.unannounced.remove(at);
            let from = self.routed_to(block).cloned();
            return Next::Route(Order { block, from, to, task: None });
        }
        while let Some(id) = self.due(now) {
            let Some(task) = self.tasks.get_mut(&id) else { break };
            if task.status == Status::Todo {
                let doing = task.takes.map(|takes| takes.mul_f64(1.0 - TODO_PART));
                task.status = Status::Doing;
                task.updated = task.due;
                task.due = task.due.zip(doing).map(|(since, doing)| since.after(doing));
                continue;
            }
            match task.fate {
                Fate::Routed => {
                    task.due = None; // until `routed` reports the result
                    let (block, to) = (task.block, task.to.clone());
                    let from = self.routed_to(block).cloned();
                    return Next::Route(Order { block, from, to, task: Some(id) });
                }
                Fate::Nothing(status) => {
                    let comment = (status != Status::Done).then(|| "Simulated trouble".to_owned());
                    self.finish(id, status, comment, now);
                }
                Fate::RoutedAfter(later) => {
                    let (block, to) = (task.block, task.to.clone());
                    self.unannounced.push((now.after(later), block, to));
                    self.finish(id, Status::Done, None, now);
                }
            }
        }
        let dues = self.unannounced.iter().map(|(due, ..)| *due);
        Next::Wait(dues.chain(self.tasks.values().filter_map(|task| task.due)).min())
    }

    /// Records the result of applying an order.
    pub(crate) fn routed(&mut self, order: Order, outcome: Result<(), String>, now: Moment) {
        let place = self.places.iter_mut().find(|place| place.block == order.block);
        if let (Ok(()), Some(place)) = (&outcome, place) {
            place.routed_to = order.to;
        }
        if let Some(id) = order.task {
            match outcome {
                Ok(()) => self.finish(id, Status::Done, None, now),
                Err(why) => self.finish(id, Status::OvhError, Some(why), now),
            }
        }
    }

    /// The task that is due first.
    fn due(&self, now: Moment) -> Option<TaskId> {
        let due = self.tasks.values().filter_map(|task| Some((task.due.filter(|due| *due <= now)?, task.id)));
        due.min().map(|(_, id)| id)
    }

    fn finish(&mut self, id: TaskId, status: Status, comment: Option<String>, now: Moment) {
        // It may have been ended by hand while its address was being routed.
        let Some(task) = self.tasks.get_mut(&id).filter(|task| !task.status.is_final()) else { return };
        (task.status, task.comment, task.due) = (status, comment, None);
        (task.updated, task.ended) = (Some(now), Some(now));
        let block = task.block;
        tracing::info!(task = id.0, address = %block, status = status.as_str(), "task ended");
        if let Some(place) = self.places.iter_mut().find(|place| place.block == block) {
            place.tasks.retain(|other| *other != id);
            let next = place.tasks.front().and_then(|next| self.tasks.get_mut(next));
            if let Some(next) = next.filter(|next| next.due.is_none() && next.status == Status::Todo) {
                next.due = Some(turn(next, now));
            }
        }
        let finished = self.tasks.values().filter(|task| task.status.is_final());
        let oldest = finished.clone().next().map(|task| task.id);
        if let Some(oldest) = oldest.filter(|_| finished.count() > FINISHED_MAX) {
            self.tasks.remove(&oldest);
        }
    }

    fn place(&self, block: Block) -> Option<&Place> {
        self.places.iter().find(|place| place.block == block)
    }
}

/// Returns when a task that reaches the head of the queue now changes to `doing`.
fn turn(task: &Task, now: Moment) -> Moment {
    now.after(task.takes.unwrap_or_default().mul_f64(TODO_PART))
}

/// Returns an independent random generator for one task or call, so that other events do not affect its draws.
pub(crate) fn lots(seed: u64, number: u64) -> Rng {
    // Adjacent seeds would give similar first draws; the golden ratio spreads them.
    Rng::with_seed(seed ^ number.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

/// Draws a task's duration and outcome. A later fault in `troubles` overrides the duration. With several
/// ending faults, each gets its own percentage.
fn drawn<'a>(
    usual: Delay,
    troubles: impl Iterator<Item = &'a Trouble>,
    lots: &mut Rng,
) -> (Option<Duration>, Fate) {
    let (mut takes, mut lot, mut ending) = (usual, lots.u8(0..100), None);
    for trouble in troubles {
        match trouble {
            Trouble::TaskTimes { takes: other } => takes = *other,
            Trouble::TaskEnds { how, percent, delay } if ending.is_none() => {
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
    let Some((how, delay)) = ending else { return (Some(takes), Fate::Routed) };
    let mut later = || delay.unwrap_or(LATE).draw(lots);
    match how {
        Ending::CustomerError => (Some(takes), Fate::Nothing(Status::CustomerError)),
        Ending::OvhError => (Some(takes), Fate::Nothing(Status::OvhError)),
        Ending::Cancelled => (Some(takes), Fate::Nothing(Status::Cancelled)),
        Ending::NotRouted => (Some(takes), Fate::Nothing(Status::Done)),
        Ending::Late => (Some(takes + later()), Fate::Routed),
        Ending::RoutedLater => (Some(takes), Fate::RoutedAfter(later())),
        Ending::Stuck => (delay.map(|delay| delay.draw(lots)), Fate::Nothing(Status::Cancelled)),
    }
}

#[cfg(test)]
#[path = "world/tests.rs"]
mod tests;
