//! The end-to-end tests. They share one executable, because each executable takes seconds to compile and link.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test's helpers end the test")]

mod alarm_delivery;
mod announced;
mod api;
mod bad_data;
mod bad_input;
mod busy_host;
mod caddyfile;
mod certificates;
mod commands;
mod connections;
mod drills;
mod founding;
mod hosts;
mod https;
mod kills;
mod lab;
mod live_drills;
mod logins;
mod managed_redis;
mod media;
mod meetings;
mod members;
mod monitoring;
mod notifications;
mod overload;
mod package;
mod playbooks;
mod programs;
mod provider_mistakes;
mod provider_simulator;
mod redis_clients;
mod rendered;
mod reports;
mod rooms;
mod routed;
mod scale;
mod sentinel;
mod sessions;
mod shadow;
mod socketio;
mod standing_lab;
mod strangers;
mod surroundings;
mod traffic_faults;
