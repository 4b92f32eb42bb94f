#![doc = include_str!("../OVERVIEW.md")]

pub mod certificate_status;
pub mod checksum_file;
pub mod config;
pub mod exclusions_file;
pub mod firewall;
pub mod format_hold;
pub mod founding;
pub mod identity;
pub mod known_spec;
pub mod live_credentials;
pub mod recovery_note;
pub mod redis_settings;
pub mod schemas;
pub mod service_manager;
pub mod telemetry;
