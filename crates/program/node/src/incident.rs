//! Automatic reports of unplanned failovers, in the same format as drill reports. `recorder`
//! records observations and schedules reports, `report` builds them, and `writer` saves them.

mod recorder;
mod report;
mod writer;

pub(crate) use recorder::LocalIncarnation;
pub(crate) use writer::IncidentSender;
