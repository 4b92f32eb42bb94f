//! `twinsite recover`: forced recovery after a permanent loss of quorum. It runs offline on one
//! survivor, and the operator names the lost nodes.

use crate::commands::arguments::RecoverArguments;
use crate::error::{CliError, Exit};
use crate::output;
use futures_util::future::join_all;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use twinsite_cluster_tasks::{LostNode, PeerRpc as _, RecoveryNote};
use twinsite_consensus::{Disk, DiskContents, DiskIdentity, RedbDisk};
use twinsite_model::{Generation, NodeId, NodeName};
use twinsite_node::NodeError;
use twinsite_node::peer::PeerClient;
use twinsite_node_config::config::{self, HostConfig};
use twinsite_node_config::identity::TlsCredentials;
use twinsite_node_config::telemetry::without_panic_messages;
use twinsite_node_config::{live_credentials, recovery_note};

/// Timeout of the ping that checks whether a node named as lost is still up.
const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// Rewrites the survivor's membership and begins the next generation.
pub(crate) async fn run(arguments: &RecoverArguments) -> Result<Exit, CliError> {
    let loaded = config::load(&arguments.config)?;
    let credentials = live_credentials::load(&loaded)?;

    let generation = Generation(read_disk(&loaded)?.generation.0 + 1);
    let lost = lost_nodes(&loaded, &arguments.lost)?;
    let attested = attested(&arguments.lost, &arguments.attest_power_off)?;
    refuse_if_a_quorum_answers(&loaded, &credentials).await?;
    // Write the note before rewriting the disk, so that a crash in between cannot leave an
    // unrecorded recovery. If the recovery fails, the note names a generation that does not exist
    // and is ignored.
    let named = lost.iter().map(|(id, name)| LostNode {
        id: *id,
        name: name.to_string(),
    });
    let note = RecoveryNote {
        generation,
        lost: named.collect(),
        attested,
    };
    let data = &loaded.node.data;
    recovery_note::write(&note, data).map_err(|source| NodeError::Data {
        path: data.clone(),
        source,
    })?;
    let recovered = twinsite_consensus::recover(
        &loaded.node.data,
        &loaded.spec.cluster,
        loaded.me.id,
        generation,
    )
    .await?;
    let unnamed: Vec<_> = recovered
        .lost
        .iter()
        .filter(|node| !lost.contains_key(node))
        .collect();
    if arguments.json {
        output::json(&json!({
            "survivor": loaded.me.name.as_str(),
            "generation": recovered.generation.0,
            "lost": recovered.lost.iter().map(|node| node.0).collect::<Vec<_>>(),
            "adopted_entries": recovered.adopted,
            "attested_power_off": attested,
        }))?;
    } else {
        output::line(&format!(
            "{} is now the only member, in generation {}. It kept {} log entries that may not \
             have been committed.",
            loaded.me.name, recovered.generation, recovered.adopted
        ))?;
        if !unnamed.is_empty() {
            let ids: Vec<_> = unnamed.iter().map(ToString::to_string).collect();
            output::line(&format!(
                "It also dropped members that are not in the specification: {}",
                ids.join(", ")
            ))?;
        }

        if !attested {
            output::line(
                "A lost node may still serve under a long lease, so this node serves only after 15 \
                 minutes. If the lost hosts are powered off, `twinsite status` shows the command \
                 that ends the wait.",
            )?;
        }

        output::line(
            "Start it now. Nodes of the older generation stop when they learn of the new one: \
             bring each host back with `twinsite members replace NAME` and an empty data \
             directory. That, or `twinsite backup`, also records the generation for a later \
             restore.",
        )?;
    }
    Ok(Exit::Done)
}

/// Refuses the recovery if this node and the reachable voters still form a quorum. A recovery
/// splits the cluster permanently: every other live node stops at its next contact with the
/// survivor.
async fn refuse_if_a_quorum_answers(
    loaded: &HostConfig,
    credentials: &TlsCredentials,
) -> Result<(), CliError> {
    let tls = credentials
        .peer_tls()
        .map_err(|error| CliError::Usage(format!("{}: {error}", loaded.node.tls.cert.display())))?;
    let peers = PeerClient::new(loaded.me.id, &loaded.spec, tls, loaded.node.dial.clone());
    let voters: Vec<_> = loaded
        .spec
        .nodes
        .iter()
        .filter(|node| node.kind.votes())
        .collect();

    let others = voters.iter().filter(|node| node.id != loaded.me.id);
    let pings =
        others.map(async |node| (&node.name, peers.ping(node.id, PING_TIMEOUT).await.is_ok()));
    let answers = join_all(pings).await;
    let alive: Vec<_> = answers
        .iter()
        .filter(|(_, answers)| *answers)
        .map(|(name, _)| name.as_str())
        .collect();
    if alive.len() + 1 > voters.len() / 2 {
        let problem = format!(
            "{} answer: together with this node they are a quorum, and no data is lost; start \
             this node as usual, or stop them first",
            alive.join(", ")
        );
        return Err(CliError::Usage(problem));
    }
    Ok(())
}

/// Reads the current contents of the survivor's disk.
fn read_disk(loaded: &HostConfig) -> Result<DiskContents, CliError> {
    let cluster = loaded.spec.cluster.clone();
    let node = loaded.me.id;
    let identity = DiskIdentity {
        cluster,
        node,
        new_disk: 0,
        new_generation: Generation(1),
    };
    let disk = without_panic_messages(|| RedbDisk::open_existing(&loaded.node.data, &identity))?;
    let contents = disk.load();
    disk.close();
    Ok(contents?)
}

/// Resolves the lost nodes. Every other voter must be named, so that the operator knows which nodes
/// are given up.
fn lost_nodes(
    loaded: &HostConfig,
    named: &[String],
) -> Result<BTreeMap<NodeId, NodeName>, CliError> {
    let mut lost = BTreeMap::new();
    for name in named {
        let known = NodeName::new(name.as_str())
            .ok()
            .and_then(|name| loaded.spec.node_named(&name).cloned());
        let node = known
            .ok_or_else(|| CliError::Usage(format!("--lost {name}: there is no such node")))?;
        if node.id == loaded.me.id {
            return Err(CliError::Usage(format!(
                "--lost {name}: this is the surviving node itself"
            )));
        }
        lost.insert(node.id, node.name);
    }

    let missing: Vec<_> = loaded
        .spec
        .nodes
        .iter()
        .filter(|node| node.kind.votes() && node.id != loaded.me.id && !lost.contains_key(&node.id))
        .map(|node| node.name.as_str())
        .collect();

    if missing.is_empty() {
        Ok(lost)
    } else {
        Err(CliError::Usage(format!(
            "voters that are not named as lost: {}; if one of them still works, start it \
             instead of recovering; otherwise add --lost {}",
            missing.join(", "),
            missing.join(" --lost ")
        )))
    }
}

/// The attestation is valid only if it repeats every lost name.
fn attested(lost: &[String], again: &[String]) -> Result<bool, CliError> {
    if again.is_empty() {
        return Ok(false);
    }

    let lost: BTreeSet<_> = lost.iter().collect();
    let again: BTreeSet<_> = again.iter().collect();
    if lost == again {
        Ok(true)
    } else {
        let problem = "--attest-power-off must name exactly the nodes named by --lost; power \
             off the others, or omit the option to wait until the last lease expires";
        Err(CliError::Usage(problem.to_owned()))
    }
}
