//! `twinsite credentials`: renewal, installation and listing.

use super::certificates_arguments::{
    CertificateListArguments, CertificatesCommand, InstallArguments, RenewArguments,
};
use super::folder_sync::{folder_client, sync_exclusions, try_to_follow};
use crate::bootstrap::{ClusterFolder, RenewedCertificate};
use crate::client_file::{ClientFile, client};
use crate::commands::connect::{agreed_spec, client_file, connect};
use crate::error::{CliError, Exit};
use crate::{format, output};
use serde_json::{Value, json};
use std::path::Path;
use twinsite_api::{Client, v1};
use twinsite_cluster_tasks::NodeRuntime;
use twinsite_consensus::TokioRuntime;
use twinsite_model::{Principal, WallTime};
use twinsite_node_config::certificate_status::{CertificateStatus, day};
use twinsite_node_config::config::{read_node, read_stored_cluster};
use twinsite_node_config::identity::TlsCredentials;
use twinsite_node_config::live_credentials::{self, CredentialFiles};

/// `twinsite credentials`.
pub(crate) async fn run(command: &CertificatesCommand) -> Result<Exit, CliError> {
    match command {
        CertificatesCommand::List(arguments) => list(arguments).await,
        CertificatesCommand::Issue(arguments) => super::bootstrap::certify(arguments),
        CertificatesCommand::Renew(arguments) => renew(arguments).await,
        CertificatesCommand::Withdraw(arguments) => {
            super::certificates_withdraw::run(arguments).await
        }
        CertificatesCommand::Install(arguments) => install(arguments),
    }
}

async fn renew(arguments: &RenewArguments) -> Result<Exit, CliError> {
    let folder = ClusterFolder::at(&arguments.folder);
    let file = client_file(&folder, arguments.client.client.as_deref())?;
    let cluster = folder_client(&folder, &file)?;

    // Nodes may have been added, and certificates withdrawn, since the folder was last updated.
    let spec = match agreed_spec(&cluster).await {
        Ok(spec) => {
            sync_exclusions(&folder, &cluster).await?;
            try_to_follow(Some(&folder), &cluster).await;
            spec
        }
        Err(error) => {
            anstream::eprintln!(
                "warning: {error}; using the nodes and withdrawals that {} lists",
                arguments.folder.display()
            );
            folder.without_removed(read_stored_cluster(&folder.spec_file())?)?
        }
    };
    let (authority, renewed) = folder.renew(&spec, &arguments.names)?;
    let endpoints = spec.nodes.iter().map(|node| node.api).collect();
    let cluster = client(&ClientFile {
        endpoints,
        ..client_file(&folder, arguments.client.client.as_deref())?
    })?;

    let mut outcomes = Vec::new();
    for one in &renewed {
        let taken = match &one.holder {
            Principal::Node(id) => {
                let files = v1::InstallCertificateRequest {
                    dry_run: false,
                    authority: authority.pem().to_owned(),
                    certificate: one.identity.certificate.clone(),
                    key: one.identity.key.clone(),
                };

                let node = spec
                    .node(*id)
                    .ok_or_else(|| CliError::Usage(format!("there is no node {id}")))?;
                let installed =
                    if one.was_withdrawn {
                        Err("its certificate was withdrawn, so no key was sent; a reinstalled host \
                         needs `twinsite members replace`, and a sound host with its data needs \
                         the files"
                        .to_owned())
                    } else {
                        cluster
                            .install_certificate(node.api, &files)
                            .await
                            .map(drop)
                            .map_err(|error| error.to_string())
                    };

                Some(installed.map_err(|error| {
                    let home = folder.host(&node.name);
                    format!(
                        "{error}; `{}`",
                        manual_install_commands(&home, node.peer.ip())
                    )
                }))
            }
            Principal::Person(..) => None,
        };
        outcomes.push((one, taken));
    }

    report(arguments, &outcomes)
}

/// Returns the shell commands that copy the files to a host and install them in its running node.
fn manual_install_commands(home: &Path, host: std::net::IpAddr) -> String {
    format!(
        "{} && ssh root@{host} twinsite credentials install",
        super::bootstrap::copy_command(home, host)
    )
}

type InstallResult = Option<Result<(), String>>;

fn report(
    arguments: &RenewArguments,
    outcomes: &[(&RenewedCertificate, InstallResult)],
) -> Result<Exit, CliError> {
    let failed = outcomes
        .iter()
        .any(|(_, taken)| matches!(taken, Some(Err(_))));

    if arguments.client.json {
        let all = outcomes.iter().map(|(one, taken)| {
            json!({
                "holder": one.holder.to_string(),
                "name": one.name,
                "serial": one.status.serial.as_str(),
                "ends_ms": one.status.ends.0,
                "in_use": taken.as_ref().map(Result::is_ok),
                "problem": taken.as_ref().and_then(|taken| taken.as_ref().err()),
            })
        });
        output::json(&Value::Array(all.collect()))?;
    } else {
        for (one, taken) in outcomes {
            let ends = day(one.status.ends);
            output::line(&match taken {
                Some(Ok(())) => format!("{}: in use, until {ends}", one.name),
                Some(Err(problem)) => format!("{}: NOT IN USE YET: {problem}", one.name),
                None => format!(
                    "{}: valid until {ends}; new files in {}",
                    one.name,
                    one.home.display()
                ),
            })?;
        }
    }
    Ok(if failed { Exit::Refused } else { Exit::Done })
}

