//! `twinsite members`: lists, adds, removes and replaces members.

use super::folder_sync::{cluster_exclusions, find_folder, record_exclusions, try_to_follow};
use super::new_hosts::{add_at_site, put_node, replace};
use super::remains::NodeRemains;
use super::retire::{ASK_EVERY, retire};
use crate::client_file::{ClientFile, client};
use crate::commands::arguments::QueryArguments;
use crate::commands::confirm::confirm;
use crate::commands::connect::{connect, stored_spec};
use crate::commands::inspect::quorum::read;
use crate::commands::operate::maintenance_arguments::{
    AddArguments, MembersCommand, RemoveArguments,
};
use crate::commands::outcome::{done, node_id};
use crate::error::{CliError, Exit};
use crate::output;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use twinsite_api::client::MoveReceipt;
use twinsite_api::{Client, v1};
use twinsite_diagnostics::read_toml;
use twinsite_model::spec::NodeSpec;
use twinsite_model::{MoveKind, NodeId};
use twinsite_node_config::config::FILE_BYTES_MAX;

/// Longest wait for a planned move.
const MOVE_MAX: Duration = Duration::from_secs(30);

/// `twinsite members remove`.
pub(crate) async fn remove(arguments: &RemoveArguments) -> Result<Exit, CliError> {
    let file = ClientFile::find(arguments.client.client.as_deref())?;
    let name = &arguments.node;
    let client = client(&file)?;
    let node = node_id(&client, name).await?;
    let mut remains = remains_of(&client, node, name).await?;
    if let Some(question) = removal_question(name, &remains) {
        confirm(&question, arguments.yes)?;
    }

    if !remains.owned.is_empty() {
        for ip in &remains.owned {
            move_away(&client, ip).await;
        }
        remains = remains_of(&client, node, name).await?;
    }

    let folder = find_folder(None, &file)?;
    try_to_follow(folder.as_ref(), &client).await;
    let mut exclusions = cluster_exclusions(&client).await?;
    let revision = retire(&client, node, name).await?;
    exclusions.removed.insert(node, name.parse().ok());
    record_exclusions(&client, folder.as_ref(), &exclusions);
    if arguments.client.json {
        output::json(&json!({ "revision": revision.0, "remains": remains.json() }))?;
    } else {
        output::line(&format!("{name} is removed; its id never comes back"))?;
        remains.print()?;
    }

    Ok(Exit::Done)
}

async fn remains_of(client: &Client, node: NodeId, name: &str) -> Result<NodeRemains, CliError> {
    let response = client.state().await?;
    let spec = stored_spec(response.state.as_ref().map_or("", |state| &state.spec_json))?;
    Ok(NodeRemains::of(&response, &spec, node, name))
}

/// Returns the question before a removal that clients would notice.
fn removal_question(name: &str, remains: &NodeRemains) -> Option<String> {
    let effect = match remains.carried.filter(|count| *count > 0) {
        _ if !remains.fixed.is_empty() => format!(
            "serves the fixed entrance {}, which cannot move. Its connections will be reset",
            remains.fixed.join(", ")
        ),
        _ if !remains.owned.is_empty() => format!(
            "owns {}, which will move to another node. Its connections will be reset; `twinsite \
             switchover` and `twinsite members wait {name}` avoid that",
            remains.owned.join(", ")
        ),
        Some(count) => format!(
            "carries {count} connections, which will be reset; `twinsite members wait {name}` \
             avoids that"
        ),
        None => return None,
    };
    Some(format!("{name} {effect}. Remove {name} permanently?"))
}

/// Switches an address over to another node, so that removing its owner interrupts no client. This
/// is best effort: a refused move does not block the removal.
async fn move_away(client: &Client, ip: &str) {
    let wanted = v1::Move {
        floating_ip: ip.to_owned(),
        ..v1::Move::default()
    };
    let Ok(MoveReceipt {
        operation: Some(operation),
        ..
    }) = client.move_ip(MoveKind::Switchover, wanted).await
    else {
        return;
    };

    let deadline = Instant::now() + MOVE_MAX;
    while Instant::now() < deadline {
        let state = client.operation(operation).await;
        if state.is_ok_and(|operation| operation.outcome() != v1::Outcome::Unspecified) {
            return;
        }
        sleep(ASK_EVERY).await;
    }
}

