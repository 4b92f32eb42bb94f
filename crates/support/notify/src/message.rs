//! The content of a notification.

use serde::{Deserialize, Serialize};
use twinsite_model::{ClusterName, NodeName};

/// Severity of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NotificationUrgency {
    /// An operator should act.
    Alarm,
    /// The cluster handled an event automatically.
    Note,
    /// A problem is resolved.
    Over,
}

/// One notification, for people and programs. It contains no room names or secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// The version of this format.
    pub version: u32,
    pub cluster: ClusterName,
    /// The leader that wrote the message. Another voter may deliver it.
    pub node: NodeName,
    /// The severity.
    pub urgency: NotificationUrgency,
    /// Machine-readable subject: the name of an alarm or event.
    pub about: String,
    /// One-line summary.
    pub title: String,
    /// The consequence, details and the remedy. A webhook gets it as `details`, and after the title
    /// in `text`.
    pub text: String,
    /// The subject of another message that covers this one. Only programs get such a message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub part_of: Option<String>,
}

impl Message {
    /// The format version that this program writes.
    pub const VERSION: u32 = 1;
}

#[cfg(test)]
impl Message {
    pub(crate) fn example() -> Self {
        Self {
            version: Self::VERSION,
            cluster: "meet".parse().unwrap(),
            node: "wit-1".parse().unwrap(),
            urgency: NotificationUrgency::Alarm,
            about: "no-standby".to_owned(),
            title: "No standby can take over public".to_owned(),
            text: "`twinsite explain` lists why.".to_owned(),
            part_of: None,
        }
    }
}
