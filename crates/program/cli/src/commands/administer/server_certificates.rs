//! `twinsite certificate`: the HTTPS certificates that clients get.

use crate::commands::arguments::{ClientArguments, QueryArguments};
use crate::commands::confirm;
use crate::commands::connect::connect;
use crate::error::{CliError, Exit};
use crate::{format, output};
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use twinsite_api::{Client, v1};
use twinsite_cluster_tasks::NodeRuntime;
use twinsite_consensus::TokioRuntime;
use twinsite_diagnostics::{one_line, read_text};
use twinsite_model::acme::HostNames;
use twinsite_node_config::certificate_status::is_self_signed;

/// Maximum size of an imported file, in bytes.
const FILE_BYTES_MAX: usize = 48 * 1024;
/// Time for which `renew` waits for the new certificates.
const RENEWAL_TIMEOUT: Duration = Duration::from_mins(10);
/// Interval between two queries while `renew` waits.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// `certificate`.
#[derive(Debug, Subcommand)]
pub enum ServerCertificateCommand {
    /// List the HTTPS certificates with their expiry, their next order and the last error
    #[command(after_help = "Examples:
  twinsite certificate list
  twinsite certificate list --json | jq '.certificates[].expires_ms'")]
    List(QueryArguments),
    /// Order new HTTPS certificates now, and wait for them; the authority's rate limits still apply
    Renew(RenewalArguments),
    /// Install an existing HTTPS certificate on all serving nodes; the cluster renews it by ACME
    Import(ImportArguments),
}

/// `certificate renew`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  twinsite certificate renew meet.example.org
  # All certificates
  twinsite certificate renew --no-wait")]
pub struct RenewalArguments {
    /// Connection options
    #[command(flatten)]
    pub client: ClientArguments,
    /// Host names whose certificates to renew [default: all certificates]
    #[arg(value_name = "HOST")]
    pub hosts: Vec<String>,
    /// Return as soon as the cluster has accepted the request
    #[arg(long)]
    pub no_wait: bool,
}

/// `certificate import`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  twinsite certificate import --chain fullchain.pem --key privkey.pem")]
pub struct ImportArguments {
    /// Connection options
    #[command(flatten)]
    pub client: ClientArguments,
    /// PEM file with the certificate, followed by its intermediates
    #[arg(long, value_name = "FILE")]
    pub chain: PathBuf,
    /// PEM file with the private key, without a password
    #[arg(long, value_name = "FILE")]
    pub key: PathBuf,
}

impl ServerCertificateCommand {
    /// Returns the connection options.
    pub(crate) const fn client(&self) -> &ClientArguments {
        match self {
            Self::List(arguments) => &arguments.client,
            Self::Renew(arguments) => &arguments.client,
            Self::Import(arguments) => &arguments.client,
        }
    }
}

pub(crate) async fn run(command: &ServerCertificateCommand) -> Result<Exit, CliError> {
    let client = connect(command.client())?;
    match command {
        ServerCertificateCommand::List(_) => {}
        ServerCertificateCommand::Renew(arguments) => renew(&client, arguments).await?,
        ServerCertificateCommand::Import(arguments) => {
            let read = |path: &Path| read_text(path, FILE_BYTES_MAX);
            let chain = read(&arguments.chain)?;
            if is_self_signed(&chain) {
                anstream::eprintln!(
                    "warning: {} is self-signed, so browsers will reject it; `twinsite \
                     certificate renew` replaces it",
                    arguments.chain.display()
                );
                if confirm::is_interactive() && !confirm::ask("Serve it anyway?")? {
                    return Err(CliError::Refused(
                        "cancelled; the certificates are unchanged".to_owned(),
                    ));
                }
            }

            client
                .import_server_certificate(chain, read(&arguments.key)?)
                .await?;
        }
    }

    let list = client.server_certificates().await?;
    if command.client().json {
        output::json(&to_json(&list))
    } else {
        output::line(&to_text(&list))
    }?;
    Ok(Exit::Done)
}

