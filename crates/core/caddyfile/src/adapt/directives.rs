//! One module for each directive that changes or answers a request.

pub(crate) mod basic_auth;
pub(crate) mod error_pages;
pub(crate) mod files;
pub(crate) mod headers;
pub(crate) mod response;
pub(crate) mod rewrite;
