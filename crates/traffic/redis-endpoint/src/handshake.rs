//! The handshake at the start of every server connection.
//!
//! The *endpoint* is this proxy between a host's Redis clients and the current server. A
//! `StoreDownReason` says why a server is unusable.

use crate::frame::{Protocol, Scanner, command};
use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use twinsite_rooms::{RedisServer, RedisStream, StoreDownReason};

/// Authenticates, selects the protocol and the database, and checks that the server responds. With
/// `must_be_primary`, it also checks that the server is a primary. Then it loads the scripts.
///
/// `scripts` are the Lua scripts that clients have sent earlier. Redis does not replicate them, but
/// clients go on calling them by digest after a change of server.
///
/// The caller must set a timeout. The credentials are read anew for each handshake.
pub(crate) async fn handshake(
    stream: &mut RedisStream,
    server: &RedisServer,
    database: u8,
    protocol: Protocol,
    must_be_primary: bool,
    scripts: &[Bytes],
) -> Result<(), StoreDownReason> {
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
    // The name identifies this connection in the server's `CLIENT LIST`.
    commands.push(vec![b"CLIENT", b"SETNAME", b"twinsite-endpoint"]);
    commands.push(vec![if must_be_primary { b"ROLE" } else { b"PING" }]);
    for script in scripts {
        commands.push(vec![b"SCRIPT", b"LOAD", script]);
    }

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
    for words in &commands {
        // `scan` returns the length of the first reply, or `None` while that reply is incomplete.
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
        check_reply(words[0], &input[..end])?;
        input.advance(end);
    }
    Ok(())
}

/// Fails if the reply to a command of the handshake shows that the server is unusable.
fn check_reply(command_name: &[u8], answer: &[u8]) -> Result<(), StoreDownReason> {
    if let Some(error) = answer.strip_prefix(b"-") {
        let code = error.split(|byte| *byte == b' ').next().unwrap_or_default();
        return match (command_name, code) {
            (b"AUTH", _) | (_, b"NOAUTH" | b"WRONGPASS") => Err(StoreDownReason::Authentication),
            (_, b"LOADING") => Err(StoreDownReason::Loading),
            // `CLIENT` fails on servers before 2.6.9, and for users without permission to set a
            // name. The client that sent an invalid script has got the same error.
            (b"CLIENT" | b"SCRIPT", _) => Ok(()),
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
