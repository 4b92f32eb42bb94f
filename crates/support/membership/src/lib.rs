//! The one check of membership, for all connections of a cluster and in both directions.
//!
//! TLS shows that the cluster's authority has signed a certificate. [`MembershipCheck`] shows that
//! the cluster still accepts it. Each process has one, and keeps it current from the best source
//! that it has.
//!
//! | connection | check |
//! |---|---|
//! | outgoing: Raft, peer calls, keys, relay links, API clients | [`MemberConnector`] sends nothing to an excluded server, and fails when the server becomes one |
//! | an incoming relay link | [`CheckedStream`] fails when the client is excluded |
//! | incoming calls | the server checks each call and each open stream, so that the caller learns the reason |

mod check;
mod coalescing;
mod connector;
mod stream;

pub use check::{MembershipCheck, credential};
pub use connector::MemberConnector;
pub use stream::CheckedStream;
