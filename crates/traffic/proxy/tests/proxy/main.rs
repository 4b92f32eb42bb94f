//! Black-box tests of the proxy with real sockets and tunnels, against well-behaved and faulty upstreams.
#![allow(clippy::unwrap_used, clippy::panic, reason = "a test's helpers end the test")]

mod affinity;
mod balancers;
mod balancing;
mod bench;
mod bodies;
mod changes;
mod closed_paths;
mod closing;
mod conformance;
mod dying_upstreams;
mod error_pages;
mod fair_share;
mod files;
mod forwarding;
mod front_proxies;
mod hostile;
mod hosts;
mod http2;
mod limits;
mod memory;
mod outcomes;
mod passwords;
mod pooling;
mod programs;
mod rewrites;
mod routes;
mod streams;
mod tls;
mod upgrades;
mod upstream_connections;
mod upstreams;
