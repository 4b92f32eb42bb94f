//! Values that several sections of the specification use.

pub(crate) mod cidr;
pub(crate) mod duration;
pub(crate) mod host_name;
pub(crate) mod port_range;
pub(crate) mod sizes;
pub(crate) mod status;
