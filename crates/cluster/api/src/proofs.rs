//! The words for the proofs of a client's path, which the commands and the console share.

use crate::v1;
use std::time::Duration;

impl v1::Proof {
    pub fn is_proved(&self) -> bool {
        self.finding == "proved"
    }

    pub fn has_failed(&self) -> bool {
        self.finding == "failed"
    }

    /// Returns the part and its node, with the age of the proof, or the reason and the remedy.
    pub fn text(&self) -> String {
        let subject = format!("{} at {}", self.part, self.node_name);
        let why = twinsite_diagnostics::one_line(&self.why);
        match (self.age_ms, self.remedy.as_str()) {
            (Some(age), _) => {
                let age = humantime::format_duration(Duration::from_secs(age.div_ceil(1_000)));
                format!("{subject}, within the last {age}")
            }
            (None, "") => format!("{subject}: {why}"),
            (None, remedy) => format!("{subject}: {why}; to test it, {remedy}"),
        }
    }
}
