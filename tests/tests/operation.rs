//! Commands, alarms and the files for deployment.

mod alarm_delivery;
mod bad_input;
mod commands;
mod lifecycle;
mod monitoring;
mod notifications;
mod package;
pub(crate) mod participant;
mod playbooks;
mod rendered;
mod trials;
