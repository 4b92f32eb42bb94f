//! The simulated providers, from outside: over HTTPS, as their clients see them.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test's helpers end the test"
)]

mod client;
mod control;
mod faults;
mod ovh;
mod robot;
mod routes;
