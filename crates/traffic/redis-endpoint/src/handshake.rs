//! The handshake at the start of every server connection.

use crate::frame::{Protocol, Scanner, command};
use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use twinsite_rooms::{RedisServer, RedisStream, StoreDownReason};

/// Authenticates, selects the protocol and the database, and checks that the server responds. With
/// `primary`, it also checks that the server is a primary. Then it loads the scripts.
pub(crate) async fn handshake(
    stream: &mut RedisStream,
    server: &RedisServer,
    database: u8,
    protocol: Protocol,
    primary: bool,
    scripts: &[Bytes],
) -> Result<(), StoreDownReason> {
    let (username, password) = server.read_credentials().await?;
    let auth: Vec<_> = match (&username, &password) {
        (Some(username), Some(password)) => {
            vec![&b"AUTH"[..], username.as_bytes(), password.as_bytes()]
        }
        (None, Some(password)) => vec![b"AUTH", password.as_bytes()],
        _ => Vec::new(),
    };
    let database = database.to_string();
    let commands = [
        auth,
        if protocol == Protocol::Resp3 {
            vec![b"HELLO", b"3"]
        } else {
            Vec::new()
        },
        if database == "0" {
            Vec::new()
        } else {
            vec![b"SELECT", database.as_bytes()]
        },
        vec![b"CLIENT", b"SETNAME", b"twinsite-endpoint"],
        if primary {
            vec![b"ROLE"]
        } else {
            vec![b"PING"]
        },
    ];
    let loads = scripts
        .iter()
        .map(|text| vec![&b"SCRIPT"[..], b"LOAD", text]);
    let commands: Vec<_> = commands
        .into_iter()
        .filter(|words| !words.is_empty())
        .chain(loads)
        .collect();
    let text: Vec<u8> = commands
        .iter()
        .flat_map(|words| command(words.iter().copied()))
        .collect();
    stream
        .write_all(&text)
        .await
        .map_err(|_| StoreDownReason::Closed)?;
    stream.flush().await.map_err(|_| StoreDownReason::Closed)?;

    let mut input = BytesMut::new();
    let mut scanner = Scanner::of_answers();
    for words in &commands {
        let end = loop {
            if let Some(end) = scanner
                .scan(&input)
                .map_err(|_| StoreDownReason::Protocol)?
            {
                break end;
            }
            if stream
                .read_buf(&mut input)
                .await
                .map_err(|_| StoreDownReason::Closed)?
                == 0
            {
                return Err(StoreDownReason::Closed);
            }
        };
        check_reply(words[0], &input[..end])?;
        input.advance(end);
    }
    Ok(())
}

fn check_reply(command_name: &[u8], answer: &[u8]) -> Result<(), StoreDownReason> {
    if let Some(error) = answer.strip_prefix(b"-") {
        return Err(
            match error.split(|byte| *byte == b' ').next().unwrap_or_default() {
                _ if command_name == b"AUTH" => StoreDownReason::Authentication,
                b"NOAUTH" | b"WRONGPASS" => StoreDownReason::Authentication,
                b"LOADING" => StoreDownReason::Loading,
                // Servers before 2.6.9, and users without permission to set a name.
                _ if command_name == b"CLIENT" => return Ok(()),
                // The client that sent an invalid script has got the same error.
                _ if command_name == b"SCRIPT" => return Ok(()),
                _ => StoreDownReason::Refusing,
            },
        );
    }

    let is_replica = command_name == b"ROLE" && !answer.starts_with(b"*3\r\n$6\r\nmaster\r\n");
    if is_replica {
        Err(StoreDownReason::ReadOnly)
    } else {
        Ok(())
    }
}
