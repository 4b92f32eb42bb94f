//! The handshake at the start of every server connection.

use crate::frame::{Protocol, Scanner, command};
use crate::request::ServerTag;
use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use twinsite_rooms::{RedisServer, RedisStream, StoreDownReason};

/// A connection as its server knows it. A restarted server gives the same id to another client, so
/// the address belongs to the identity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ClientIdentity {
    id: String,
    address: String,
}

impl ClientIdentity {
    /// Parses a reply to `CLIENT INFO`.
    pub(crate) fn parse(reply: &[u8]) -> Option<Self> {
        let line = str::from_utf8(reply).ok()?.lines().nth(1)?;
        // Version 3 of the protocol names the format first.
        let fields = line.trim_start_matches("txt:").split(' ');
        let field = |name| fields.clone().find_map(|field| field.strip_prefix(name));
        Some(Self {
            id: field("id=")?.to_owned(),
            address: field("addr=")?.to_owned(),
        })
    }
}

/// The setup of a connection.
#[derive(Default)]
pub(crate) struct HandshakeOptions<'a> {
    pub(crate) database: u8,
    pub(crate) protocol: Protocol,
    pub(crate) must_be_primary: bool,
    /// A former connection that the server must close, with the commands that it has not executed.
    pub(crate) kill: Option<&'a ClientIdentity>,
}

/// The result of a successful handshake.
#[derive(Default)]
pub(crate) struct Greeting {
    /// `None` if the server is older than Redis 6.2, or if an ACL forbids `CLIENT INFO`.
    pub(crate) identity: Option<ClientIdentity>,
    /// Whether the server has confirmed that the former connection is closed.
    pub(crate) has_killed: bool,
    pub(crate) process: ServerTag,
}

/// Authenticates, sets the connection up, and checks that the server responds.
///
/// The caller must set a timeout. Each handshake reads the credentials again.
pub(crate) async fn handshake(
    stream: &mut RedisStream,
    server: &RedisServer,
    options: HandshakeOptions<'_>,
) -> Result<Greeting, StoreDownReason> {
    let HandshakeOptions {
        database,
        protocol,
        must_be_primary,
        kill,
    } = options;
    let (username, password) = server.read_credentials().await?;
    let database_text = database.to_string();

    let mut commands: Vec<Vec<&[u8]>> = Vec::new();
    match (&username, &password) {
        (Some(username), Some(password)) => {
            commands.push(vec![b"AUTH", username.as_bytes(), password.as_bytes()]);
        }
        (None, Some(password)) => commands.push(vec![b"AUTH", password.as_bytes()]),
        (_, None) => {}
    }

    // A new connection starts with version 2 and database 0, so those need no command.
    if protocol == Protocol::Resp3 {
        commands.push(vec![b"HELLO", b"3"]);
    }
    if database != 0 {
        commands.push(vec![b"SELECT", database_text.as_bytes()]);
    }
    commands.push(vec![b"CLIENT", b"SETNAME", b"twinsite-endpoint"]);
    commands.push(vec![b"CLIENT", b"INFO"]);
    commands.push(vec![b"INFO", b"server"]);
    if let Some(ClientIdentity { id, address }) = kill {
        commands.push(vec![
            b"CLIENT",
            b"KILL",
            b"ID",
            id.as_bytes(),
            b"ADDR",
            address.as_bytes(),
        ]);
    }
    commands.push(vec![if must_be_primary { b"ROLE" } else { b"PING" }]);

    // The commands are pipelined, so that the handshake takes one round trip.
    let text: Vec<u8> = commands
        .iter()
        .flat_map(|words| command(words.iter().copied()))
        .collect();
    stream
        .write_all(&text)
        .await
        .map_err(|_| StoreDownReason::Closed)?;
    stream.flush().await.map_err(|_| StoreDownReason::Closed)?;

    // Replies come in the order of the commands. The meaning of an error depends on its command.
    let mut input = BytesMut::new();
    let mut scanner = Scanner::of_answers();
    let mut greeting = Greeting {
        // Without the permission for `INFO`, only the address tells servers apart.
        process: ServerTag::of(server.to_string().as_bytes()),
        ..Greeting::default()
    };
    for words in &commands {
        let end = loop {
            if let Some(end) = scanner
                .scan(&input)
                .map_err(|_| StoreDownReason::Protocol)?
            {
                break end;
            }
            let read = stream.read_buf(&mut input).await;
            if matches!(read, Ok(0) | Err(_)) {
                return Err(StoreDownReason::Closed);
            }
        };

        let reply = input.split_to(end);
        check_reply(words[0], &reply)?;
        match words[..] {
            [b"CLIENT", b"INFO"] => greeting.identity = ClientIdentity::parse(&reply),
            [b"CLIENT", b"KILL", ..] => greeting.has_killed = reply.starts_with(b":"),
            [b"INFO", _] => {
                greeting.process = run_id(&reply).map_or(greeting.process, ServerTag::of);
            }
            _ => {}
        }
    }
    Ok(greeting)
}

/// Returns the random name of the server's process, from a reply to `INFO`.
fn run_id(reply: &[u8]) -> Option<&[u8]> {
    let mut lines = reply.split(|byte| *byte == b'\n');
    lines.find_map(|line| line.strip_prefix(b"run_id:"))
}

/// Fails if the reply to a command of the handshake shows that the server is unusable.
fn check_reply(command_name: &[u8], answer: &[u8]) -> Result<(), StoreDownReason> {
    if let Some(error) = answer.strip_prefix(b"-") {
        let code = error.split(|byte| *byte == b' ').next().unwrap_or_default();
        return match (command_name, code) {
            (b"AUTH", _) | (_, b"NOAUTH" | b"WRONGPASS") => Err(StoreDownReason::Authentication),
            (_, b"LOADING") => Err(StoreDownReason::Loading),
            (_, b"BUSY") => Err(StoreDownReason::ResponseTimeout),
            // These fail on old servers, and for users without the permission.
            (b"CLIENT" | b"INFO", _) => Ok(()),
            _ => Err(StoreDownReason::Refusing),
        };
    }

    let is_replica = command_name == b"ROLE" && !answer.starts_with(b"*3\r\n$6\r\nmaster\r\n");
    if is_replica {
        Err(StoreDownReason::ReadOnly)
    } else {
        Ok(())
    }
}
