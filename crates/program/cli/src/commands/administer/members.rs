//! `twinsite members`: lists, adds, removes and replaces members.

use super::bootstrap::{hand_over_files, read_folder_spec, sync_folder};
use crate::bootstrap::ClusterFolder;
use crate::client_file::client;
use crate::commands::arguments::QueryArguments;
use crate::commands::confirm::confirm;
use crate::commands::connect::{agreed_spec, client_file, connect};
use crate::commands::inspect::quorum::read;
use crate::commands::operate::maintenance_arguments::{
    AddArguments, MembersCommand, RemoveArguments, ReplaceArguments,
};
use crate::commands::outcome::{done, node_id};
use crate::error::{CliError, Exit};
use crate::output;
use serde_json::{Value, json};
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use twinsite_api::client::MoveReceipt;
use twinsite_api::{Client, v1};
use twinsite_diagnostics::read_toml;
use twinsite_model::spec::NodeSpec;
use twinsite_model::{MoveKind, NodeId, Revision};
use twinsite_node_config::config::FILE_BYTES_MAX;

/// Time allowed for the Raft membership to reflect a removal.
const FOLLOW_MAX: Duration = Duration::from_secs(60);
/// Longest wait for a planned move.
const MOVE_MAX: Duration = Duration::from_secs(30);
/// Polling interval.
const ASK_EVERY: Duration = Duration::from_millis(200);

/// `twinsite members remove`.
pub(crate) async fn remove(arguments: &RemoveArguments) -> Result<Exit, CliError> {
    let client = connect(&arguments.client)?;
    let node = node_id(&client, &arguments.node).await?;
    let owned = owned_by(&client, node).await?;
    if !owned.is_empty() {
        let question = format!(
            "{0} owns {1}, which will move to another node. Remove {0} permanently?",
            arguments.node,
            owned.join(", ")
        );
        confirm(&question, arguments.yes)?;
        for ip in &owned {
            move_away(&client, ip).await;
        }
    }
    let revision = retire(&client, node, &arguments.node).await?;
    done(&arguments.client, revision, &format!("{} is removed; its id never comes back", arguments.node))
}

/// Names of the floating IPs that a node owns.
async fn owned_by(client: &Client, node: NodeId) -> Result<Vec<String>, CliError> {
    let state = client.state().await?.state.unwrap_or_default();
    let owned =
        state.floating_ips.iter().filter(|ip| ip.owner.as_ref().is_some_and(|owner| owner.node == node.0));
    Ok(owned.map(|ip| ip.name.clone()).collect())
}

