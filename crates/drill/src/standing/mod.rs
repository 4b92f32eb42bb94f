//! A persistent lab: a cluster in a lab with its own supervisor process. Other processes inspect it and inject faults.
//!
//! | topic | where |
//! |---|---|
//! | list of labs and their supervisors | `register.rs`: one folder per lab, with its record |
//! | requests to a supervisor | `control.rs`: one line of JSON each way |
//! | responses | `keeper.rs`, `status.rs` |
//!
//! The supervisor may die in any way. The reaper then kills the cluster's processes. The record lists the
//! lab's other resources, and [`Found::remove`] removes them.

mod control;
mod keeper;
mod register;
mod status;
#[cfg(test)]
mod tests;

pub use control::{ANSWER_PATIENCE, Answer, ControlError, ControlSocket, LinkChange, ProcessAct, Wish, ask};
pub use keeper::Keeper;
pub use register::{Claim, Found, Record, Register, RegisterError, Removed};
pub use status::{HostStatus, LabStatus, LinkStatus, ProcessStatus};

/// The name of a lab, and of the cluster in it.
pub type LabName = twinsite_model::ClusterName;
