//! TLS towards clients: certificates by name, and session tickets that every node of the cluster
//! accepts.

mod certificates;
mod chains;
mod challenges;
mod preflight;
mod sources;
mod status;
mod tickets;
mod watcher;

pub use chains::PresentedChain;
pub(crate) use challenges::{ACME_TLS, Challenges};
pub use preflight::{CertificateFinding, check_certificates};
pub(crate) use sources::CertificateSources;
pub use status::{CertificateState, CertificatesState};

use crate::route::table::RoutingTable;
use certificates::Resolver;
use rustls::ServerConfig;
use rustls::server::NoServerSessionStorage;
use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use tickets::Tickets;
use tokio_rustls::TlsAcceptor;
use watcher::CertificateWatcher;

/// HTTP/2, as ALPN names it (RFC 9113 section 3.2).
pub(crate) const HTTP_2: &[u8] = b"h2";
/// The ALPN protocols, in order of preference.
const PROTOCOLS: [&[u8]; 3] = [HTTP_2, b"http/1.1", ACME_TLS];

/// The TLS state that all cores share.
pub(crate) struct Tls {
    acceptor: TlsAcceptor,
    tickets: Tickets,
    resolver: Arc<Resolver>,
    watcher: CertificateWatcher,
}

impl Tls {
    /// Sets up TLS 1.3 and 1.2 with the safe defaults of rustls. There are no certificates until a
    /// table names some.
    pub(crate) fn start(key_directory: PathBuf) -> io::Result<Self> {
        let provider = Arc::new(twinsite_connector::crypto_provider());
        let resolver = Arc::new(Resolver::default());
        let tickets = Tickets::default();
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider));
        let builder = builder
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?;
        let mut config = builder
            .with_no_client_auth()
            .with_cert_resolver(Arc::clone(&resolver) as _);
        config.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).to_vec();

        // Resume only by tickets, because other nodes cannot read this node's session cache.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.ticketer = Arc::new(tickets.clone());
        let watcher = CertificateWatcher::start(Arc::clone(&resolver), provider, key_directory)?;
        Ok(Self {
            acceptor: TlsAcceptor::from(Arc::new(config)),
            tickets,
            resolver,
            watcher,
        })
    }

    pub(crate) fn acceptor(&self) -> &TlsAcceptor {
        &self.acceptor
    }

    /// Returns an acceptor that offers these ALPN protocols in place of HTTP.
    pub(crate) fn acceptor_for(&self, protocols: &[String]) -> TlsAcceptor {
        let mut config = ServerConfig::clone(self.acceptor.config());
        config.alpn_protocols = protocols
            .iter()
            .map(|protocol| protocol.as_bytes().to_vec())
            .collect();
        TlsAcceptor::from(Arc::new(config))
    }

    /// Applies the ticket secrets, challenges and certificates of a table.
    pub(crate) fn follow(&self, table: &RoutingTable) {
        self.tickets.set(&table.ticket_secrets);
        self.resolver
            .set_challenges(&table.challenges, self.acceptor.config().crypto_provider());
        self.watcher.want(&table.certificates);
    }

    pub(crate) fn certificates(&self) -> Arc<CertificatesState> {
        self.watcher.state()
    }

    /// Returns the chain that a client gets for each name of a valid certificate, in the order of
    /// the names.
    pub(crate) fn chains(&self) -> impl Iterator<Item = (String, PresentedChain)> {
        let state = self.certificates();
        let all = state.certificates.iter().chain(&state.automatic);
        let names: BTreeSet<_> = all.flat_map(|it| it.hosts.clone()).collect();

        names.into_iter().filter_map(|name| {
            let presented = self.resolver.certificate(Some(&name))?;
            Some((name, PresentedChain::of(&presented.cert)?))
        })
    }
}
