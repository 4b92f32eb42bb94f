//! The parts of a route: its conditions, its changes to a request, and its own responses.

pub(crate) mod basic_auth;
pub(crate) mod closed_pages;
pub(crate) mod conditions;
pub(crate) mod error_page;
pub(crate) mod files;
pub(crate) mod headers;
pub(crate) mod path;
pub(crate) mod pattern;
pub(crate) mod regex;
pub(crate) mod rewrite;
pub(crate) mod route;
pub(crate) mod template;
