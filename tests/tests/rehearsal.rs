//! Drills, labs and the simulation.

mod drills;
mod lab;
mod live_drills;
mod persistent_lab;
mod reports;
mod scenarios;
mod shadow;
mod simulation;
