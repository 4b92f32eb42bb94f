//! The next action of a running move or provider call.

use twinsite_model::{BootTime, Command};

/// What a running operation needs now.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct Next {
    /// Commands to propose, in this order. Each is refused by the model if it comes before its turn.
    pub(crate) commands: Vec<Command>,
    /// When time alone makes the next one due.
    pub(crate) wake: Option<BootTime>,
    /// What is being waited for.
    pub(crate) waiting_for: String,
}

impl Next {
    pub(crate) fn propose(commands: impl Into<Vec<Command>>) -> Self {
        Self { commands: commands.into(), wake: None, waiting_for: "the log".to_owned() }
    }

    pub(crate) fn wait(wake: Option<BootTime>, waiting_for: impl Into<String>) -> Self {
        Self { commands: Vec::new(), wake, waiting_for: waiting_for.into() }
    }
}
