//! `twinsite credentials withdraw`. The cluster knows only the certificates of its nodes; its
//! folder lists the others.

use super::certificates_arguments::WithdrawArguments;
use super::folder_sync::{cluster_exclusions, find_folder, record_exclusions, try_to_follow};
use super::remains::NodeRemains;
use crate::bootstrap::ClusterFolder;
use crate::client_file::{ClientFile, client};
use crate::commands::connect::{client_file, stored_spec};
use crate::error::{CliError, Exit};
use crate::output;
use serde_json::json;
use std::collections::BTreeMap;
use twinsite_api::v1;
use twinsite_cluster_tasks::NodeRuntime;
use twinsite_consensus::TokioRuntime;
use twinsite_model::{CertificateSerial, ClusterSpec, NodeId, Principal, Withdrawal};
use twinsite_node_config::certificate_status::CertificateStatus;
use twinsite_node_config::live_credentials;

pub(super) async fn run(arguments: &WithdrawArguments) -> Result<Exit, CliError> {
    let named = arguments.client.client.as_deref();
    let file = match &arguments.folder {
        Some(folder) => client_file(&ClusterFolder::at(folder), named)?,
        None => ClientFile::find(named)?,
    };
    let client = client(&file)?;
    let cluster = client.certificates().await?;
    let before = client.state().await?;
    let spec = stored_spec(before.state.as_ref().map_or("", |state| &state.spec_json))?;

    let folder = find_folder(arguments.folder.as_deref(), &file)?;
    try_to_follow(folder.as_ref(), &client).await;
    let known = KnownCertificates::collect(cluster, &spec, &file, folder.as_ref())?;
    let serials = known.select(&arguments.target, arguments.force)?;
    let mut revision = 0;
    let mut exclusions = cluster_exclusions(&client).await?;
    let by = file.principal()?.to_string();
    let reason = arguments.reason.clone();
    let withdrawal = Withdrawal {
        since: TokioRuntime::wall_now(),
        by,
        reason,
    };

    for serial in &serials {
        revision = client
            .withdraw_certificate(serial, &arguments.reason)
            .await?
            .0;
        exclusions
            .withdrawn
            .entry(serial.clone())
            .or_insert_with(|| withdrawal.clone());
        record_exclusions(&client, folder.as_ref(), &exclusions);

        if !arguments.client.json {
            output::line(&match known.holders.get(serial) {
                Some(holder) => {
                    format!(
                        "{serial} is withdrawn: no node accepts it any more; its holder is {holder}"
                    )
                }
                None => format!(
                    "{serial} is withdrawn, but no known certificate has this serial number"
                ),
            })?;
        }
    }

    for (serial, holder) in known.remaining(&serials) {
        anstream::eprintln!(
            "warning: {holder} also has the certificate {serial}, which is not withdrawn"
        );
    }

    let cut_off = known.cut_off(&serials);
    let remains = cut_off
        .as_ref()
        .map(|(node, name)| NodeRemains::of(&before, &spec, *node, name));
    if arguments.client.json {
        let describe = |serial: &CertificateSerial| {
            json!({
                "serial": serial.as_str(),
                "holder": known.holders.get(serial),
            })
        };
        let withdrawn: Vec<_> = serials.iter().map(describe).collect();
        let remains = remains.as_ref().map(NodeRemains::json);
        output::json(&json!({ "revision": revision, "withdrawn": withdrawn, "remains": remains }))?;
    } else if let Some(((node, name), remains)) = cut_off.zip(remains) {
        if spec.node(node).is_some() {
            output::line(&format!(
                "{name} is cut off, and counts as a failed member until you run `twinsite \
                 members remove {name}`"
            ))?;
        }
        remains.print()?;
    }

    Ok(Exit::Done)
}

/// The certificates of the nodes, of the caller, and of the cluster folder.
struct KnownCertificates {
    /// The holder of each, such as `node gra-1` or `operator ada`.
    holders: BTreeMap<CertificateSerial, String>,
    /// The node of each certificate that has one.
    nodes: BTreeMap<CertificateSerial, NodeId>,
    own: Option<CertificateSerial>,
    cluster: v1::ListCertificatesResponse,
    has_folder: bool,
}

impl KnownCertificates {
    fn collect(
        cluster: v1::ListCertificatesResponse,
        spec: &ClusterSpec,
        file: &ClientFile,
        folder: Option<&ClusterFolder>,
    ) -> Result<Self, CliError> {
        let credentials = live_credentials::of_command(&file.tls)?;
        let own = CertificateStatus::of(&credentials).ok();
        let node_holder = |id| Principal::Node(id).to_string();
        let mut all: Vec<_> = cluster
            .nodes
            .iter()
            .map(|node| (node.serial.clone(), node_holder(NodeId(node.node))))
            .collect();

        if let Some(folder) = folder {
            all.extend(
                folder
                    .issued(spec)?
                    .into_iter()
                    .map(|issued| (issued.serial, issued.holder)),
            );
        }

        if let Some(own) = &own
            && let Some(holder) = own
                .names
                .iter()
                .find_map(|uri| Principal::of_uri(&spec.cluster, uri))
        {
            all.push((own.serial.to_string(), holder.to_string()));
        }

        let members = spec.nodes.iter().map(|node| (node.id, node.name.as_str()));
        let removed = cluster
            .removed
            .iter()
            .map(|node| (NodeId(node.node), node.node_name.as_str()));
        let names: Vec<_> = members.chain(removed).collect();
        let mut holders = BTreeMap::new();
        let mut nodes = BTreeMap::new();
        for (serial, holder) in all
            .into_iter()
            .filter_map(|(serial, it)| Some((serial.parse::<CertificateSerial>().ok()?, it)))
        {
            let node = names.iter().find(|(id, _)| node_holder(*id) == holder);
            nodes.extend(node.map(|(id, _)| (serial.clone(), *id)));
            let named = node
                .filter(|(_, name)| !name.is_empty())
                .map(|(_, name)| format!("node {name}"));
            holders.insert(serial, named.unwrap_or(holder));
        }

        Ok(Self {
            holders,
            nodes,
            own: own.map(|own| own.serial),
            cluster,
            has_folder: folder.is_some(),
        })
    }

