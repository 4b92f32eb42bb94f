//! Classifies commands. Clients normally share one server connection. After a reconnect, the
//! endpoint resends unanswered commands if their class allows it, so those may run twice.

use crate::blocking::BlockingSyntax;
use crate::frame::CommandArguments;
use crate::queries::Query;
use crate::subscriptions::ChannelKind;

/// How the endpoint handles a command.
///
/// The field `once` means that the command must not be resent after a disconnect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CommandClass {
    /// Concerns the client's own connection, so the endpoint answers it.
    Local(LocalCommand),
    /// The class depends on a fact that the server must tell.
    Undecided(Query),
    /// Changes no data: forwarded, and sent again if no reply arrived.
    Read,
    /// An idempotent write: forwarded, and sent again if no reply arrived.
    Repeatable,
    /// Not known to be idempotent: forwarded at most once.
    Once,
    /// May keep state in its connection: forwarded at most once, on a connection of the client's
    /// own.
    Unshared,
    /// May wait at the server, so it needs a connection of its own.
    Blocking(BlockingSyntax),
    /// Has the text of a script in the argument at this position, where the command's name is 0.
    /// The endpoint keeps the text for the next server, because Redis does not replicate scripts.
    DefinesScript { at: usize, once: bool },
    /// Calls a script by its digest: forwarded at most once.
    CallsScript,
    /// Publishes a message: forwarded at most once.
    Publish,
    /// A read with a cursor in the argument at this position.
    Scan { cursor_at: usize },
    /// A read that waits after a change of the server, so it needs a connection of its own.
    CountsSubscribers,
    /// Begins or ends a transaction or a watch.
    Transaction(TransactionCommand),
    /// Adds subscriptions.
    Subscribe(ChannelKind),
    /// Removes subscriptions.
    Unsubscribe(ChannelKind),
    /// Rejected, because it would affect the shared connection or the server. The text becomes a
    /// part of the error reply.
    Refused(&'static str),
    /// An empty command, which gets no reply.
    Nothing,
}

/// A command that the endpoint answers itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LocalCommand {
    Auth,
    Client,
    Echo,
    Hello,
    Ping,
    Quit,
    Reset,
    Select,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TransactionCommand {
    Discard,
    Exec,
    Multi,
    Unwatch,
    Watch,
}

/// Maximum length of a name in the table of commands.
const NAME_LENGTH_MAX: usize = 20;

