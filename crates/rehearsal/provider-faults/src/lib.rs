//! The faults of a simulated provider, as scenarios and the command line write them. A node reads
//! scenarios without the simulator.

pub mod block;
pub mod delay;
pub mod faults;
pub mod permission;
pub mod provider;
pub mod time_scale;
