//! `twinsite members add --site` and `members replace`: makes a new host a member, and gives it its
//! files.

use super::bootstrap::{hand_over_files, read_folder_spec};
use super::folder_sync::{folder_client, sync_folder};
use super::retire::retire;
use crate::bootstrap::ClusterFolder;
use crate::commands::connect::{agreed_spec, client_file, stored_spec};
use crate::commands::operate::maintenance_arguments::{AddArguments, ReplaceArguments};
use crate::error::{CliError, Exit};
use crate::output;
use std::net::{IpAddr, SocketAddr};
use twinsite_api::{Client, v1};
use twinsite_diagnostics::shell_path;
use twinsite_model::spec::{
    self, FloatingIpSpec, HumanDuration, NodeKind, NodeSpec, RedisServerSpec,
};
use twinsite_model::{ClusterSpec, NodeId, NodeName, Revision, SiteName};
use twinsite_node_config::config::read_cluster_text;

/// `twinsite members replace`.
pub(crate) async fn replace(arguments: &ReplaceArguments) -> Result<Exit, CliError> {
    let folder = ClusterFolder::at(&arguments.folder);
    // Check the CA key before changing the cluster, because the new certificate needs it.
    folder.authority(&read_folder_spec(&folder)?)?;
    let client = folder_client(
        &folder,
        &client_file(&folder, arguments.client.client.as_deref())?,
    )?;
    let known = agreed_spec(&client).await?;
    let former = known.node_named(&arguments.node).cloned();

    // A forced recovery, or an interrupted run of this command, has removed the node already.
    let Some(model) = former
        .clone()
        .or_else(|| folder.former_node(&arguments.node))
    else {
        let names: Vec<_> = known.nodes.iter().map(|node| node.name.as_str()).collect();
        let problem = format!(
            "there is no node `{}`; known nodes: {}",
            arguments.node,
            names.join(", ")
        );
        return Err(CliError::Usage(problem));
    };

    // A wrong address must fail before the node is removed.
    if let Some(address) = arguments.second_address {
        with_entrance_at(&known, &arguments.node, address)?;
    }
    let public_addresses = replacement_addresses(&known, &model, arguments)?;

    let former_ip = folder
        .former_node(&arguments.node)
        .map_or(model.peer.ip(), |node| node.peer.ip());
    let provider_server = arguments.server.clone().or(model.provider_server.clone());
    let new = match former {
        // The command is repeated, unless it corrects the address or the server.
        Some(former)
            if arguments.address.is_none_or(|ip| ip == former.peer.ip())
                && provider_server == former.provider_server
                && public_addresses == former.public_addresses
                && has_never_started(&client, former.id).await? =>
        {
            former
        }
        former => {
            if let Some(former) = former {
                remove_former(&client, &former, arguments.yes).await?;
            }
            let new = successor(model, client.next_node_id().await?, arguments.address);
            let new = NodeSpec {
                provider_server,
                public_addresses,
                ..new
            };
            put_node(&client, &new).await?;
            output::line(&format!("{} has the new id {}", new.name, new.id))?;
            new
        }
    };
    move_redis_server(&client, &new, former_ip).await?;
    move_entrance(&client, &new.name, arguments.second_address).await?;
    prepare_host(&folder, &client, &new, former_ip).await?;

    if former_ip != new.peer.ip() {
        warn_of_upstreams_at(&known, former_ip, &folder);
    }
    deliver_files(&folder, &new, arguments.listen, arguments.patience).await
}

/// Returns the public addresses of the host that replaces that of `model`.
fn replacement_addresses(
    known: &ClusterSpec,
    model: &NodeSpec,
    arguments: &ReplaceArguments,
) -> Result<Vec<IpAddr>, CliError> {
    if arguments.public.is_empty() {
        // The records could otherwise point to an address that the hoster has given to a stranger.
        let has_moved = arguments.address.is_some_and(|ip| ip != model.peer.ip());
        if has_moved && !model.public_addresses.is_empty() {
            return Err(CliError::Usage(
                "--address: add --public with the addresses at which clients reach the new host"
                    .to_owned(),
            ));
        }
        return Ok(model.public_addresses.clone());
    }

    let mut wanted = known.clone();
    for node in wanted.nodes.iter_mut().filter(|it| it.name == model.name) {
        node.public_addresses.clone_from(&arguments.public);
    }
    match spec::validate::introduced(known, &wanted).first() {
        Some(error) => Err(CliError::Usage(format!("--public: {error}"))),
        None => Ok(arguments.public.clone()),
    }
}

/// Names the upstreams at the address of a replaced host. Only the operator knows where they run
/// now.
fn warn_of_upstreams_at(spec: &ClusterSpec, former_ip: IpAddr, folder: &ClusterFolder) {
    let file = shell_path(&folder.spec_file());
    for upstream in &spec.upstreams {
        let address = upstream.address.parse::<SocketAddr>();
        if address.is_ok_and(|address| address.ip() == former_ip) {
            anstream::eprintln!(
                "warning: the upstream {} is still at {}, on the former host; change its address \
                 in {file}, and run `twinsite apply {file}`",
                upstream.name,
                upstream.address
            );
        }
    }
}