/// Classifies a command from its arguments, the first of which is its name.
#[allow(
    clippy::match_same_arms,
    reason = "questions and changes are listed apart"
)]
pub(crate) fn classify(mut arguments: CommandArguments<'_>) -> CommandClass {
    let mut upper = [0; NAME_LENGTH_MAX];
    let Some(name) = arguments.next() else {
        return CommandClass::Nothing;
    };

    if name.len() > NAME_LENGTH_MAX {
        return CommandClass::Undecided(Query::Description);
    }

    let upper = &mut upper[..name.len()];
    upper.copy_from_slice(name);
    upper.make_ascii_uppercase();

    match &*upper {
        b"SCAN" => CommandClass::Scan { cursor_at: 1 },
        b"HSCAN" | b"SSCAN" | b"ZSCAN" => CommandClass::Scan { cursor_at: 2 },
        b"PUBSUB" => CommandClass::CountsSubscribers,
        name if is_read(name) => CommandClass::Read,
        // A condition such as `NX` makes a repetition reply or act differently.
        b"SET" => classify_set(arguments),
        // Any argument after the key and the time is such a condition.
        b"EXPIRE" | b"PEXPIRE" | b"EXPIREAT" | b"PEXPIREAT" if arguments.clone().count() > 2 => {
            CommandClass::Once
        }
        // These writes have the same effect when they are repeated. The request replaces a
        // count of zero, as for `DEL`, that may be due to the first run.
        b"SETEX" | b"PSETEX" | b"MSET" | b"DEL" | b"UNLINK" | b"TOUCH" | b"PERSIST" | b"EXPIRE"
        | b"PEXPIRE" | b"EXPIREAT" | b"PEXPIREAT" | b"HSET" | b"HMSET" | b"HDEL"
        | b"ZREMRANGEBYSCORE" | b"SETRANGE" => CommandClass::Repeatable,
        // Programs claim work by these replies, which say whether the command changed anything. A
        // repetition would report no change, and the winner would think that it had lost.
        b"SADD" | b"SREM" | b"ZREM" | b"SETBIT" => CommandClass::Once,
        b"EVAL" | b"EVAL_RO" => CommandClass::DefinesScript { at: 1, once: true },
        b"EVALSHA" | b"EVALSHA_RO" => CommandClass::CallsScript,
        b"SCRIPT" if is_next(&arguments, "LOAD") => {
            CommandClass::DefinesScript { at: 2, once: false }
        }
        b"SCRIPT" if is_next(&arguments, "EXISTS") => CommandClass::Read,
        // Redis replicates functions, unlike scripts, so the endpoint keeps no copy. The other
        // subcommands of `FUNCTION` and `SCRIPT` are rejected below.
        b"FUNCTION" if is_next(&arguments, "LOAD") || is_next(&arguments, "LIST") => {
            CommandClass::Once
        }
        b"PUBLISH" | b"SPUBLISH" => CommandClass::Publish,
        b"AUTH" => CommandClass::Local(LocalCommand::Auth),
        b"CLIENT" => CommandClass::Local(LocalCommand::Client),
        b"COMMAND" => CommandClass::Read,
        b"ECHO" => CommandClass::Local(LocalCommand::Echo),
        b"HELLO" => CommandClass::Local(LocalCommand::Hello),
        b"PING" => CommandClass::Local(LocalCommand::Ping),
        b"QUIT" => CommandClass::Local(LocalCommand::Quit),
        b"RESET" => CommandClass::Local(LocalCommand::Reset),
        b"SELECT" => CommandClass::Local(LocalCommand::Select),
        b"MULTI" => CommandClass::Transaction(TransactionCommand::Multi),
        b"EXEC" => CommandClass::Transaction(TransactionCommand::Exec),
        b"DISCARD" => CommandClass::Transaction(TransactionCommand::Discard),
        b"WATCH" => CommandClass::Transaction(TransactionCommand::Watch),
        b"UNWATCH" => CommandClass::Transaction(TransactionCommand::Unwatch),
        b"SUBSCRIBE" => CommandClass::Subscribe(ChannelKind::Channel),
        b"PSUBSCRIBE" => CommandClass::Subscribe(ChannelKind::Pattern),
        b"SSUBSCRIBE" => CommandClass::Subscribe(ChannelKind::Shard),
        b"UNSUBSCRIBE" => CommandClass::Unsubscribe(ChannelKind::Channel),
        b"PUNSUBSCRIBE" => CommandClass::Unsubscribe(ChannelKind::Pattern),
        b"SUNSUBSCRIBE" => CommandClass::Unsubscribe(ChannelKind::Shard),
        // The timeout is in seconds. It is the last argument here, and the first in the next arm.
        b"BLPOP" | b"BRPOP" | b"BLMOVE" | b"BRPOPLPUSH" | b"BZPOPMIN" | b"BZPOPMAX" => {
            CommandClass::Blocking(BlockingSyntax::Pop {
                timeout_at: arguments.count(),
            })
        }
        b"BLMPOP" | b"BZMPOP" => CommandClass::Blocking(BlockingSyntax::Pop { timeout_at: 1 }),
        b"XREAD" => stream_read(arguments).map_or(CommandClass::Read, CommandClass::Blocking),
        b"XREADGROUP" => stream_read(arguments).map_or(CommandClass::Once, CommandClass::Blocking),
        b"HIMPORT" => CommandClass::Unshared,
        b"FLUSHDB" => CommandClass::Undecided(Query::RoomStore),
        b"WAIT" | b"WAITAOF" => {
            CommandClass::Refused("it counts the writes of one connection to one server")
        }
        // A web page can make a browser send HTTP to this port, with commands in the body.
        b"POST" | b"HOST:" => CommandClass::Refused("this is not HTTP"),
        // These commands administer one server, or change the mode of the shared connection.
        b"ACL" | b"BGREWRITEAOF" | b"BGSAVE" | b"CLUSTER" | b"CONFIG" | b"DEBUG" | b"FAILOVER"
        | b"FLUSHALL" | b"FUNCTION" | b"LATENCY" | b"MIGRATE" | b"MODULE" | b"MONITOR"
        | b"PSYNC" | b"READONLY" | b"READWRITE" | b"REPLCONF" | b"REPLICAOF" | b"ROLE"
        | b"SAVE" | b"SCRIPT" | b"SHUTDOWN" | b"SLAVEOF" | b"SLOWLOG" | b"SWAPDB" | b"SYNC"
        | b"ASKING" | b"PFDEBUG" | b"PFSELFTEST" | b"SFLUSH" | b"TRIMSLOTS" => {
            CommandClass::Refused("send it directly to the Redis server")
        }
        _ => CommandClass::Undecided(Query::Description),
    }
}

