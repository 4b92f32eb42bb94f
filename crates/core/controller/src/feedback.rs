//! Alarms, explanations and plans for operators.

pub(crate) mod alarms;
pub(crate) mod certificates;
pub(crate) mod explain;
pub(crate) mod explanation;
pub(crate) mod headline;
pub(crate) mod notice;
pub(crate) mod plan;
pub(crate) mod prediction;
pub(crate) mod problems;
mod untested;
pub mod wording;
