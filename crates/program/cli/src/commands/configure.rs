//! Commands that convert, show and change the specification.

pub(crate) mod adapt;
pub(crate) mod apply;
pub(crate) mod key_reference;
mod port_warnings;
mod reverted;
pub(crate) mod schema;
pub mod spec_arguments;
pub(crate) mod specs;
mod trial;
