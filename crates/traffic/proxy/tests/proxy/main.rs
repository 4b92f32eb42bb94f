//! Black-box tests of the proxy with real sockets and tunnels, against well-behaved and faulty
//! upstreams.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test's helpers end the test"
)]

mod affinity;
mod balancers;
mod balancing;
mod bodies;
mod changes;
mod clients;
mod closing;
mod dying_upstreams;
mod endings;
mod fixture;
mod forwarding;
mod maintenance;
mod mixed_ports;
mod one_site;
mod outcomes;
mod pooling;
mod programs;
mod routing;
mod streams;
mod tcp_routes;
mod upgrades;
mod upstream_connections;
mod upstream_habits;
mod upstreams;
