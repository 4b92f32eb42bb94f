#![doc = include_str!("../OVERVIEW.md")]

pub mod engine;
pub mod lab;
pub mod layout;
mod listeners;
pub mod load;
pub mod meeting;
pub mod persistent_lab;
pub mod process;
pub mod provider;
pub mod random;
pub mod sampler;
pub mod wan;
mod websocket;