/// Whether a command is known to change no data.
pub(crate) fn only_reads(mut command: CommandArguments<'_>) -> bool {
    let name = command.next().unwrap_or_default().to_ascii_uppercase();
    is_read(&name)
        || matches!(
            &*name,
            b"COMMAND" | b"EVAL_RO" | b"EVALSHA_RO" | b"MULTI" | b"UNWATCH" | b"WATCH" | b"XREAD"
        )
}

/// Whether the command with this name in upper case only reads, and never blocks.
#[inline]
#[expect(
    clippy::match_like_matches_macro,
    reason = "the macro would take a line for each name"
)]
fn is_read(name: &[u8]) -> bool {
    match name {
        b"GET" | b"MGET" | b"EXISTS" | b"TTL" | b"PTTL" | b"EXPIRETIME" | b"PEXPIRETIME"
        | b"TYPE" | b"STRLEN" | b"GETRANGE" | b"SCAN" | b"KEYS" | b"DBSIZE" | b"RANDOMKEY"
        | b"HGET" | b"HMGET" | b"HGETALL" | b"HEXISTS" | b"HLEN" | b"HKEYS" | b"HVALS"
        | b"HSCAN" | b"HSTRLEN" | b"SMEMBERS" | b"SISMEMBER" | b"SMISMEMBER" | b"SCARD"
        | b"SSCAN" | b"ZSCORE" | b"ZMSCORE" | b"ZCARD" | b"ZCOUNT" | b"ZRANGE"
        | b"ZRANGEBYSCORE" | b"ZREVRANGE" | b"ZRANK" | b"ZREVRANK" | b"ZSCAN" | b"LLEN"
        | b"LRANGE" | b"LINDEX" | b"GETBIT" | b"BITCOUNT" | b"INFO" | b"TIME" | b"MEMORY"
        | b"OBJECT" | b"LASTSAVE" | b"PUBSUB" | b"ZREVRANGEBYSCORE" | b"SINTER" | b"SUNION"
        | b"SDIFF" | b"SINTERCARD" | b"SRANDMEMBER" | b"HRANDFIELD" | b"LPOS" | b"SORT_RO"
        | b"LCS" | b"SUBSTR" => true,
        _ => false,
    }
}

fn is_next(arguments: &CommandArguments<'_>, word: &str) -> bool {
    arguments
        .clone()
        .next()
        .is_some_and(|next| next.eq_ignore_ascii_case(word.as_bytes()))
}