/// `twinsite members`.
pub(crate) async fn members(command: &MembersCommand) -> Result<Exit, CliError> {
    match command {
        MembersCommand::List(arguments) => list_members(arguments).await,
        MembersCommand::Add(arguments) => add_member(arguments).await,
        MembersCommand::Remove(arguments) => remove(arguments).await,
        MembersCommand::Replace(arguments) => replace(arguments).await,
        MembersCommand::Wait(arguments) => super::maintenance::wait(arguments).await,
        MembersCommand::AttestPowerOff(arguments) => {
            let client = connect(&arguments.client)?;
            let revision = client.attest_power_off(&arguments.nodes).await?;
            if arguments.client.json {
                output::json(&json!({ "revision": revision.0 }))?;
            } else {
                output::line("the long lease has ended; `twinsite status` shows the takeover")?;
            }
            Ok(Exit::Done)
        }
        MembersCommand::Lead(arguments) => {
            let client = connect(&arguments.client)?;
            let node = node_id(&client, &arguments.node).await?;
            client.transfer_leadership(node).await?;
            if arguments.client.json {
                output::json(&json!({ "leader": arguments.node }))?;
            } else {
                output::line(&format!("{} leads", arguments.node))?;
            }
            Ok(Exit::Done)
        }
    }
}

async fn list_members(arguments: &QueryArguments) -> Result<Exit, CliError> {
    let (answer, exit) = read(&connect(&arguments.client)?, async |client| {
        client.state().await
    })
    .await?;
    let health = answer.health.unwrap_or_default();

    // Without a leader, reachability is taken from the node that answers.
    let hears = |id| id == health.node || health.hears.contains(&id);
    let heard = |member: &v1::Member| {
        member
            .heard
            .or((exit == Exit::NoQuorum).then(|| hears(member.id)))
    };
    if arguments.client.json {
        let members = health.members.iter().map(|member| {
            json!({
                "id": member.id,
                "name": member.name,
                "address": member.address,
                "votes": member.votes,
                "leads": member.leads,
                "heard": heard(member),
                "matched": member.matched,
                "voter_fault": member.voter_fault,
            })
        });
        output::json(&Value::Array(members.collect()))?;
        return Ok(exit);
    }

    let mut table = output::table(&["ID", "NODE", "ADDRESS", "PART", "HEARD", "LOG UP TO"]);
    for member in &health.members {
        let part = match (member.leads, member.votes) {
            (true, _) => "leader",
            (_, true) => "voter",
            _ => "learner",
        };

        let heard = heard(member).map_or("?", |heard| if heard { "yes" } else { "NO" });
        let matched = member
            .matched
            .map_or_else(String::new, |index| index.to_string());
        table.add_row([
            &*member.id.to_string(),
            &member.name,
            &member.address,
            part,
            heard,
            &matched,
        ]);
    }
    output::line(&table.to_string())?;
    Ok(exit)
}

async fn add_member(arguments: &AddArguments) -> Result<Exit, CliError> {
    #[derive(serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Fragment {
        node: Vec<NodeSpec>,
    }

    let Some(file) = &arguments.file else {
        let wanted = arguments.site.as_ref().zip(arguments.address);
        let (site, address) =
            wanted.ok_or_else(|| CliError::Usage("write --site and --address".to_owned()))?;
        return add_at_site(arguments, site, address).await;
    };

    let path = file.display();
    let fragment: Fragment =
        read_toml(file, FILE_BYTES_MAX).map_err(|error| CliError::Usage(error.to_string()))?;
    let [node] = fragment.node.as_slice() else {
        return Err(CliError::Usage(format!(
            "{path}: write exactly one [[node]] table, as in cluster.toml"
        )));
    };

    let revision = put_node(&connect(&arguments.client)?, node).await?;
    let text = format!(
        "{} is in the specification. Start it; it receives the log first, and becomes a voter \
         when it has caught up",
        node.name
    );
    done(&arguments.client, revision, &text)
}
