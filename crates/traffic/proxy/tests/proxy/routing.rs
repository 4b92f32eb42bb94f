//! Routes, and the responses that the proxy generates.

mod closed_paths;
mod error_pages;
mod files;
mod hosts;
mod passwords;
mod rewrite_chains;
mod rewrites;
pub(crate) mod routes;
