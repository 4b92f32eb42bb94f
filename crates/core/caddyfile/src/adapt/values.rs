//! Parsers of the values in a directive's line.

pub(crate) mod address;
pub(crate) mod duration;
pub(crate) mod host;
pub(crate) mod line;
pub(crate) mod path;
pub(crate) mod ranges;
pub(crate) mod template;
