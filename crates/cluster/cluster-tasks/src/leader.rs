//! Runs the controller and the other duties of a leader.

mod alarm_fields;
pub(crate) mod controller_task;
pub(crate) mod membership_reconciler;
mod move_spans;
mod notices;
pub(crate) mod recovery;
pub(crate) mod transfer_leadership;