async fn renew(client: &Client, arguments: &RenewalArguments) -> Result<(), CliError> {
    let before = client.server_certificates().await?.certificates;
    client
        .renew_server_certificates(arguments.hosts.clone())
        .await?;
    if arguments.no_wait {
        return Ok(());
    }

    let is_awaited = |certificate: &v1::ServerCertificate| {
        let hosts = HostNames::new(&certificate.hosts);
        let is_named = arguments.hosts.is_empty()
            || arguments
                .hosts
                .iter()
                .any(|host| hosts.covers_all(&host.clone().into()));
        let is_old = before
            .iter()
            .any(|old| (&old.hosts, &old.serial) == (&certificate.hosts, &certificate.serial));
        certificate.next_order_ms.is_some() && is_named && is_old
    };

    let deadline = Instant::now() + RENEWAL_TIMEOUT;
    loop {
        let list = client.server_certificates().await?;
        let awaited: Vec<_> = list
            .certificates
            .iter()
            .filter(|certificate| is_awaited(certificate))
            .collect();
        let Some(first) = awaited.first() else {
            return Ok(());
        };

        let latest =
            TokioRuntime::wall_now().plus(deadline.saturating_duration_since(Instant::now()));
        let is_stuck =
            |it: &&v1::ServerCertificate| it.failures > 0 || it.next_order_ms > Some(latest.0);
        if awaited.iter().all(is_stuck) || Instant::now() >= deadline {
            let why = if first.failures > 0 {
                one_line(&first.error)
            } else {
                "its order is delayed".to_owned()
            };
            let hosts = first.hosts.join(",");
            let next = format::time(first.next_order_ms());
            return Err(CliError::Refused(format!(
                "certificate {hosts} is not renewed yet: {why}; the cluster continues at {next}"
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn to_json(list: &v1::ListServerCertificatesResponse) -> Value {
    let text = |text: &str| {
        if text.is_empty() {
            Value::Null
        } else {
            text.into()
        }
    };
    let certificate = |it: &v1::ServerCertificate| {
        json!({
            "hosts": it.hosts,
            "source": text(&it.source),
            "serial": text(&it.serial),
            "expires_ms": it.expires_ms,
            "next_order_ms": it.next_order_ms,
            "status": it.status,
            "failures": it.failures,
            "error": text(&it.error),
            "missing_on": it.missing_on,
        })
    };

    let error = |it: &v1::AuthorityError| json!({ "directory": it.directory, "error": it.error });
    json!({
        "issuer": text(&list.issuer),
        "certificates": list.certificates.iter().map(certificate).collect::<Vec<_>>(),
        "authority_errors": list.authority_errors.iter().map(error).collect::<Vec<_>>(),
    })
}

fn to_text(list: &v1::ListServerCertificatesResponse) -> String {
    if list.certificates.is_empty() {
        return "There are no HTTPS certificates. To order them, add [acme] to cluster.toml."
            .to_owned();
    }

    let mut table = output::table(&["HOSTS", "EXPIRES", "SOURCE", "STATUS"]);
    let mut notes = String::new();

    for it in &list.certificates {
        let hosts = one_line(&it.hosts.join(","));
        let expires = it.expires_ms.map_or("-".to_owned(), format::time);
        table.add_row([
            &hosts,
            &expires,
            &one_line(if it.source.is_empty() {
                "-"
            } else {
                &it.source
            }),
            &it.status,
        ]);

        if it
            .expires_ms
            .is_some_and(|expires| expires <= TokioRuntime::wall_now().0)
        {
            notes += &format!("\n{hosts}: EXPIRED");
        }

        if it.failures > 0 {
            notes += &format!(
                "\n{hosts}: {}; next attempt at {}",
                one_line(&it.error),
                format::time(it.next_order_ms())
            );
        }

        if !it.missing_on.is_empty() {
            notes += &format!("\n{hosts}: not confirmed by {}", it.missing_on.join(", "));
        }
    }

    for it in &list.authority_errors {
        notes += &format!(
            "\nAuthority {} is unusable: {}",
            one_line(&it.directory),
            one_line(&it.error)
        );
    }

    if !list.issuer.is_empty() {
        notes += &format!("\nNode {} orders the certificates.", list.issuer);
    }
    format!("{table}{notes}")
}
