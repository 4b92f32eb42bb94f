//! The connection of a client to one node.

use super::ClientOptions;
use crate::error::{ApiError, ErrorReason};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use std::error::Error;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tonic::transport::Channel;
use twinsite_membership::MemberConnector;
use twinsite_model::Credential;

/// Interval and timeout of the keep-alive pings.
const KEEP_ALIVE: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct Node {
    pub(super) address: SocketAddr,
    pub(crate) channel: Channel,
    /// Only tests connect without TLS.
    pub(super) connector: Option<MemberConnector>,
}

impl Node {
    /// Prepares a connection that opens on demand.
    pub(crate) fn at(address: SocketAddr, options: &ClientOptions) -> Result<Self, ApiError> {
        Self::prepare(address, options).map_err(|error| {
            ApiError::new(
                ErrorReason::InvalidArgument,
                format!("cannot prepare a connection: {error}"),
            )
        })
    }

    fn prepare(address: SocketAddr, options: &ClientOptions) -> Result<Self, Box<dyn Error>> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&options.tls.ca).flatten());
        let chain = CertificateDer::pem_slice_iter(&options.tls.cert).collect::<Result<_, _>>()?;
        let mut config =
            ClientConfig::builder_with_provider(Arc::new(twinsite_connector::crypto_provider()))
                .with_safe_default_protocol_versions()?
                .with_root_certificates(roots)
                .with_client_auth_cert(chain, PrivateKeyDer::from_pem_slice(&options.tls.key)?)?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        let name = ServerName::try_from(options.domain.clone())?;
        let connector = MemberConnector::new(Arc::new(config), name, options.membership.clone());

        let target = options.dial.resolve(address);
        let timeout = options.per_node;
        let endpoint = MemberConnector::endpoint(target)?;
        let endpoint = endpoint
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE);
        let channel = connector.channel(&endpoint.connect_timeout(timeout), move || async move {
            let stream = TcpStream::connect(target).await?;
            stream.set_nodelay(true)?;
            Ok(stream)
        });
        Ok(Self {
            address,
            channel,
            connector: Some(connector),
        })
    }

    /// Returns the certificate that the node has presented last.
    pub(super) fn credential(&self) -> Option<Credential> {
        self.connector.as_ref()?.server()
    }
}
