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
mod files;
mod forwarding;
mod front_proxies;
mod hostile;
mod hosts;
mod http2;
mod limits;
mod outcomes;
mod pooling;
mod programs;
mod rewrites;
mod routes;
mod tls;
mod upgrades;
mod upstreams;