pub(super) async fn put_node(client: &Client, node: &NodeSpec) -> Result<Revision, CliError> {
    Ok(client
        .put_node(String::from_utf8_lossy(&spec::to_json(node)).into_owned())
        .await?)
}

/// Gives the managed Redis server of a replaced host the new host's address.
async fn move_redis_server(client: &Client, node: &NodeSpec, from: IpAddr) -> Result<(), CliError> {
    let state = client.state().await?.state.unwrap_or_default();
    let mut spec = stored_spec(&state.spec_json)?;
    let is_left =
        |server: &&mut RedisServerSpec| server.node == node.name && server.address.ip() == from;
    if from == node.peer.ip() {
        return Ok(());
    }
    let Some(server) = spec.redis.servers.iter_mut().find(is_left) else {
        return Ok(());
    };

    server.address.set_ip(node.peer.ip());
    let text = format!("its Redis server is expected at {}", server.address);
    let json = String::from_utf8_lossy(&spec::to_json(&spec)).into_owned();
    client
        .replace_spec(json, Revision(state.spec_revision), false, None)
        .await?;
    output::line(&text)
}

/// Gives the fixed entrance of a replaced host its new address, or names the address that it keeps.
async fn move_entrance(
    client: &Client,
    node: &NodeName,
    address: Option<IpAddr>,
) -> Result<(), CliError> {
    let state = client.state().await?.state.unwrap_or_default();
    let known = stored_spec(&state.spec_json)?;
    let Some(address) = address else {
        for ip in known
            .floating_ips
            .with_spares()
            .iter()
            .filter(|ip| ip.node.as_ref() == Some(node))
        {
            output::line(&format!(
                "The new host needs {} for the entrance {}. If it has another address, run this \
                 command again with --second-address before you start the host.",
                ip.label(),
                ip.name
            ))?;
        }
        return Ok(());
    };

    let wanted = with_entrance_at(&known, node, address)?;
    let json = String::from_utf8_lossy(&spec::to_json(&wanted)).into_owned();
    client
        .replace_spec(json, Revision(state.spec_revision), false, None)
        .await?;

    let record = if address.is_ipv6() { "AAAA" } else { "A" };
    output::line(&format!(
        "its entrance is at {address}; change the {record} record to that address"
    ))
}

/// Returns the specification in which a node's fixed entrance of this IP version has this address.
fn with_entrance_at(
    known: &ClusterSpec,
    node: &NodeName,
    address: IpAddr,
) -> Result<ClusterSpec, CliError> {
    let is_meant = |ip: &&mut FloatingIpSpec| {
        ip.node.as_ref() == Some(node) && ip.has_ipv4_address() == address.is_ipv4()
    };
    let mut wanted = known.clone();
    let Some(entrance) = wanted
        .floating_ips
        .with_spares_mut()
        .iter_mut()
        .find(is_meant)
    else {
        return Err(CliError::Usage(format!(
            "--second-address {address}: {node} has no fixed entrance of that IP version; omit \
             the option"
        )));
    };
    entrance.address = Some(address);

    match spec::validate::introduced(known, &wanted).first() {
        Some(error) => Err(CliError::Usage(format!(
            "--second-address {address}: {error}"
        ))),
        None => Ok(wanted),
    }
}

/// Updates the folder from the cluster, and writes the files of a host that joins it.
async fn prepare_host(
    folder: &ClusterFolder,
    client: &Client,
    node: &NodeSpec,
    former_ip: IpAddr,
) -> Result<(), CliError> {
    let (spec, _) = sync_folder(folder, client).await?;
    folder.generate_hosts(
        &spec,
        &read_cluster_text(&folder.spec_file())?,
        &folder.authority(&spec)?,
    )?;
    folder.move_host(&node.name, former_ip, node.peer.ip())?;
    Ok(folder.join_only(&node.name)?)
}

async fn deliver_files(
    folder: &ClusterFolder,
    node: &NodeSpec,
    listen: Option<SocketAddr>,
    timeout: HumanDuration,
) -> Result<Exit, CliError> {
    if let Some(listen) = listen {
        hand_over_files(
            folder,
            &read_folder_spec(folder)?,
            &node.name,
            listen,
            timeout,
        )
        .await?;
    } else {
        output::line(&format!(
            "Run `twinsite deploy`. Or install the package on the new host, copy its files to it, \
             and start it:\n\n\
             \x20 {}\n\
             \x20 systemctl enable --now twinsite-guardian twinsite-node\n",
            super::bootstrap::copy_command(&folder.host(&node.name), node.peer.ip())
        ))?;
    }
    Ok(Exit::Done)
}

