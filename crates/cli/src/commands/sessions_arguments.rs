//! What `twinsite sessions` can be told.

use super::arguments::{ClientArguments, QueryArguments, duration};
use clap::{Args, Subcommand};
use std::time::Duration;
use twinsite_model::SiteName;
use twinsite_model::spec::HumanDuration;

/// `sessions`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct SessionsArguments {
    /// What to do with them [default: list them]
    #[command(subcommand)]
    pub command: Option<SessionsCommand>,
    /// How the cluster is reached
    #[command(flatten)]
    pub client: ClientArguments,
}

impl SessionsArguments {
    /// How the cluster is reached.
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
    /// Empty the meeting instances of all other sites: no new rooms there, and what is left at the end is moved
    #[command(after_help = "Examples:
  twinsite sessions move --to sbg --within 2h
  twinsite sessions move --to sbg --within 2h && twinsite switchover --to sbg
  twinsite sessions move --to sbg --within 0s --over 5m

Nobody is disturbed before the time is over. Interrupt it whenever you like: the instances go on taking no new rooms, the same
command goes on where it was, and `twinsite sessions stay` undoes it.")]
    Move(SessionsMoveArguments),
    /// Let every instance take new rooms again
    #[command(after_help = "Examples:
  twinsite sessions stay")]
    Stay(QueryArguments),
}

/// `sessions move`.
#[derive(Debug, Args)]
pub struct SessionsMoveArguments {
    /// How the cluster is reached
    #[command(flatten)]
    pub client: ClientArguments,
    /// The site whose instances take the rooms
    #[arg(long, value_name = "SITE")]
    pub to: SiteName,
    /// How long to wait until meetings end by themselves
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub within: HumanDuration,
    /// In what time the rest is moved, one room after the other
    #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "1m")]
    pub over: HumanDuration,
}

impl SessionsMoveArguments {
    /// The pause between two of so many rooms.
    pub fn pause(&self, rooms: usize) -> Duration {
        self.over.0 / u32::try_from(rooms.max(1)).unwrap_or(u32::MAX)
    }
}
