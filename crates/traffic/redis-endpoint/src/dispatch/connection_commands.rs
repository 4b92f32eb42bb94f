//! Commands that concern the client's own connection. That connection terminates at the endpoint,
//! so the endpoint answers them.

use crate::commands::LocalCommand;
use crate::frame::{CommandArguments, Protocol, bulk};

/// Number of databases (the Redis default).
const DATABASES: u8 = 16;
/// The Redis version whose commands the endpoint knows.
const VERSION: &str = "7.0.0";

/// The libraries whose users recover from a closed connection, but not from an error reply. Celery
/// and RQ exit on such a reply. A wrapper may append its own name.
const LIBRARIES_THAT_NEED_A_CLOSE: [&[u8]; 2] = [b"redis-py", b"valkey-py"];

/// Per-connection state of a client.
#[derive(Debug, Default)]
pub(crate) struct ClientSession {
    /// The endpoint's number for this connection, as `HELLO` and `CLIENT ID` report it.
    pub(crate) id: u64,
    /// The selected database.
    pub(crate) database: u8,
    pub(crate) protocol: Protocol,
    name: Vec<u8>,
    /// Whether the client has sent `QUIT`.
    pub(crate) must_close: bool,
    /// Whether the client has named one of [`LIBRARIES_THAT_NEED_A_CLOSE`].
    pub(crate) closes_on_failure: bool,
}

impl ClientSession {
    pub(crate) fn new(id: u64) -> Self {
        Self {
            id,
            ..Self::default()
        }
    }

    /// Returns the encoded reply to a local command. `arguments` begins with the command's name.
    ///
    /// `SELECT`, `HELLO`, `RESET` and `QUIT` only change this session. The dispatcher then switches
    /// to the matching server connection, or the client's task closes the connection.
    pub(crate) fn answer(
        &mut self,
        command: LocalCommand,
        mut arguments: CommandArguments<'_>,
    ) -> Vec<u8> {
        let _command_name = arguments.next();
        let words: Vec<_> = arguments.collect();

        match (command, &words[..]) {
            (LocalCommand::Ping, []) => b"+PONG\r\n".to_vec(),
            (LocalCommand::Ping | LocalCommand::Echo, [text]) => bulk(text),
            // The endpoint authenticates to the server itself. Its clients are on this machine, and
            // are trusted.
            (LocalCommand::Auth, [_] | [_, _]) => ok(),
            (LocalCommand::Select, [index]) => self.select(index),
            (LocalCommand::Hello, options) => self.hello(options),
            (LocalCommand::Client, [subcommand, rest @ ..]) => {
                self.client(&subcommand.to_ascii_uppercase(), rest)
            }
            (LocalCommand::Quit, _) => {
                self.must_close = true;
                ok()
            }
            (LocalCommand::Reset, []) => {
                *self = Self::new(self.id);
                b"+RESET\r\n".to_vec()
            }
            _ => b"-ERR wrong number of arguments\r\n".to_vec(),
        }
    }

    fn select(&mut self, index: &[u8]) -> Vec<u8> {
        let index = std::str::from_utf8(index)
            .ok()
            .and_then(|index| index.parse::<i64>().ok());
        let Some(index) = index else {
            return b"-ERR value is not an integer or out of range\r\n".to_vec();
        };

        match u8::try_from(index) {
            Ok(index) if index < DATABASES => {
                self.database = index;
                ok()
            }
            _ => b"-ERR DB index is out of range\r\n".to_vec(),
        }
    }