    fn is_removed(&self, serial: &CertificateSerial) -> bool {
        self.nodes
            .get(serial)
            .is_some_and(|node| self.cluster.removed.iter().any(|it| it.node == node.0))
    }

    /// Returns the node that loses its access, with its name. A node that reports with another
    /// certificate keeps it.
    fn cut_off(&self, serials: &[CertificateSerial]) -> Option<(NodeId, &str)> {
        let keeps_access = |node: NodeId| {
            let mut reports = self.cluster.nodes.iter().filter(|it| it.node == node.0);
            reports.any(|it| serials.iter().all(|serial| serial.as_str() != it.serial))
        };
        let of_nodes = serials
            .iter()
            .filter_map(|serial| Some((*self.nodes.get(serial)?, name(self.holders.get(serial)?))));
        of_nodes.filter(|(node, _)| !keeps_access(*node)).max()
    }

    /// Returns the certificates to withdraw. The caller's own comes last, because no call succeeds
    /// after it.
    fn select(&self, target: &str, force: bool) -> Result<Vec<CertificateSerial>, CliError> {
        // Only the folder lists all certificates of a name.
        let named = self
            .holders
            .iter()
            .filter(|(_, holder)| self.has_folder && name(holder) == target);
        let mut serials: Vec<_> = named.map(|(serial, _)| serial.clone()).collect();
        if serials.is_empty() {
            serials.push(self.serial(target, force)?);
        }

        let mut nodes = self.cluster.nodes.iter();
        if !force
            && let Some(node) =
                nodes.find(|node| serials.iter().any(|serial| serial.as_str() == node.serial))
        {
            // After a replacement, two nodes have had this name.
            let former: Vec<_> = serials
                .iter()
                .filter(|it| self.is_removed(it))
                .map(CertificateSerial::as_str)
                .collect();

            let former = if former.is_empty() {
                String::new()
            } else {
                format!(
                    "; the removed node of this name has {}",
                    former.join(" and ")
                )
            };
            return Err(CliError::Refused(format!(
                "{0} uses this certificate now and would be cut off: run `twinsite credentials \
                 renew {0}` and then withdraw {1}, or use --force{former}",
                node.node_name, node.serial
            )));
        }

        // The certificate in use comes first, because the node would learn the secrets that follow
        // another withdrawal.
        let is_in_use = |serial: &CertificateSerial| {
            self.cluster
                .nodes
                .iter()
                .any(|it| it.serial == serial.as_str())
        };
        serials.sort_by_key(|serial| (Some(serial) == self.own.as_ref(), !is_in_use(serial)));
        Ok(serials)
    }

    fn serial(&self, target: &str, force: bool) -> Result<CertificateSerial, CliError> {
        let remedy = if self.has_folder {
            "copy it from `twinsite credentials list --folder FOLDER`"
        } else {
            "name the cluster's folder with --folder"
        };

        // A name such as `ada` is hexadecimal too.
        let has_digit = target.bytes().any(|byte| byte.is_ascii_digit());
        match target.parse::<CertificateSerial>() {
            Ok(serial) if self.holders.contains_key(&serial) || (force && has_digit) => Ok(serial),
            Ok(serial) if has_digit => Err(CliError::Refused(format!(
                "no known certificate has the serial number {serial}: {remedy}, or use --force"
            ))),
            _ => Err(CliError::Usage(format!(
                "{target:?} is neither a known name nor a serial number: {remedy}"
            ))),
        }
    }

    /// Returns the other certificates of the same name that are not withdrawn.
    fn remaining(&self, serials: &[CertificateSerial]) -> Vec<(&CertificateSerial, &String)> {
        let wanted = serials
            .first()
            .and_then(|serial| self.holders.get(serial))
            .map(|holder| name(holder));
        let is_withdrawn = |serial: &CertificateSerial| {
            serials.contains(serial)
                || self
                    .cluster
                    .withdrawn
                    .iter()
                    .any(|one| one.serial == serial.as_str())
        };

        self.holders
            .iter()
            .filter(|(serial, holder)| Some(name(holder)) == wanted && !is_withdrawn(serial))
            .collect()
    }
}

/// Returns a holder without its role.
fn name(holder: &str) -> &str {
    holder.split_once(' ').map_or(holder, |(_, name)| name)
}
