//! Notifies operators of cluster events by webhook, ntfy or mail, for sites without Prometheus.
//! Also sends heartbeats to an external monitor, so that a total outage is noticed too.
//!
//! | module | purpose |
//! |---|---|
//! | `config` | the targets; secrets are in separate files |
//! | `message` | the content of a notification |
//! | `chat` | its form for each kind of webhook |
//! | `target` | one delivery channel |
//! | `local_targets` | this node's targets, under keys that all nodes share |
//! | `senders` | chooses the node that delivers a message |
//! | `outbox` | the messages that wait for one target, and the schedule of their attempts |
//! | `dispatcher` | delivers every message to every target, with retries |
//!
//! The caller decides which events to report, and how often.

mod chat;
mod client;
mod config;
mod dispatcher;
mod error;
mod local_targets;
mod mail;
mod message;
mod outbox;
mod senders;
mod target;
mod web;

pub use chat::WebhookFormat;
pub use config::{HeartbeatConfig, MailConfig, NotifyConfig, NtfyConfig, WebhookConfig};
pub use dispatcher::{NotificationDispatcher, send_heartbeat};
pub use error::DeliveryError;
pub use local_targets::LocalTargets;
pub use message::{Message, NotificationUrgency};
pub use senders::NotificationSender;
pub use target::NotificationTarget;
