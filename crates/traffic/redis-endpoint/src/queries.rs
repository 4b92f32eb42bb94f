//! Classifies the commands for which the endpoint needs a fact from the server. The client's
//! command waits while the endpoint's query is under way.

use crate::blocking::BlockingSyntax;
use crate::commands::CommandClass;
use crate::frame::command;
use bytes::Bytes;
use std::cell::RefCell;
use std::collections::BTreeMap;

/// Limits of the remembered commands: their number, and the length of a name.
const DESCRIBED_MAX: usize = 4_096;
const NAME_BYTES_MAX: usize = 128;

/// The fact that a command's class depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Query {
    /// The server's description of a command that the endpoint's table lacks.
    Description,
    /// Whether the selected database holds the cluster's room store.
    RoomStore,
}

/// Builds the queries, and interprets their replies. All clients share the classifier.
pub(crate) struct ServerClassifier {
    /// A key that exists in the database of the room store.
    room_store_key: String,
    /// The classes of the described commands, by their names as clients write them.
    described: RefCell<BTreeMap<Box<[u8]>, CommandClass>>,
}

impl ServerClassifier {
    pub(crate) fn new(room_store_key: String) -> Self {
        Self {
            room_store_key,
            described: RefCell::default(),
        }
    }

    /// Returns the class of the command `name`, if an earlier query has settled it.
    pub(crate) fn remembered(&self, name: &[u8]) -> Option<CommandClass> {
        self.described.borrow().get(name).copied()
    }

    /// Encodes the query for the command `name`.
    pub(crate) fn encode(&self, query: Query, name: &[u8]) -> Bytes {
        let words: &[&[u8]] = match query {
            Query::Description => &[b"COMMAND", b"INFO", name],
            Query::RoomStore => &[b"EXISTS", self.room_store_key.as_bytes()],
        };
        command(words.iter().copied()).into()
    }

    /// Returns the class of the command `name`, given the server's reply to its query.
    pub(crate) fn classify(&self, query: Query, name: &[u8], reply: &[u8]) -> CommandClass {
        match query {
            Query::Description => self.classify_described(name, reply),
            Query::RoomStore if reply == b":1\r\n" => CommandClass::Refused(
                "the cluster keeps its rooms in this database; give the application another \
                 database",
            ),
            Query::RoomStore => CommandClass::Once,
        }
    }

    fn classify_described(&self, name: &[u8], description: &[u8]) -> CommandClass {
        // This server rejects the command, but the next server may know it.
        let is_unknown = matches!(description, b"*1\r\n$-1\r\n" | b"*1\r\n_\r\n");
        if is_unknown {
            return CommandClass::Once;
        }

        let has = |flag: &[u8]| {
            description
                .split(u8::is_ascii_whitespace)
                .any(|word| word == flag)
        };
        // An ACL may forbid the query. The command must then be unable to harm other clients.
        let is_undescribed = description.starts_with(b"-");
        let class = if has(b"+blocking") || has(b"+@blocking") {
            CommandClass::Blocking(BlockingSyntax::Unknown)
        } else if is_undescribed || has(b"+@connection") {
            CommandClass::Unshared
        } else if has(b"+readonly") && !has(b"+write") && !has(b"+may_replicate") {
            CommandClass::Read
        } else {
            CommandClass::Once
        };

        let mut described = self.described.borrow_mut();
        if described.len() < DESCRIBED_MAX && name.len() <= NAME_BYTES_MAX {
            described.insert(name.into(), class);
        }
        class
    }
}