    /// Handles `HELLO [version [AUTH user password] [SETNAME name]]`: switches the protocol, and
    /// describes the endpoint as a standalone primary. The endpoint follows failovers itself, so
    /// clients need not know of other servers.
    fn hello(&mut self, options: &[&[u8]]) -> Vec<u8> {
        // Without arguments, `HELLO` keeps the protocol and only asks for the description.
        if let [version, options @ ..] = options {
            if !version.iter().all(u8::is_ascii_digit) || version.is_empty() {
                return b"-ERR Protocol version is not an integer or out of range\r\n".to_vec();
            }

            let protocol = match *version {
                b"2" => Protocol::Resp2,
                b"3" => Protocol::Resp3,
                _ => return b"-NOPROTO unsupported protocol version\r\n".to_vec(),
            };

            let mut options = options.iter();
            while let Some(option) = options.next() {
                match &*option.to_ascii_uppercase() {
                    // Local clients are trusted, so the user and the password are skipped.
                    b"AUTH" if options.len() >= 2 => drop(options.nth(1)),
                    b"SETNAME" if options.len() >= 1 => {
                        self.name = options.next().copied().unwrap_or_default().to_vec();
                    }
                    _ => return b"-ERR Syntax error in HELLO option\r\n".to_vec(),
                }
            }
            self.protocol = protocol;
        }

        let id = self.id;
        let version = if self.protocol == Protocol::Resp2 {
            2
        } else {
            3
        };

        // The seven keys are server, version, proto, id, mode, role and modules.
        let mut answer = self.protocol.map(7).into_bytes();
        for word in ["server", "redis", "version", VERSION, "proto"] {
            answer.extend(bulk(word.as_bytes()));
        }
        answer.extend(format!(":{version}\r\n$2\r\nid\r\n:{id}\r\n").as_bytes());
        for word in ["mode", "standalone", "role", "master", "modules"] {
            answer.extend(bulk(word.as_bytes()));
        }
        answer.extend(b"*0\r\n");
        answer
    }

    fn client(&mut self, subcommand: &[u8], rest: &[&[u8]]) -> Vec<u8> {
        match (subcommand, rest) {
            (b"SETNAME", [name]) => {
                if name.iter().any(|byte| !(b'!'..=b'~').contains(byte)) {
                    let why = "Client names cannot contain spaces, newlines or special characters.";
                    return format!("-ERR {why}\r\n").into_bytes();
                }
                self.name = name.to_vec();
                ok()
            }
            (b"GETNAME", []) if self.name.is_empty() => self.protocol.null().to_vec(),
            (b"GETNAME", []) => bulk(&self.name),
            (b"SETINFO", [attribute, library]) if attribute.eq_ignore_ascii_case(b"LIB-NAME") => {
                self.closes_on_failure = LIBRARIES_THAT_NEED_A_CLOSE
                    .iter()
                    .any(|name| library.starts_with(name));
                ok()
            }
            (b"SETINFO", [_, _]) | (b"NO-EVICT" | b"NO-TOUCH", [_]) => ok(),
            (b"ID", []) => format!(":{}\r\n", self.id).into_bytes(),
            _ => b"-ERR twinsite: this CLIENT command is about a connection to the server, and \
                 this is none\r\n"
                .to_vec(),
        }
    }
}

fn ok() -> Vec<u8> {
    b"+OK\r\n".to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::command;

    fn execute(guest: &mut ClientSession, local: LocalCommand, line: &str) -> String {
        let words: Vec<_> = line.split(' ').map(str::as_bytes).collect();
        let command = command(words.into_iter());
        String::from_utf8(guest.answer(local, CommandArguments::of(&command))).unwrap()
    }

    #[test]
    fn hello_selects_the_protocol() {
        let mut guest = ClientSession::new(7);
        assert_eq!(
            execute(&mut guest, LocalCommand::Hello, "HELLO 4 SETNAME a"),
            "-NOPROTO unsupported protocol version\r\n"
        );

        let hello = execute(&mut guest, LocalCommand::Hello, "HELLO 3");
        assert!(
            hello.starts_with("%7\r\n") && hello.contains("proto\r\n:3\r\n"),
            "{hello}"
        );
        assert_eq!(
            execute(&mut guest, LocalCommand::Client, "CLIENT GETNAME"),
            "_\r\n"
        );

        let hello = execute(
            &mut guest,
            LocalCommand::Hello,
            "HELLO 2 AUTH u p SETNAME a",
        );
        assert!(
            hello.starts_with("*14\r\n$6\r\nserver\r\n$5\r\nredis\r\n")
                && hello.contains("\r\nid\r\n:7\r\n")
        );
        assert_eq!(
            execute(&mut guest, LocalCommand::Client, "CLIENT GETNAME"),
            "$1\r\na\r\n"
        );
        assert!(execute(&mut guest, LocalCommand::Hello, "HELLO x").starts_with("-ERR"));
    }

    #[test]
    fn the_database_is_the_clients_own() {
        let mut guest = ClientSession::default();
        assert_eq!(
            execute(&mut guest, LocalCommand::Select, "SELECT 3"),
            "+OK\r\n"
        );
        assert_eq!(
            execute(&mut guest, LocalCommand::Select, "SELECT 16"),
            "-ERR DB index is out of range\r\n"
        );
        assert_eq!(guest.database, 3);
        execute(&mut guest, LocalCommand::Reset, "RESET");
        assert_eq!(guest.database, 0);
    }
}