/// `twinsite members add --site`. After an interruption, the same command continues.
pub(super) async fn add_at_site(
    arguments: &AddArguments,
    site: &SiteName,
    address: IpAddr,
) -> Result<Exit, CliError> {
    let folder = ClusterFolder::at(&arguments.folder);
    folder.authority(&read_folder_spec(&folder)?)?;

    let client = folder_client(
        &folder,
        &client_file(&folder, arguments.client.client.as_deref())?,
    )?;
    let known = agreed_spec(&client).await?;
    let new = match known.nodes.iter().find(|node| node.peer.ip() == address) {
        Some(node) if has_never_started(&client, node.id).await? => node.clone(),
        Some(node) => {
            let name = &node.name;
            return Err(CliError::Refused(format!(
                "{name} has the address {address}; `twinsite members replace {name}` replaces it"
            )));
        }
        None => {
            let new = sibling(&known, site, client.next_node_id().await?, address)?;
            let new = NodeSpec {
                provider_server: arguments.server.clone(),
                public_addresses: arguments.public.clone(),
                ..new
            };
            put_node(&client, &new).await?;
            output::line(&format!("{} has the id {}", new.name, new.id))?;
            warn_of_new_drawbacks(&known, &agreed_spec(&client).await?);
            new
        }
    };

    // The files of a removed host outlast it, and go with its name.
    let former_ip = folder
        .former_node(&new.name)
        .map_or(address, |former| former.peer.ip());
    move_redis_server(&client, &new, former_ip).await?;
    prepare_host(&folder, &client, &new, former_ip).await?;
    deliver_files(&folder, &new, arguments.listen, arguments.patience).await
}

/// Prints the warnings that a new member has caused, such as an even number of voters.
fn warn_of_new_drawbacks(before: &ClusterSpec, after: &ClusterSpec) {
    let known = spec::validate::warnings(before);
    for warning in spec::validate::warnings(after) {
        if !known.contains(&warning) {
            anstream::eprintln!("warning: {warning}");
        }
    }
}

/// Returns a new node with the next free name of a site, and the kind and ports of another node.
fn sibling(
    spec: &ClusterSpec,
    site: &SiteName,
    id: NodeId,
    address: IpAddr,
) -> Result<NodeSpec, CliError> {
    let Some(is_witness) = spec.site(site).map(|site| site.witness) else {
        let known: Vec<_> = spec.sites.iter().map(|site| site.name.as_str()).collect();
        return Err(CliError::Usage(format!(
            "--site {site}: there is no such site; write one of: {}",
            known.join(", ")
        )));
    };

    let mut names =
        (1..=u16::MAX).filter_map(|number| NodeName::new(format!("{site}-{number}")).ok());
    let name = names.find(|name| spec.node_named(name).is_none());
    let model = spec.nodes.iter().min_by_key(|node| {
        (
            node.kind.serves() == is_witness,
            !node.kind.votes(),
            node.site != *site,
        )
    });
    let (Some(name), Some(model)) = (name, model) else {
        return Err(CliError::Usage(format!(
            "--site {site}: no name fits; describe the node in a file instead"
        )));
    };

    let mut node = NodeSpec {
        name,
        site: site.clone(),
        kind: NodeKind::Proxy,
        ..model.clone()
    };
    if is_witness {
        node.kind = NodeKind::Witness;
        node.http = Vec::new();
        node.https = Vec::new();
    }
    Ok(successor(node, id, Some(address)))
}

async fn remove_former(client: &Client, former: &NodeSpec, yes: bool) -> Result<(), CliError> {
    let members = client.judged_members().await?;
    let is_heard = members
        .iter()
        .any(|member| member.id == former.id.0 && member.heard == Some(true));
    if is_heard && !yes {
        return Err(CliError::Refused(format!(
            "{0} responds, so its host is still running: stop it first (`systemctl disable --now \
             twinsite-node twinsite-guardian twinsite-redis-endpoint` on that host), or use --yes",
            former.name
        )));
    }
    retire(client, former.id, former.name.as_str()).await?;
    output::line(&format!("{} with id {} is removed", former.name, former.id))
}

/// Whether a member was added but its host never joined. An interrupted replacement then resumes.
async fn has_never_started(client: &Client, node: NodeId) -> Result<bool, CliError> {
    let nodes = client.state().await?.state.unwrap_or_default().nodes;
    Ok(nodes
        .iter()
        .any(|known: &v1::NodeState| known.id == node.0 && known.version.is_empty()))
}

/// Returns the node's specification with the new id and address.
fn successor(mut node: NodeSpec, id: NodeId, address: Option<IpAddr>) -> NodeSpec {
    node.id = id;
    if let Some(address) = address {
        let places = [&mut node.peer, &mut node.api]
            .into_iter()
            .chain(&mut node.http)
            .chain(&mut node.https);
        places.for_each(|place| *place = SocketAddr::new(address, place.port()));
    }
    node
}
