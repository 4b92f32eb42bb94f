//! Arguments of `twinsite redis`.

use crate::commands::arguments::{ClientArguments, QueryArguments};
use clap::{Args, Subcommand};

/// `redis`.
#[derive(Debug, Subcommand)]
pub enum RedisSubcommand {
    /// Show the current primary and earlier changes of primary
    #[command(after_help = "Examples:
  twinsite redis show
  twinsite redis show --json | jq -r .primary.node")]
    Show(QueryArguments),
    /// Make the Redis on another node primary; commands pause briefly, and no data is lost while
    /// the primary responds
    #[command(after_help = "Examples:
  twinsite redis switch sbg-1
  twinsite redis switch sbg-1 --reason 'kernel update at gra'")]
    Switch(RedisSwitchArguments),
}

impl RedisSubcommand {
    pub(crate) fn client(&self) -> &ClientArguments {
        match self {
            Self::Show(arguments) => &arguments.client,
            Self::Switch(arguments) => &arguments.client,
        }
    }
}

/// `redis switch`.
#[derive(Debug, Args)]
pub struct RedisSwitchArguments {
    /// Connection options
    #[command(flatten)]
    pub client: ClientArguments,
    /// Node whose Redis becomes primary, by name or id
    pub node: String,
    /// Reason to record with the change
    #[arg(long, default_value = "a person asked for it")]
    pub reason: String,
}
