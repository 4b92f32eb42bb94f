//! The Redis of the meeting servers.

mod fixture;
mod histories;
mod logins;
mod managed_redis;
mod program;
mod redis_clients;
mod sentinel;
mod workers;
