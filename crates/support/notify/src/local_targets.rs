//! The targets of this node, under keys by which other nodes recognise the same targets.

use crate::senders::NotificationSender;
use crate::target::NotificationTarget;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Interval between lookups of a target's host name. The first message may be about the site of the
/// resolver.
const LOOKUP_INTERVAL: Duration = Duration::from_mins(1);

/// The targets in this node's configuration.
///
/// A key is the target's kind, a space, and the name of its URL file or its recipients. It contains
/// no secret, and is also known on a host that lacks the file.
#[derive(Debug, Clone, Default)]
pub struct LocalTargets(BTreeMap<String, Arc<NotificationTarget>>);

impl LocalTargets {
    /// Gives each target a unique key.
    pub fn new(targets: Vec<NotificationTarget>) -> Self {
        let file_name = |path: &Path| {
            path.file_name()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned()
        };

        let mut by_key = BTreeMap::new();
        for target in targets {
            let name = match &target {
                NotificationTarget::Webhook(webhook) => file_name(&webhook.url_file),
                NotificationTarget::Ntfy(topic) => file_name(&topic.url_file),
                NotificationTarget::Mail(_) => target.name(),
            };
            let mut key = format!("{} {name}", target.kind());
            while by_key.contains_key(&key) {
                key.push('+');
            }
            by_key.insert(key, Arc::new(target));
        }
        Self(by_key)
    }

    /// Returns the keys of all targets.
    pub fn keys(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    /// Returns the sender that delivers from this node to a target. It logs its failures, because
    /// another node may hide them.
    pub fn sender(&self, key: &str) -> Option<NotificationSender> {
        let target = Arc::clone(self.0.get(key)?);
        Some(Arc::new(move |message| {
            let target = Arc::clone(&target);
            Box::pin(async move {
                target.deliver(&message).await.inspect_err(|error| {
                    tracing::warn!(
                        to = %target.name(),
                        about = message.about,
                        %error,
                        "notification failed"
                    );
                })
            })
        }))
    }

    /// Keeps the addresses of the targets resolved. Never returns.
    pub async fn keep_addresses(&self) {
        loop {
            for name in self.0.values().filter_map(|target| target.host_and_port()) {
                twinsite_connector::refresh(&name);
            }
            tokio::time::sleep(LOOKUP_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_ignore_the_folder_and_lose_no_target() {
        let text = "webhook = [{ url_file = 'a/chat' }, { url_file = 'b/chat' }]\n\
             ntfy = [{ url_file = 'chat' }]";
        let targets = LocalTargets::new(NotificationTarget::all(&toml::from_str(text).unwrap()));
        assert_eq!(
            targets.keys(),
            ["ntfy chat", "webhook chat", "webhook chat+"]
        );
    }
}
