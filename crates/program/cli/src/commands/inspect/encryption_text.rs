//! The lines of `status` on the traffic between the hosts.

use serde_json::{Value, json};
use twinsite_api::v1::{self, Encryption};

/// Number of exceptions that the text names.
const NAMED_MAX: usize = 6;

/// The default stands for a cluster that has not reported.
#[derive(Default)]
pub(super) struct EncryptionStatus {
    encryption: Encryption,
    exceptions: Vec<String>,
    /// The hosts that have not reported.
    unchecked: Vec<String>,
}

impl EncryptionStatus {
    pub(super) fn of(checks: &v1::CheckHostsResponse) -> Self {
        let silent = checks.hosts.iter().filter(|host| !host.error.is_empty());
        Self {
            encryption: checks.encryption(),
            exceptions: checks.unencrypted.clone(),
            unchecked: silent.map(|host| host.node_name.clone()).collect(),
        }
    }

    pub(super) fn json(&self) -> Value {
        let state = match self.encryption {
            Encryption::Unspecified => return Value::Null,
            Encryption::NotNeeded => "not-needed",
            Encryption::Complete => "complete",
            Encryption::Incomplete => "incomplete",
        };
        json!({ "state": state, "exceptions": self.exceptions, "unchecked": self.unchecked })
    }

    pub(super) fn text(&self) -> String {
        let summary = match self.encryption {
            Encryption::Unspecified => return String::new(),
            Encryption::NotNeeded => "direct, at private addresses or with the upstreams' TLS",
            Encryption::Complete => "encrypted by the nodes",
            Encryption::Incomplete => "NOT ENCRYPTED in these cases",
        };

        let mut text = format!("  traffic    between the sites: {summary}");
        if self.encryption == Encryption::Complete && !self.unchecked.is_empty() {
            text += &format!("; not checked at {}", self.unchecked.join(", "));
        }

        for line in self.exceptions.iter().take(NAMED_MAX) {
            text += &format!("\n             {}", twinsite_diagnostics::one_line(line));
        }
        if self.exceptions.len() > NAMED_MAX {
            let count = self.exceptions.len() - NAMED_MAX;
            text += &format!("\n             and {count} more, which `--json` lists");
        }
        text + "\n"
    }
}
