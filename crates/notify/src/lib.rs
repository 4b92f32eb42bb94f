//! Tells people what happens to their cluster, where nobody looks at Prometheus: by a webhook, ntfy or mail. And tells a watcher
//! somewhere else, again and again, that all is well, so that silence is noticed too.
//!
//! | module | what it does |
//! |---|---|
//! | `config` | whom to tell, and how; what is secret is in files of its own |
//! | `message` | what is told |
//! | `target` | one way to tell somebody |
//! | `courier` | brings every message on every way, and tries again |
//!
//! What is worth telling, and how often, the caller decides.

mod client;
mod config;
mod courier;
mod error;
mod mail;
mod message;
mod target;
mod web;

pub use config::{HeartbeatConfig, MailConfig, NotifyConfig, NtfyConfig, WebhookConfig};
pub use courier::{Courier, beat};
pub use error::DeliveryError;
pub use message::{Message, Urgency};
pub use target::Target;
