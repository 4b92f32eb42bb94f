//! Orders and renews certificates for the whole cluster. See `OVERVIEW.md`.

mod authority;
mod chain;
mod cluster;
mod error;
mod issuer;
mod key;
mod key_store;
mod order;
mod transport;

pub use chain::read_chain;
pub use cluster::{ClusterLink, CommitRefusal, TxtChange};
pub use issuer::CertificateIssuer;
pub use key::PrivateKey;
pub use key_store::KeyStore;