fn install(arguments: &InstallArguments) -> Result<Exit, CliError> {
    let node = read_node(&arguments.config)?;
    let brought = TlsCredentials::load(&node.tls)?;
    if !node.data.exists() {
        output::line("no node has run here yet: it reads these files when it starts")?;
        return Ok(Exit::Done);
    }

    let installed = CredentialFiles::of(&node).install(&brought, TokioRuntime::wall_now());
    let status = installed
        .map_err(|error| CliError::Refused(format!("{}: {error}", node.tls.cert.display())))?;
    output::line(&format!(
        "{} (valid until {}) is installed; the node and its guardian load it within seconds",
        status.serial,
        day(status.ends)
    ))?;
    Ok(Exit::Done)
}

struct CertificateRow {
    serial: String,
    holder: String,
    ends: Option<WallTime>,
    note: String,
}

async fn list(arguments: &CertificateListArguments) -> Result<Exit, CliError> {
    let known = connect(&arguments.client)?.certificates().await?;
    let mut listed: Vec<_> = known
        .nodes
        .iter()
        .map(|node| CertificateRow {
            serial: node.serial.clone(),
            holder: format!("node {}", node.node),
            ends: Some(WallTime(node.ends_ms)),
            note: format!("in use by {}", node.node_name),
        })
        .collect();

    if let Some(folder) = &arguments.folder {
        let folder = ClusterFolder::at(folder);
        for issued in folder.issued(&read_stored_cluster(&folder.spec_file())?)? {
            if !listed.iter().any(|known| known.serial == issued.serial) {
                let serial = issued.serial;
                let holder = issued.holder;
                let ends = Some(issued.ends);
                listed.push(CertificateRow {
                    serial,
                    holder,
                    ends,
                    note: String::new(),
                });
            }
        }
    }

    for withdrawn in &known.withdrawn {
        let note = format!(
            "WITHDRAWN {} by {}: {}",
            format::time(withdrawn.since_ms),
            withdrawn.by,
            twinsite_diagnostics::one_line(&withdrawn.reason)
        );

        match listed
            .iter_mut()
            .find(|known| known.serial == withdrawn.serial)
        {
            Some(known) => known.note = note,
            None => {
                let serial = withdrawn.serial.clone();
                let holder = "?".to_owned();
                listed.push(CertificateRow {
                    serial,
                    holder,
                    ends: None,
                    note,
                });
            }
        }
    }

    if arguments.client.json {
        let all = listed.iter().map(|one| {
            json!({
                "serial": one.serial,
                "holder": one.holder,
                "ends_ms": one.ends.map(|ends| ends.0),
                "note": one.note,
            })
        });
        output::json(&Value::Array(all.collect()))?;
        return Ok(Exit::Done);
    }

    let mut table = output::table(&["SERIAL", "HOLDER", "EXPIRES", ""]);
    for one in &listed {
        table.add_row([
            &one.serial,
            &one.holder,
            &one.ends.map(day).unwrap_or_default(),
            &one.note,
        ]);
    }
    output::line(&table.to_string())?;
    Ok(Exit::Done)
}

/// Returns the `status` lines about node certificates and the caller's certificate that expire
/// soon.
pub(crate) async fn expiry_warnings(client: &Client, file: Option<&Path>) -> Vec<String> {
    let now = TokioRuntime::wall_now();
    // A node without a leader knows no other node's certificate.
    let known = client.certificates().await.unwrap_or_default();
    let own = ClientFile::find(file)
        .ok()
        .and_then(|file| live_credentials::of_command(&file.tls).ok());
    let own = own.and_then(|own| CertificateStatus::of(&own).ok());

    // Root on a host uses the node's certificate, which is listed already.
    let own = own.filter(|own| {
        !known
            .nodes
            .iter()
            .any(|node| node.serial == own.serial.as_str())
    });

    let mut ending: Vec<_> = known
        .nodes
        .iter()
        .map(|node| {
            (
                WallTime(node.ends_ms.min(node.authority_ends_ms)),
                node.node_name.clone(),
            )
        })
        .chain(own.map(|own| (own.ends, "yours".to_owned())))
        .filter(|(ends, _)| ends.since(now) <= twinsite_controller::RENEWAL_DUE)
        .collect();
    ending.sort();
    let Some((first, _)) = ending.first() else {
        return Vec::new();
    };

    let names: Vec<_> = ending.iter().map(|(_, name)| name.as_str()).collect();
    vec![format!(
        "CERTIFICATES expire, the first on {} ({}): run `twinsite credentials renew` on the \
         machine with the cluster's folder",
        day(*first),
        names.join(", ")
    )]
}
