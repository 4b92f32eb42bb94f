#![doc = include_str!("../OVERVIEW.md")]

pub mod archive;
pub mod audit;
pub mod check;
pub mod client;
pub mod cluster_api;
pub mod http_client;
pub mod interpreter;
pub mod live;
pub mod measure;
pub mod process_identity;
pub mod process_name;
pub mod report;
pub mod scenario;
pub mod statistics;
pub mod time;
