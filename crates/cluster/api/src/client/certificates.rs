//! Calls for node ids and certificates.

use super::calls::new_mutation;
use super::{Client, MESSAGE_BYTES_MAX, service, should_retry};
use crate::error::{ApiError, ErrorReason};
use crate::v1::{self, membership_service_client::MembershipServiceClient};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::Instant;
use twinsite_model::{CertificateSerial, NodeId, Revision};

/// Number of further attempts after a broken connection. No other node can take this call.
const INSTALL_RETRIES: u32 = 2;
const INSTALL_PAUSE: Duration = Duration::from_secs(1);

impl Client {
    /// Returns the lowest node id above all ids ever used.
    pub async fn next_node_id(&self) -> Result<NodeId, ApiError> {
        let ask = |channel| async move {
            let answer = service!(MembershipServiceClient, channel)
                .list_members(v1::ListMembersRequest {})
                .await;
            answer.map(tonic::Response::into_inner)
        };
        let next = self.call_with_retries(ask).await?.next_id;
        Ok(NodeId(next))
    }

    /// Lists the certificates that nodes use now, and the withdrawn ones.
    pub async fn certificates(&self) -> Result<v1::ListCertificatesResponse, ApiError> {
        self.call_with_retries(|channel| async move {
            let request = v1::ListCertificatesRequest {};
            let answer = service!(MembershipServiceClient, channel)
                .list_certificates(request)
                .await;
            answer.map(tonic::Response::into_inner)
        })
        .await
    }

    /// Withdraws a certificate before it expires.
    pub async fn withdraw_certificate(
        &self,
        serial: &CertificateSerial,
        reason: &str,
    ) -> Result<Revision, ApiError> {
        let request = v1::WithdrawCertificateRequest {
            mutation: Some(new_mutation()),
            serial: serial.to_string(),
            reason: reason.to_owned(),
        };
        let answer = self.call_with_retries(|channel| {
            let request = request.clone();
            async move {
                let answer = service!(MembershipServiceClient, channel)
                    .withdraw_certificate(request)
                    .await;
                answer.map(tonic::Response::into_inner)
            }
        });
        Ok(Revision(answer.await?.revision))
    }

    /// Lists the certificates that clients get.
    pub async fn server_certificates(
        &self,
    ) -> Result<v1::ListServerCertificatesResponse, ApiError> {
        self.call_with_retries(|channel| async move {
            let request = v1::ListServerCertificatesRequest {};
            let response = service!(MembershipServiceClient, channel)
                .list_server_certificates(request)
                .await;
            response.map(tonic::Response::into_inner)
        })
        .await
    }

    /// Requests a renewal of the certificates with these host names, or of all.
    pub async fn renew_server_certificates(
        &self,
        hosts: Vec<String>,
    ) -> Result<Revision, ApiError> {
        let request = v1::RenewServerCertificatesRequest {
            mutation: Some(new_mutation()),
            hosts,
        };
        let response = self.call_with_retries(|channel| {
            let request = request.clone();
            async move {
                let response = service!(MembershipServiceClient, channel)
                    .renew_server_certificates(request)
                    .await;
                response.map(tonic::Response::into_inner)
            }
        });
        Ok(Revision(response.await?.revision))
    }

    /// Installs a PEM chain and its key on all serving nodes.
    pub async fn import_server_certificate(
        &self,
        chain: String,
        key: String,
    ) -> Result<Revision, ApiError> {
        let request = v1::ImportServerCertificateRequest {
            mutation: Some(new_mutation()),
            chain,
            key,
        };
        let response = self.call_with_retries(|channel| {
            let request = request.clone();
            async move {
                let response = service!(MembershipServiceClient, channel)
                    .import_server_certificate(request)
                    .await;
                response.map(tonic::Response::into_inner)
            }
        });
        Ok(Revision(response.await?.revision))
    }

    /// Installs a new certificate on the node at this API address.
    pub async fn install_certificate(
        &self,
        at: SocketAddr,
        files: &v1::InstallCertificateRequest,
    ) -> Result<v1::InstallCertificateResponse, ApiError> {
        self.confirm_members().await;
        let unknown = || {
            ApiError::new(
                ErrorReason::UnknownNode,
                format!("this client has no node at {at}"),
            )
        };
        let node = &self
            .nodes()
            .into_iter()
            .find(|node| node.address == at)
            .ok_or_else(unknown)?;

        let deadline = || Instant::now() + self.inner.options.timeout;
        let ask = |channel| {
            let files = files.clone();
            async move {
                let answer = service!(MembershipServiceClient, channel)
                    .install_certificate(files)
                    .await;
                answer.map(tonic::Response::into_inner)
            }
        };

        // A second installation of the same files has no effect.
        for _ in 0..INSTALL_RETRIES {
            match self.call_node(node, deadline(), &ask).await {
                Err(error) if should_retry(&error) => tokio::time::sleep(INSTALL_PAUSE).await,
                result => return result,
            }
        }

        self.call_node(node, deadline(), &ask).await
    }
}
