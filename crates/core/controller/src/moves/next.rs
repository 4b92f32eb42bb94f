//! The next action of a running move or provider call.

use twinsite_model::{BootTime, Command};

/// The next action of a running operation.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct NextAction {
    /// Commands to propose, in this order. The model rejects a command that arrives out of order.
    pub(crate) commands: Vec<Command>,
    /// Time at which the next action is due without further input.
    pub(crate) wake: Option<BootTime>,
    /// Description of the awaited condition.
    pub(crate) waiting_for: String,
}

impl NextAction {
    pub(crate) fn propose(commands: impl Into<Vec<Command>>) -> Self {
        Self {
            commands: commands.into(),
            wake: None,
            waiting_for: "the log".to_owned(),
        }
    }

    pub(crate) fn wait(wake: Option<BootTime>, waiting_for: impl Into<String>) -> Self {
        Self {
            commands: Vec::new(),
            wake,
            waiting_for: waiting_for.into(),
        }
    }
}
