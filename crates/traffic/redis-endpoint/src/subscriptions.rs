//! The channels and patterns to which one client has subscribed. The endpoint keeps them, so that
//! they outlive a planned change of the primary.

use crate::frame::{Protocol, bulk, command};
use std::collections::BTreeSet;

/// Maximum size of one client's subscriptions.
const BYTES_MAX: usize = 16 * 1024 * 1024;
/// Approximate overhead of one subscription.
const ENTRY_BYTES: usize = 64;

/// A kind of subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChannelKind {
    Channel,
    Pattern,
    Shard,
}

impl ChannelKind {
    const ALL: [Self; 3] = [Self::Channel, Self::Pattern, Self::Shard];

    /// Returns the name of a command or message of this kind: `psubscribe` for `subscribe`.
    pub(crate) fn word(self, base: &str) -> String {
        format!("{}{base}", ["", "p", "s"][self as usize])
    }
}

/// The subscriptions of one client.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    names: [BTreeSet<Box<[u8]>>; 3],
    bytes: usize,
}

impl Subscriptions {
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    pub(crate) fn contains(&self, kind: ChannelKind, name: &[u8]) -> bool {
        self.names[kind as usize].contains(name)
    }

    /// Whether a notification of an expired key may match. Of a pattern, only the text before its
    /// first special character counts.
    pub(crate) fn may_get_expiries(&self) -> bool {
        let [channels, patterns, _shards] = &self.names;
        let is_channel = |name: &[u8]| {
            name.starts_with(b"__keyspace@")
                || (name.starts_with(b"__keyevent@") && name.ends_with(b":expired"))
        };
        let may_match = |pattern: &[u8]| {
            let mut parts = pattern.split(|byte| b"*?[\\".contains(byte));
            let start = parts.next().unwrap_or_default();
            start.starts_with(b"__key") || b"__key".starts_with(start)
        };
        channels.iter().any(|it| is_channel(it)) || patterns.iter().any(|it| may_match(it))
    }

    /// Adds subscriptions, and returns their confirmations. Returns `None` if they exceed the
    /// limit.
    pub(crate) fn add(
        &mut self,
        kind: ChannelKind,
        names: &[&[u8]],
        protocol: Protocol,
    ) -> Option<Vec<u8>> {
        let added_bytes: usize = names.iter().map(|name| name.len() + ENTRY_BYTES).sum();
        if self.bytes + added_bytes > BYTES_MAX {
            return None;
        }

        let mut reply = Vec::new();
        for name in names {
            if self.names[kind as usize].insert((*name).into()) {
                self.bytes += name.len() + ENTRY_BYTES;
            }
            reply.extend(self.confirmation(kind, "subscribe", &bulk(name), protocol));
        }

        Some(reply)
    }

    /// Removes subscriptions, or all of this kind if none is named. Returns their confirmations.
    pub(crate) fn remove(
        &mut self,
        kind: ChannelKind,
        names: &[&[u8]],
        protocol: Protocol,
    ) -> Vec<u8> {
        let all = if names.is_empty() {
            self.names[kind as usize].clone()
        } else {
            BTreeSet::new()
        };
        let mut reply = Vec::new();
        for name in names.iter().copied().chain(all.iter().map(|name| &**name)) {
            if self.names[kind as usize].remove(name) {
                self.bytes -= name.len() + ENTRY_BYTES;
            }
            reply.extend(self.confirmation(kind, "unsubscribe", &bulk(name), protocol));
        }

        // As in Redis, the command gets a reply even if there was no subscription.
        if reply.is_empty() {
            self.confirmation(kind, "unsubscribe", protocol.null(), protocol)
        } else {
            reply
        }
    }

    fn confirmation(
        &self,
        kind: ChannelKind,
        action: &str,
        name: &[u8],
        protocol: Protocol,
    ) -> Vec<u8> {
        // Redis counts channels and patterns together.
        let [channels, patterns, shards] = self.names.each_ref().map(BTreeSet::len);
        let count = if kind == ChannelKind::Shard {
            shards
        } else {
            channels + patterns
        };

        let action = bulk(kind.word(action).as_bytes());
        let count = format!(":{count}\r\n");
        [
            &[protocol.push()][..],
            b"3\r\n",
            &action,
            name,
            count.as_bytes(),
        ]
        .concat()
    }

    /// Returns the commands that restore all subscriptions on a new connection. Each name has its
    /// own, because Redis rejects a whole command for one forbidden name.
    pub(crate) fn restore(&self) -> Vec<u8> {
        let mut commands = Vec::new();
        for kind in ChannelKind::ALL {
            for name in &self.names[kind as usize] {
                commands.extend(command(
                    [kind.word("subscribe").as_bytes(), name].into_iter(),
                ));
            }
        }
        commands
    }
}