/// Returns the syntax of `XREAD` or `XREADGROUP`, if it has the option `BLOCK`.
fn stream_read(arguments: CommandArguments<'_>) -> Option<BlockingSyntax> {
    let mut options = (1..).zip(arguments);
    let mut timeout_at = None;
    loop {
        let (at, option) = options.next()?;
        if option.eq_ignore_ascii_case(b"STREAMS") {
            return Some(BlockingSyntax::StreamRead {
                timeout_at: timeout_at?,
                keys_at: at + 1,
            });
        }

        if option.eq_ignore_ascii_case(b"BLOCK") {
            timeout_at = Some(at + 1);
        } else if option.eq_ignore_ascii_case(b"GROUP") {
            // Skip the names of the group and the consumer, which could look like options.
            options.nth(1);
        }
    }
}

/// Classifies `SET key value [OPTION]...`. An unknown option may be a condition, as `IFEQ` of newer
/// servers is.
fn classify_set(arguments: CommandArguments<'_>) -> CommandClass {
    let mut options = arguments.skip(2);
    while let Some(option) = options.next() {
        let is_one_of = |names: &[&str]| {
            names
                .iter()
                .any(|name| option.eq_ignore_ascii_case(name.as_bytes()))
        };
        if is_one_of(&["EX", "PX", "EXAT", "PXAT"]) {
            options.next();
        } else if !is_one_of(&["XX", "KEEPTTL"]) {
            return CommandClass::Once;
        }
    }
    CommandClass::Repeatable
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::command;

    fn of(line: &str) -> CommandClass {
        let words: Vec<_> = line.split(' ').map(str::as_bytes).collect();
        classify(CommandArguments::of(&command(words.into_iter())))
    }

    #[test]
    fn the_meeting_services_commands_are_repeatable() {
        for line in [
            "SET sess:a {} EX 3600",
            "set sess:a {} ex 3600",
            "EXPIRE sess:a 3600",
            "DEL sess:a",
        ] {
            assert_eq!(of(line), CommandClass::Repeatable, "{line}");
        }
        for line in ["GET sess:a", "MGET sess:a sess:b"] {
            assert_eq!(of(line), CommandClass::Read, "{line}");
        }
    }

    #[test]
    fn non_idempotent_commands_are_sent_once() {
        for line in [
            "SADD a b",
            "SET a b NX",
            "SET a b EX 5 get",
            "EXPIRE a 5 GT",
        ] {
            assert_eq!(of(line), CommandClass::Once, "{line}");
        }

        for line in ["SET a b IFEQ c", "SET a b EX 5 IFNE ex", "SET a b LATER"] {
            assert_eq!(of(line), CommandClass::Once, "{line}");
        }

        assert_eq!(of("SET a b xx PXAT 5 KEEPTTL"), CommandClass::Repeatable);
        // The key and the value are not options.
        assert_eq!(of("SET nx get"), CommandClass::Repeatable);
    }

    #[test]
    fn a_stream_read_without_the_option_does_not_block() {
        assert_eq!(
            of("XREADGROUP GROUP block 1 STREAMS a >"),
            CommandClass::Once
        );
        assert_eq!(of("XREAD STREAMS block 0"), CommandClass::Read);
    }

    #[test]
    fn commands_that_affect_the_shared_connection_are_refused() {
        for line in [
            "MONITOR",
            "SCRIPT FLUSH",
            "WAIT 1 0",
            "CONFIG GET save",
            "SHUTDOWN",
            "REPLICAOF no one",
        ] {
            assert!(matches!(of(line), CommandClass::Refused(_)), "{line}");
        }

        for line in ["NOSUCH", "AVERYLONGNAMETHATNOCOMMANDHAS"] {
            assert_eq!(of(line), CommandClass::Undecided(Query::Description));
        }
        assert_eq!(
            classify(CommandArguments::of(b"*0\r\n")),
            CommandClass::Nothing
        );
    }
}
