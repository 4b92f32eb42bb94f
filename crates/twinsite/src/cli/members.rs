//! `twinsite members remove` and `replace`: a member goes, and another machine takes its place.

use super::certificates::{agreed_spec, client_file};
use super::confirm::confirm;
use super::connect::{client, connect};
use super::founding::{agreed, hand_over_files, keep_agreed};
use super::upkeep::{done, node_id};
use super::upkeep_arguments::{RemoveArguments, ReplaceArguments};
use super::{CliError, Exit, output};
use crate::founding::Folder;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use twinsite_api::client::{Begun, Wanted};
use twinsite_api::{Client, Destination, MoveKind, v1};
use twinsite_model::spec::NodeSpec;
use twinsite_model::{NodeId, Revision};

/// Longest wait for the consensus to follow a removal.
const FOLLOW_MAX: Duration = Duration::from_secs(60);
/// Longest wait for a planned move.
const MOVE_MAX: Duration = Duration::from_secs(30);
/// Time between two questions how far it is.
const ASK_EVERY: Duration = Duration::from_millis(200);

/// `twinsite members remove`.
pub async fn remove(arguments: &RemoveArguments) -> Result<Exit, CliError> {
    let client = connect(&arguments.client)?;
    let node = node_id(&client, &arguments.node).await?;
    let owned = owned_by(&client, node).await?;
    if !owned.is_empty() {
        let question = format!(
            "{0} owns {1}, which moves to another node. Remove {0} for good?",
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
    let wanted = Wanted {
        ip: Some(ip.to_owned()),
        kind: MoveKind::Switchover,
        to: Destination::Best,
        overrides: Vec::new(),
        plan_only: false,
    };
    let Ok(Begun { operation: Some(operation), .. }) = client.move_ip(&wanted).await else { return };
    let deadline = Instant::now() + MOVE_MAX;
    while Instant::now() < deadline {
        let state = client.operation(operation).await;
        if state.is_ok_and(|operation| operation.outcome() != v1::Outcome::Unspecified) {
            return;
        }
        sleep(ASK_EVERY).await;
    }
}

/// Removes a member, and waits until the consensus counts without it.
async fn retire(client: &Client, node: NodeId, name: &str) -> Result<Revision, CliError> {
    let deadline = Instant::now() + FOLLOW_MAX;
    loop {
        let answer = client.retire_node(node).await?;
        if answer.done || !is_member(client, node).await {
            return Ok(Revision(answer.revision));
        }
        if Instant::now() >= deadline {
            return Err(CliError::Refused(format!(
                "{name} is out of the specification, and the consensus still counts it: `twinsite members list` shows who is \
                 not heard"
            )));
        }
        sleep(ASK_EVERY).await;
    }
}

/// Whether the leader counts a node as a member. Older programs do not answer whether a removal is done.
async fn is_member(client: &Client, node: NodeId) -> bool {
    let health = client.state().await.ok().and_then(|answer| answer.health);
    health.is_none_or(|health| health.members.iter().any(|member| member.id == node.0))
}

/// `twinsite members replace`.
pub async fn replace(arguments: &ReplaceArguments) -> Result<Exit, CliError> {
    let folder = Folder::at(&arguments.folder);
    // Before the cluster is changed: without the authority's key there would be no certificate.
    folder.present_authority(&agreed(&folder)?)?;
    let client = client(&client_file(&folder, arguments.client.client.as_deref())?)?;
    let known = agreed_spec(&client).await?;
    let former = known.node_named(&arguments.node).cloned();
    // A node that was removed when this command was interrupted is still in the folder.
    let of_folder = || agreed(&folder).ok()?.node_named(&arguments.node).cloned();
    let Some(model) = former.clone().or_else(of_folder) else {
        let names: Vec<_> = known.nodes.iter().map(|node| node.name.as_str()).collect();
        let problem = format!("there is no node `{}`; there are: {}", arguments.node, names.join(", "));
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
    let (spec, _) = keep_agreed(&folder, &client).await?;
    folder.found_hosts(&spec, &std::fs::read_to_string(folder.spec_file()).unwrap_or_default())?;
    folder.join_only(&new.name)?;
    match arguments.listen {
        Some(listen) => hand_over_files(&folder, &spec, &new.name, listen, arguments.patience).await,
        None => {
            output::line(&format!(
                "On the new host, install the package. Bring it its files, and start it:\n\n  \
                 scp -r {}/. root@{}:/etc/twinsite/\n  systemctl enable --now twinsite-guardian twinsite-node",
                folder.host(&new.name).display(),
                new.peer.ip()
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
            "{0} is heard, so its host lives: stop it first (`systemctl disable --now twinsite-node twinsite-guardian` there), \
             or --yes",
            former.name
        )));
    }
    retire(client, former.id, former.name.as_str()).await?;
    output::line(&format!("{} with id {} is removed", former.name, former.id))
}

/// Whether a member was added and its host has never joined: then an interrupted replacement goes on.
async fn has_never_started(client: &Client, node: NodeId) -> Result<bool, CliError> {
    let nodes = client.state().await?.state.unwrap_or_default().nodes;
    Ok(nodes.iter().any(|known: &v1::NodeState| known.id == node.0 && known.version.is_empty()))
}

/// The same node on another machine.
fn successor(mut node: NodeSpec, id: NodeId, address: Option<IpAddr>) -> NodeSpec {
    node.id = id;
    if let Some(address) = address {
        let places = [&mut node.peer, &mut node.api].into_iter().chain(&mut node.http).chain(&mut node.https);
        places.for_each(|place| *place = SocketAddr::new(address, place.port()));
    }
    node
}
