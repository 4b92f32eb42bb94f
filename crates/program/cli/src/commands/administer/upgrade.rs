//! `twinsite upgrade finish`.

use crate::commands::arguments::{ClientArguments, QueryArguments};
use crate::commands::connect::connect;
use crate::commands::outcome::done;
use crate::error::{CliError, Exit};
use clap::Subcommand;
use twinsite_api::v1;
use twinsite_model::{Format, Revision};

/// `upgrade`.
#[derive(Debug, Subcommand)]
pub enum UpgradeCommand {
    /// Switch to the new version's format now; afterwards you cannot go back
    #[command(after_help = "Examples:
  twinsite upgrade finish

After `twinsite deploy` has installed a new version, the cluster keeps its format for a week. Until
then, you can deploy the previous package again, but cannot use settings that need the new format.")]
    Finish(QueryArguments),
}

impl UpgradeCommand {
    pub(crate) const fn client(&self) -> &ClientArguments {
        let Self::Finish(arguments) = self;
        &arguments.client
    }
}

pub(crate) async fn run(command: &UpgradeCommand) -> Result<Exit, CliError> {
    let client = connect(command.client())?;
    let state = client.state().await?.state.unwrap_or_default();
    if let Some(refusal) = older_nodes(&state.nodes) {
        return Err(CliError::Refused(refusal));
    }

    let finished = client.finish_upgrade().await?;
    let format = finished.format;
    let text = if format == state.format {
        format!("no upgrade is open: the cluster uses format {format} already")
    } else {
        format!("the upgrade is finished: the cluster uses format {format}")
    };
    done(command.client(), Revision(finished.revision), &text)
}

/// Names the nodes that cannot read the newest format among the nodes.
fn older_nodes(nodes: &[v1::NodeState]) -> Option<String> {
    let format = |node: &v1::NodeState| Format::of_version(&node.version);
    let newest = nodes.iter().filter_map(format).max()?;
    let older = nodes
        .iter()
        .filter(|node| format(node).is_some_and(|format| format < newest));
    let older: Vec<_> = older
        .map(|node| format!("{} runs {}", node.name, node.version))
        .collect();
    (!older.is_empty()).then(|| {
        let older = older.join(", ");
        format!("{older}; first install the new package on every host, with `twinsite deploy`, or `twinsite members remove` a host that is lost")
    })
}
