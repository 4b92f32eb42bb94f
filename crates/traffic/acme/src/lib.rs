#![doc = include_str!("../OVERVIEW.md")]

mod authority;
mod chain;
mod cluster;
mod error;
mod issuer;
mod key;
mod key_store;
mod name_servers;
mod order;
mod remedy;
#[cfg(test)]
mod tests;
mod transport;

pub use chain::read_chain;
pub use cluster::{ClusterLink, CommitRefusal, TxtChange, TxtRecord};
pub use issuer::CertificateIssuer;
pub use key::PrivateKey;
pub use key_store::KeyStore;
