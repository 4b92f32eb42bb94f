//! What can be typed after `twinsite redis`.

use super::arguments::{ClientArguments, QueryArguments};
use clap::{Args, Subcommand};

/// `redis`.
#[derive(Debug, Subcommand)]
pub enum RedisCommand {
    /// Show which server is primary, and what became of earlier ones
    #[command(after_help = "Examples:
  twinsite redis show
  twinsite redis show --json | jq -r .primary.node")]
    Show(QueryArguments),
    /// Make the server beside another node primary: commands wait for a moment, and nothing is lost
    #[command(after_help = "Examples:
  twinsite redis switch sbg-1
  twinsite redis switch sbg-1 --reason 'kernel update at gra'")]
    Switch(RedisSwitchArguments),
}

/// `redis switch`.
#[derive(Debug, Args)]
pub struct RedisSwitchArguments {
    /// How the cluster is reached
    #[command(flatten)]
    pub client: ClientArguments,
    /// The node beside which it runs, by name or id
    pub node: String,
    /// Why, for the record
    #[arg(long, default_value = "a person asked for it")]
    pub reason: String,
}
