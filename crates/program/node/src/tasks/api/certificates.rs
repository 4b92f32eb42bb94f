//! Certificate calls of the public API: lists those in use or withdrawn, and installs a new one on
//! this node.

use super::NodeBackend;
use twinsite_api::{ApiError, ErrorReason, v1};
use twinsite_model::Exclusions;
use twinsite_node_config::identity::TlsCredentials;

impl NodeBackend {
    /// Lists the certificates that nodes report, and those that were withdrawn.
    pub(super) async fn list_certificates(&self) -> Result<v1::ListCertificatesResponse, ApiError> {
        let state = self.shared.node.raft.state();
        let reported = self.complete_reports().await?.into_iter();
        let nodes = reported.filter_map(|report| {
            let certificate = report.certificate?;
            Some(v1::NodeCertificate {
                node: report.node.0,
                node_name: state.node_name(report.node),
                serial: certificate.serial.to_string(),
                ends_ms: certificate.ends.0,
                authority_ends_ms: certificate.authority_ends.0,
            })
        });

        let v1::ListExclusionsResponse { withdrawn, removed } = self.list_exclusions();
        Ok(v1::ListCertificatesResponse {
            nodes: nodes.collect(),
            withdrawn,
            removed,
        })
    }

    /// Lists what this node refuses, and the removed nodes that are still leaving.
    pub(super) fn list_exclusions(&self) -> v1::ListExclusionsResponse {
        let mut exclusions =
            Exclusions::clone(&self.shared.node.raft.membership_check().exclusions());
        exclusions.merge(&Exclusions::of(&self.shared.node.raft.state()));
        (&exclusions).into()
    }

    /// Replaces the certificate that identifies this node in the cluster. A dry run only checks
    /// that this node could use the new one.
    ///
    /// The credentials are stored in the data directory, where this host's other processes find
    /// them.
    pub(super) async fn switch_certificate(
        &self,
        caller: &str,
        files: v1::InstallCertificateRequest,
    ) -> Result<v1::InstallCertificateResponse, ApiError> {
        let v1::InstallCertificateRequest {
            authority,
            certificate,
            key,
            dry_run,
        } = files;
        let new = TlsCredentials::from_pem(authority.into(), certificate.into(), key.into())
            .map_err(|error| ApiError::new(ErrorReason::InvalidArgument, error.to_string()))?;

        let credentials = self.shared.credentials.clone();
        let installed = tokio::task::spawn_blocking(move || {
            if dry_run {
                credentials.check(&new)
            } else {
                credentials.install(&new)
            }
        })
        .await;

        let status = installed
            .map_err(|error| ApiError::new(ErrorReason::Unavailable, error.to_string()))?
            .map_err(|error| ApiError::new(ErrorReason::Refused, error.to_string()))?;
        if !dry_run {
            tracing::info!(by = caller, serial = %status.serial, "certificate installed");
            // The leader lists certificates from the nodes' reports, so the next report goes early.
            self.shared.node.report_soon.notify_one();

            // The caller may withdraw the former certificate next, which closes every connection
            // that still uses it. The relay's links between nodes carry clients' connections, so
            // they must be replaced first.
            if let Some(host) = &self.shared.relay {
                host.wait_for_renewed_links().await;
            }
        }

        Ok(v1::InstallCertificateResponse {
            serial: status.serial.to_string(),
            ends_ms: status.ends.0,
        })
    }
}
