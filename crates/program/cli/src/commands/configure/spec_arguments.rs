//! Arguments of `twinsite apply` and `twinsite spec`.

use crate::commands::arguments::{ClientArguments, ProfileArgument, QueryArguments, duration};
use clap::{Args, Subcommand};
use std::path::PathBuf;
use twinsite_model::spec::HumanDuration;

/// `apply`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  twinsite apply cluster.toml --dry-run
  twinsite apply cluster.toml --trial 1m
  twinsite apply cluster.toml --trial 2m --confirm

The nodes share one copy of cluster.toml, the specification. This command replaces the
specification on all nodes. `twinsite spec rollback` undoes the change.")]
pub struct ApplyArguments {
    /// Connection options
    #[command(flatten)]
    pub client: ClientArguments,
    /// File with the complete specification, such as `cluster.toml`
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Only show the changes, and whether the cluster would accept them
    #[arg(long)]
    pub dry_run: bool,
    /// Apply without confirmation, even if the file reverts other changes, or leaves a route
    /// without a working upstream
    #[arg(long, short)]
    pub yes: bool,
    /// Apply the specification even if no node could then serve a floating IP
    #[arg(long)]
    pub force: bool,
    /// Put the change on trial for this time, such as `1m`: the cluster undoes the change if the
    /// change makes the service fail
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub trial: Option<HumanDuration>,
    /// Also undo the change at the end of the trial, unless you confirm it at the prompt or with
    /// `twinsite spec confirm`
    #[arg(long, requires = "trial")]
    pub confirm: bool,
    /// Do not wait for the end of the trial
    #[arg(long, requires = "trial")]
    pub no_wait: bool,
}

/// `spec`.
#[derive(Debug, Subcommand)]
pub enum SpecCommand {
    /// Print the specification in the format of `cluster.toml`
    #[command(after_help = "Examples:
  twinsite spec show > cluster.toml
  twinsite spec show --revision 1234")]
    Show(SpecArguments),
    /// List earlier versions of the specification
    #[command(after_help = "Examples:
  twinsite spec history
  twinsite spec history --json | jq .earlier")]
    History(QueryArguments),
    /// Restore an earlier specification and show the changes
    #[command(after_help = "Examples:
  twinsite spec rollback --dry-run
  twinsite spec rollback --revision 1234")]
    Rollback(RollbackArguments),
    /// Keep a change that is on trial, and end the trial
    #[command(after_help = "Examples:
  twinsite spec confirm 1234

`twinsite apply --trial` begins a trial. If you gave --confirm there, the cluster undoes the
change at the end of the trial unless you confirm the change.")]
    Confirm(ConfirmArguments),
    /// Change the timing profile, which sets how soon a silent host is replaced
    #[command(after_help = "Examples:
  twinsite spec profile region

`twinsite check --timing` lists the profiles that fit. Connections stay open during the change.")]
    Profile(ProfileArguments),
}

impl SpecCommand {
    pub(crate) fn client(&self) -> &ClientArguments {
        match self {
            Self::Show(arguments) => &arguments.client,
            Self::History(arguments) => &arguments.client,
            Self::Rollback(arguments) => &arguments.client,
            Self::Confirm(arguments) => &arguments.client,
            Self::Profile(arguments) => &arguments.client,
        }
    }
}

/// `spec show`.
#[derive(Debug, Args)]
pub struct SpecArguments {
    /// Connection options
    #[command(flatten)]
    pub client: ClientArguments,
    /// Show the earlier specification that was applied at this revision
    #[arg(long, value_name = "REVISION")]
    pub revision: Option<u64>,
}

/// `spec confirm`.
#[derive(Debug, Args)]
pub struct ConfirmArguments {
    /// Connection options
    #[command(flatten)]
    pub client: ClientArguments,
    /// Revision at which the trial began, as printed by `twinsite apply` and `twinsite status`
    #[arg(value_name = "REVISION")]
    pub trial: u64,
}

/// `spec profile`.
#[derive(Debug, Args)]
pub struct ProfileArguments {
    /// Connection options
    #[command(flatten)]
    pub client: ClientArguments,
    /// The new profile
    #[arg(value_enum)]
    pub profile: ProfileArgument,
}

/// `spec rollback`.
#[derive(Debug, Args)]
pub struct RollbackArguments {
    /// Connection options
    #[command(flatten)]
    pub client: ClientArguments,
    /// Revision to restore, as listed by `twinsite spec history` [default: the previous
    /// specification]
    #[arg(long, value_name = "REVISION")]
    pub revision: Option<u64>,
    /// Apply the specification even if no node could then serve a floating IP
    #[arg(long)]
    pub force: bool,
    /// Only show the changes
    #[arg(long)]
    pub dry_run: bool,
}
