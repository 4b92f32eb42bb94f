//! Outgoing TLS connections to nodes.

use crate::check::{MembershipCheck, credential};
use crate::coalescing::CoalescingStream;
use crate::stream::CheckedStream;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::codegen::Service;
use tonic::transport::{Channel, Endpoint, Uri};
use twinsite_model::Credential;

type MemberStream = CheckedStream<TlsStream<TcpStream>>;

/// Opens checked TLS connections to one node.
#[derive(Clone)]
pub struct MemberConnector {
    tls: TlsConnector,
    name: ServerName<'static>,
    check: MembershipCheck,
    server: Arc<Mutex<Option<Credential>>>,
}

impl MemberConnector {
    /// `config` verifies the server under `name`, and has the application protocol.
    pub fn new(
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
        check: MembershipCheck,
    ) -> Self {
        Self {
            tls: TlsConnector::from(config),
            name,
            check,
            server: Arc::default(),
        }
    }

    /// Returns the certificate of the last completed handshake, also if it was excluded.
    pub fn server(&self) -> Option<Credential> {
        self.server.lock().clone()
    }

    /// Completes the TLS handshake, and checks the server before any data is sent.
    pub async fn secure(&self, stream: TcpStream) -> io::Result<MemberStream> {
        let stream = self.tls.connect(self.name.clone(), stream).await?;
        let server = credential(stream.get_ref().1.peer_certificates().unwrap_or_default());
        self.server.lock().clone_from(&server);
        let server = server
            .ok_or_else(|| io::Error::other("the server's certificate has no serial number"))?;
        CheckedStream::new(stream, server, &self.check)
    }

    /// Returns the endpoint for [`Self::channel`]. It has no TLS of its own, because tonic hides
    /// the server's certificate.
    pub fn endpoint(address: SocketAddr) -> Result<Endpoint, tonic::transport::Error> {
        let origin = Endpoint::from_shared(format!("https://{address}"))?
            .uri()
            .clone();
        Ok(Endpoint::from_shared(format!("http://{address}"))?.origin(origin))
    }

    /// Returns a gRPC channel that connects on demand, over the TCP connections from `dial`.
    pub fn channel<F>(
        &self,
        endpoint: &Endpoint,
        dial: impl Fn() -> F + Send + Sync + 'static,
    ) -> Channel
    where
        F: Future<Output = io::Result<TcpStream>> + Send + 'static,
    {
        ChannelConnector {
            connector: self.clone(),
            dial: Box::new(move || dial().boxed()),
        }
        .channel(endpoint)
    }
}

struct ChannelConnector {
    connector: MemberConnector,
    dial: Box<dyn Fn() -> BoxFuture<'static, io::Result<TcpStream>> + Send + Sync>,
}

impl ChannelConnector {
    /// It is not generic, so that tonic's client is compiled once.
    fn channel(self, endpoint: &Endpoint) -> Channel {
        endpoint.connect_with_connector_lazy(self)
    }
}

impl Service<Uri> for ChannelConnector {
    type Response = TokioIo<CoalescingStream<MemberStream>>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let connector = self.connector.clone();
        let dialling = (self.dial)();
        async move {
            let stream = connector.secure(dialling.await?).await?;
            Ok(TokioIo::new(CoalescingStream::new(stream)))
        }
        .boxed()
    }
}
