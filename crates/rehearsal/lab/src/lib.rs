//! A cluster on one machine: processes, network, clients and measurements. See `OVERVIEW.md`.

pub mod lab;
pub mod layout;
pub mod load;
pub mod measure;
pub mod meeting;
pub mod process;
pub mod provider;
pub mod provider_plan;
pub mod wan;
