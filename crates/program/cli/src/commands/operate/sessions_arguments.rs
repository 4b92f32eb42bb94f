//! Arguments of `twinsite sessions`.

use crate::commands::arguments::{ClientArguments, QueryArguments, duration};
use clap::{Args, Subcommand};
use std::time::Duration;
use twinsite_model::SiteName;
use twinsite_model::spec::HumanDuration;

/// `sessions`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct SessionsArguments {
    /// Action to take [default: list the rooms]
    #[command(subcommand)]
    pub command: Option<SessionsCommand>,
    /// Connection options
    #[command(flatten)]
    pub client: ClientArguments,
}

impl SessionsArguments {
    /// Returns the connection options.
    pub fn client(&self) -> &ClientArguments {
        match &self.command {
            None => &self.client,
            Some(SessionsCommand::Move(arguments)) => &arguments.client,
            Some(SessionsCommand::Stay(arguments)) => &arguments.client,
        }
    }
}

/// `sessions move` and `stay`.
#[derive(Debug, Subcommand)]
pub enum SessionsCommand {
    /// Evacuate all other sites: drain their instances, then move the rooms that remain at the
    /// deadline
    #[command(after_help = "Examples:
  twinsite sessions move --to sbg --within 2h
  twinsite sessions move --to sbg --within 2h && twinsite switchover --to sbg
  twinsite sessions move --to sbg --within 0s --over 5m

A drained instance keeps its rooms (meetings), but gets no new rooms. No meeting is interrupted
before --within has elapsed. You can interrupt the command at any time, and the instances then
keep draining. Run the same command again to resume, or run `twinsite sessions stay` to end the
drains.")]
    Move(SessionsMoveArguments),
    /// End all drains, so that every instance accepts new rooms again
    #[command(after_help = "Examples:
  twinsite sessions stay")]
    Stay(QueryArguments),
}

/// `sessions move`.
#[derive(Debug, Args)]
pub struct SessionsMoveArguments {
    /// Connection options
    #[command(flatten)]
    pub client: ClientArguments,
    /// Site to move the rooms to
    #[arg(long, value_name = "SITE")]
    pub to: SiteName,
    /// Time to wait for meetings to end before moving them
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub within: HumanDuration,
    /// Period over which the remaining rooms are moved, one at a time
    #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "1m")]
    pub over: HumanDuration,
}

impl SessionsMoveArguments {
    /// Returns the pause between two moves for this number of rooms.
    pub fn pause(&self, rooms: usize) -> Duration {
        self.over.0 / u32::try_from(rooms.max(1)).unwrap_or(u32::MAX)
    }
}
