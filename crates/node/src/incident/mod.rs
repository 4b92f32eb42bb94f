//! Automatic reports of unplanned failovers, in the same format as drill reports. `lookout` records
//! observations and schedules reports, `report` builds them, and `writer` saves them.

mod lookout;
mod report;
mod writer;

pub(crate) use lookout::Life;
pub(crate) use writer::Incidents;
