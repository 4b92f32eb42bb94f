//! The Redis of the meeting servers.

mod logins;
mod managed_redis;
mod redis_clients;
mod sentinel;
