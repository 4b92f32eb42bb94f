//! A persistent lab: a cluster in a lab with its own supervisor process. Other processes inspect it
//! and inject faults.
//!
//! | topic | where |
//! |---|---|
//! | list of labs and their supervisors | `registry.rs`: one folder per lab, with its record |
//! | requests to a supervisor | `control.rs`: one line of JSON each way |
//! | responses | `supervisor.rs`, `status.rs` |
//!
//! The supervisor may die in any way. The reaper then kills the cluster's processes. The record
//! lists the lab's other resources, and [`RegisteredLab::remove`] removes them.

mod control;
mod registry;
mod status;
mod supervisor;
#[cfg(test)]
mod tests;

pub use control::{
    ANSWER_TIMEOUT, ControlError, ControlSocket, LabRequest, LabResponse, LinkChange,
    ProcessAction, ask,
};
pub use registry::{
    LabClaim, LabCleanupResult, LabRegistry, LabRegistryError, Record, RegisteredLab,
};
pub use status::{HostStatus, LabStatus, LinkStatus, ProcessStatus};
pub use supervisor::LabSupervisor;

/// The name of a lab, and of the cluster in it.
pub type LabName = twinsite_model::ClusterName;
