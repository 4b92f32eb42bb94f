//! Step 5: builds the response, and sends it to the client.

pub(crate) mod blocking_task;
pub(crate) mod body;
mod caching;
pub(crate) mod compress;
pub(crate) mod direct_response;
pub(crate) mod error_page;
pub(crate) mod files;
pub(crate) mod finish;
pub(crate) mod overload_response;
mod redirect;