/// Switches an address over to another node, so that removing its owner interrupts no client. This is best effort: a refused
/// move does not block the removal.
async fn move_away(client: &Client, ip: &str) {
    let wanted = v1::Move { floating_ip: ip.to_owned(), to: None, overrides: Vec::new(), plan_only: false };
    let Ok(MoveReceipt { operation: Some(operation), .. }) =
        client.move_ip(MoveKind::Switchover, wanted).await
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

/// Removes a member and waits until it has left the Raft membership.
async fn retire(client: &Client, node: NodeId, name: &str) -> Result<Revision, CliError> {
    let deadline = Instant::now() + FOLLOW_MAX;
    loop {
        let answer = client.retire_node(node).await?;
        if answer.done || !is_member(client, node).await {
            return Ok(Revision(answer.revision));
        }
        if Instant::now() >= deadline {
            return Err(CliError::Refused(format!(
                "{name} is removed from the specification, but is still a Raft member: `twinsite members \
                 list` shows which nodes are not heard"
            )));
        }
        sleep(ASK_EVERY).await;
    }
}

/// Whether the leader counts a node as a member. Needed because older versions do not report that a removal is done.
async fn is_member(client: &Client, node: NodeId) -> bool {
    let health = client.state().await.ok().and_then(|answer| answer.health);
    health.is_none_or(|health| health.members.iter().any(|member| member.id == node.0))
}

/// `twinsite members replace`.
pub(crate) async fn replace(arguments: &ReplaceArguments) -> Result<Exit, CliError> {
    let folder = ClusterFolder::at(&arguments.folder);
    // Check the CA key before changing the cluster, because the new certificate needs it.
    folder.existing_authority(&read_folder_spec(&folder)?)?;
    let client = client(&client_file(&folder, arguments.client.client.as_deref())?)?;
    let known = agreed_spec(&client).await?;
    let former = known.node_named(&arguments.node).cloned();
    // A node removed by an interrupted run of this command is still in the folder.
    let of_folder = || read_folder_spec(&folder).ok()?.node_named(&arguments.node).cloned();
    let Some(model) = former.clone().or_else(of_folder) else {
        let names: Vec<_> = known.nodes.iter().map(|node| node.name.as_str()).collect();
        let problem = format!("there is no node `{}`; known nodes: {}", arguments.node, names.join(", "));
        return Err(CliError::Usage(problem));
    };
    let new = match former {
        Some(former) if has_never_started(&client, former.id).await? => former,
        former => {
            if let Some(former) = former {
                remove_former(&client, &former, arguments.yes).await?;
            }
            let new = successor(model, client.next_node_id().await?, arguments.address);
            let json = serde_json::to_string(&new).map_err(|error| CliError::Usage(error.to_string()))?;
            client.put_node(json).await?;
            output::line(&format!("{} has the new id {}", new.name, new.id))?;
            new
        }
    };
    let (spec, _) = sync_folder(&folder, &client).await?;
    folder.generate_hosts(&spec, &fs::read_to_string(folder.spec_file()).unwrap_or_default())?;
    folder.join_only(&new.name)?;
    match arguments.listen {
        Some(listen) => hand_over_files(&folder, &spec, &new.name, listen, arguments.patience).await,
        None => {
            output::line(&format!(
                "Install the package on the new host, copy its files to it, and start it:\n\n\
                 \x20 {}\n\
                 \x20 systemctl enable --now twinsite-guardian twinsite-node",
                super::bootstrap::copy_command(&folder.host(&new.name), new.peer.ip())
            ))?;
            Ok(Exit::Done)
        }
    }
}

async fn remove_former(client: &Client, former: &NodeSpec, yes: bool) -> Result<(), CliError> {
    let health = client.state().await?.health.unwrap_or_default();
    let is_heard = health.members.iter().any(|member| member.id == former.id.0 && member.heard == Some(true));
    if is_heard && !yes {
        return Err(CliError::Refused(format!(
            "{0} responds, so its host is still running: stop it first (`systemctl disable --now \
             twinsite-node twinsite-guardian` on that host), or use --yes",
            former.name
        )));
    }
    retire(client, former.id, former.name.as_str()).await?;
    output::line(&format!("{} with id {} is removed", former.name, former.id))
}

/// Whether a member was added but its host never joined. An interrupted replacement then resumes.
async fn has_never_started(client: &Client, node: NodeId) -> Result<bool, CliError> {
    let nodes = client.state().await?.state.unwrap_or_default().nodes;
    Ok(nodes.iter().any(|known: &v1::NodeState| known.id == node.0 && known.version.is_empty()))
}

/// Returns the node's specification with the new id and address.
fn successor(mut node: NodeSpec, id: NodeId, address: Option<IpAddr>) -> NodeSpec {
    node.id = id;
    if let Some(address) = address {
        let places = [&mut node.peer, &mut node.api].into_iter().chain(&mut node.http).chain(&mut node.https);
        places.for_each(|place| *place = SocketAddr::new(address, place.port()));
    }
    node
}

/// `twinsite members`.
pub(crate) async fn members(command: &MembersCommand) -> Result<Exit, CliError> {
    match command {
        MembersCommand::List(arguments) => list_members(arguments).await,
        MembersCommand::Add(arguments) => add_member(arguments).await,
        MembersCommand::Remove(arguments) => remove(arguments).await,
        MembersCommand::Replace(arguments) => replace(arguments).await,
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
    let (answer, exit) = read(&connect(&arguments.client)?, async |client| client.state().await).await?;
    let health = answer.health.unwrap_or_default();
    // Without a leader, reachability is taken from the node that answers.
    let hears = |id| id == health.node || health.hears.contains(&id);
    let heard = |member: &v1::Member| member.heard.or((exit == Exit::NoQuorum).then(|| hears(member.id)));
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
        let matched = member.matched.map_or_else(String::new, |index| index.to_string());
        table.add_row([&*member.id.to_string(), &member.name, &member.address, part, heard, &matched]);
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
    let path = arguments.file.display();
    let fragment: Fragment =
        read_toml(&arguments.file, FILE_BYTES_MAX).map_err(|error| CliError::Usage(error.to_string()))?;
    let [node] = fragment.node.as_slice() else {
        return Err(CliError::Usage(format!("{path}: write exactly one [[node]] table, as in cluster.toml")));
    };
    let json = serde_json::to_string(node).map_err(|error| CliError::Usage(format!("{path}: {error}")))?;
    let revision = connect(&arguments.client)?.put_node(json).await?;
    let text = format!(
        "{} is in the specification. Start it; it receives the log first, and becomes a voter when it has caught up",
        node.name
    );
    done(&arguments.client, revision, &text)
}
