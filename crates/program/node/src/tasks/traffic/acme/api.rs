//! Calls of the public API that list, renew and import server certificates.

use super::keys::{self, serving_nodes};
use super::link;
use crate::tasks::api::NodeBackend;
use std::collections::BTreeSet;
use std::sync::Arc;
use twinsite_acme::{PrivateKey, read_chain};
use twinsite_api::{ApiBackend, ApiError, ErrorReason, Mutation, v1};
use twinsite_cluster_tasks::NodeRuntime;
use twinsite_consensus::TokioRuntime;
use twinsite_controller::OperatorAction;
use twinsite_model::acme::{AcmeCommand, HostNames};
use twinsite_model::{Command, Refusal, Revision, State};

fn invalid(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorReason::InvalidArgument, message)
}

/// Returns the certificates of `[acme]`, or an error if the specification lacks it.
fn ordered(state: &State) -> Result<BTreeSet<HostNames>, ApiError> {
    let ordered = state
        .spec
        .as_ref()
        .map(|spec| spec.acme_certificates())
        .filter(|ordered| !ordered.is_empty());
    let problem = "the cluster manages no certificates: add [acme] to cluster.toml, and apply it";
    ordered.ok_or_else(|| ApiError::new(ErrorReason::Refused, problem))
}

impl NodeBackend {
    /// Lists the certificates from files and from ACME, each with the serving nodes that lack it.
    pub(in crate::tasks) async fn list_server_certificates(
        &self,
        state: &State,
    ) -> v1::ListServerCertificatesResponse {
        let Some(spec) = &state.spec else {
            return v1::ListServerCertificatesResponse::default();
        };

        let statuses = link::statuses(&self.shared).await;
        let ordered = spec.acme_certificates();
        let missing_on = |has: &dyn Fn(&crate::peer::CertificateStatus) -> bool| {
            let nodes = serving_nodes(state)
                .into_iter()
                .filter(|node| !statuses.get(node).is_some_and(has));
            nodes.map(|node| state.node_name(node)).collect()
        };

        let files = spec.certificates.iter().map(|file| {
            // Each host has its own copy of the file, so the earliest expiry counts.
            let copies = statuses
                .values()
                .filter_map(|status| status.files.get(file.name.as_str()));
            let (hosts, expires) = copies.min_by_key(|(_, expires)| *expires).cloned().unzip();
            v1::ServerCertificate {
                hosts: hosts.unwrap_or_default(),
                source: file.chain.display().to_string(),
                expires_ms: expires.map(|expires| expires.0),
                status: "from files".to_owned(),
                missing_on: missing_on(&|status| status.files.contains_key(file.name.as_str())),
                ..v1::ServerCertificate::default()
            }
        });

        let names: BTreeSet<_> = ordered
            .iter()
            .chain(state.acme.certificates.keys())
            .collect();

        let managed = names.into_iter().map(|hosts| {
            let record = state.managed_certificate(hosts);
            let current = record.current.as_ref();

            let acme = if ordered.contains(hosts) {
                spec.acme.as_ref()
            } else {
                None
            };
            v1::ServerCertificate {
                hosts: hosts.to_vec(),
                source: current
                    .map_or("", |it| it.authority.as_deref().unwrap_or("import"))
                    .to_owned(),
                serial: current.map(|it| it.serial.clone()).unwrap_or_default(),
                expires_ms: current.map(|it| it.expires.0),
                next_order_ms: acme
                    .map(|acme| record.plan(acme, hosts).at.max(TokioRuntime::wall_now()).0),
                status: if acme.is_some() {
                    record.status()
                } else {
                    "no longer renewed".to_owned()
                },
                failures: record.failure.as_ref().map_or(0, |failure| failure.count),
                error: record
                    .failure
                    .as_ref()
                    .map(|failure| failure.error.clone())
                    .unwrap_or_default(),
                missing_on: current
                    .map(|it| missing_on(&|status| status.keys.contains(&it.key)))
                    .unwrap_or_default(),
            }
        });

        let issuer = state
            .acme
            .issuer
            .map(|node| state.node_name(node))
            .unwrap_or_default();
        let errors = state.acme.authority_errors.clone().into_iter();
        v1::ListServerCertificatesResponse {
            certificates: files.chain(managed).collect(),
            issuer,
            authority_errors: errors
                .map(|(directory, error)| v1::AuthorityError { directory, error })
                .collect(),
        }
    }

    /// Requests new certificates for these hosts, or all of them if no host is named.
    pub(in crate::tasks) async fn request_renewal(
        &self,
        caller: &str,
        mutation: Mutation,
        hosts: &[String],
    ) -> Result<Revision, ApiError> {
        self.require_leader()?;
        let mut certificates = ordered(&self.shared.node.raft.state())?;
        let names =
            |certificate: &HostNames, host: &String| certificate.covers_all(&host.clone().into());
        if let Some(unknown) = hosts
            .iter()
            .find(|host| !certificates.iter().any(|it| names(it, host)))
        {
            return Err(invalid(
                Refusal::UnknownCertificate(unknown.clone().into()).to_string(),
            ));
        }

        certificates.retain(|it| hosts.is_empty() || hosts.iter().any(|host| names(it, host)));
        self.change(
            caller,
            mutation,
            OperatorAction::Propose(Command::Acme(AcmeCommand::Renew { certificates })),
        )
        .await
    }

    /// Takes over an existing certificate for host names that the cluster manages.
    pub(in crate::tasks) async fn import(
        &self,
        caller: &str,
        mutation: Mutation,
        chain: &str,
        key: String,
    ) -> Result<Revision, ApiError> {
        self.require_leader()?;
        let ordered = ordered(&self.shared.node.raft.state())?;
        let now = TokioRuntime::wall_now();
        let checked =
            twinsite_diagnostics::check_chain(chain).and(twinsite_diagnostics::check_pem(&key));
        checked.map_err(|problem| invalid(problem.to_owned()))?;

        let key =
            PrivateKey::from_pem(key).map_err(|problem| invalid(format!("key: {problem}")))?;
        let (hosts, certificate) = read_chain(chain, &key, now).map_err(invalid)?;
        if certificate.begins > now {
            return Err(invalid(format!(
                "the certificate is not valid until {}: import it then",
                certificate.begins
            )));
        }

        if !ordered.iter().any(|wanted| hosts.covers_all(wanted)) {
            return Err(invalid(Refusal::UnknownCertificate(hosts).to_string()));
        }

        // The command has no private key, so the nodes must get it before the commit.
        if !mutation.dry_run {
            let shared = keys::share(&self.shared, &key).await;
            shared.map_err(|error| ApiError::new(ErrorReason::Unavailable, error))?;
        }

        let command = AcmeCommand::Import {
            hosts,
            certificate: Arc::new(certificate),
        };
        self.change(
            caller,
            mutation,
            OperatorAction::Propose(Command::Acme(command)),
        )
        .await
    }
}
