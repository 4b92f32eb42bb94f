//! Snapshot of a simulator's state, for operators and programs.

use crate::TimeScale;
use crate::schedule::ApiFaultView;
use crate::shared::SimulatorContext;
use crate::world::{Status, TaskId};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use twinsite_model::spec::{HumanDuration, ServerName};
use twinsite_provider_faults::block::AddressBlock;
use twinsite_provider_faults::provider::SimulatedProvider;

/// Number of recent tasks in a snapshot.
const TASKS_MAX: usize = 100;

/// A snapshot of the simulator's state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct View {
    pub provider: SimulatedProvider,
    /// Speed of its clock relative to real time.
    pub time_scale: TimeScale,
    pub addresses: Vec<AddressView>,
    /// The latest 100 tasks, oldest first.
    pub tasks: Vec<TaskView>,
    /// Active and future faults.
    #[serde(rename = "troubles")]
    pub faults: Vec<ApiFaultView>,
    /// Calls since the start.
    pub calls: u64,
    /// Number of rejected calls.
    pub refused: u64,
    /// Number of calls that broke a rate limit or hit a login block, without an injected fault.
    #[serde(default)]
    pub over_limit: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AddressView {
    /// The address or block.
    pub block: AddressBlock,
    /// The server to which it is routed.
    pub routed_to: Option<ServerName>,
    /// Whether the address has an unfinished task.
    pub is_busy: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TaskView {
    /// Its number.
    pub id: TaskId,
    /// The address that it moves.
    pub block: AddressBlock,
    /// The destination server; `None` if the task unroutes the address.
    pub to: Option<ServerName>,
    pub status: Status,
    /// Time since the task was created, on the simulator's clock.
    pub age: HumanDuration,
    /// The provider's comment.
    pub comment: Option<String>,
}

pub(crate) fn view(shared: &SimulatorContext) -> View {
    let state = shared.state();
    let now = shared.clock.now();
    let address = |block| AddressView {
        block,
        routed_to: state.world.routed_to(block).cloned(),
        is_busy: state.world.is_busy(block),
    };
    let task = |task: &crate::world::Task| TaskView {
        id: task.id,
        block: task.block,
        to: task.to.clone(),
        status: task.status,
        age: HumanDuration(Duration::from_secs(task.made.until(now).as_secs())),
        comment: task.comment.clone(),
    };

    let count = state.world.tasks().count();
    View {
        provider: shared.provider,
        time_scale: shared.config.time_scale,
        addresses: state.world.blocks().map(address).collect(),
        tasks: state
            .world
            .tasks()
            .skip(count.saturating_sub(TASKS_MAX))
            .map(task)
            .collect(),
        faults: state.schedule.view(now),
        calls: state.calls,
        refused: state.refused,
        over_limit: state.limits.violations,
    }
}
