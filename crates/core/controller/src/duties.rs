//! The leader's duties besides moves.

pub(crate) mod application;
pub(crate) mod drills;
pub(crate) mod entrances;
pub(crate) mod format;
pub(crate) mod leadership;
pub(crate) mod long_leases;
pub(crate) mod longer_leases;
pub(crate) mod memory;
pub(crate) mod outages;
pub(crate) mod pause;
pub(crate) mod records;
pub(crate) mod rooms;
pub(crate) mod trials;
pub(crate) mod writers;
