//! Classifies commands. All clients share one connection, and a command may reach a server twice after a reconnect.

use crate::frame::CommandArguments;
use crate::subscriptions::ChannelKind;

/// How the endpoint handles a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CommandClass {
    /// Concerns the client's own connection, so the endpoint answers it.
    Here(LocalCommand),
    /// Idempotent: forwarded, and sent again if no reply arrived.
    Repeatable,
    /// Not idempotent: forwarded at most once.
    Once,
    /// Publishes a message: forwarded at most once, and never answered with an error of the endpoint.
    Publish,
    /// Begins or ends a transaction or a watch.
    Transaction(TransactionCommand),
    /// Adds subscriptions.
    Subscribe(ChannelKind),
    /// Removes subscriptions.
    Unsubscribe(ChannelKind),
    /// Rejected, because it would affect the shared connection or the server.
    Refused(&'static str),
    Unknown,
    /// An empty command, which gets no reply.
    Nothing,
}

/// A command that the endpoint answers itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LocalCommand {
    Auth,
    Client,
    Command,
    Echo,
    Hello,
    Ping,
    Quit,
    Reset,
    Select,
}

/// A command that controls a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TransactionCommand {
    Discard,
    Exec,
    Multi,
    Unwatch,
    Watch,
}

/// Maximum length of a command name.
const NAME_LENGTH_MAX: usize = 20;

/// Classifies a command from its arguments, the first of which is its name.
#[allow(clippy::match_same_arms, reason = "questions and changes are listed apart")]
pub(crate) fn classify(mut arguments: CommandArguments<'_>) -> CommandClass {
    let mut upper = [0; NAME_LENGTH_MAX];
    let Some(name) = arguments.next() else { return CommandClass::Nothing };
    if name.len() > NAME_LENGTH_MAX {
        return CommandClass::Unknown;
    }
    let upper = &mut upper[..name.len()];
    upper.copy_from_slice(name);
    upper.make_ascii_uppercase();
    match &*upper {
        b"GET" | b"MGET" | b"EXISTS" | b"TTL" | b"PTTL" | b"EXPIRETIME" | b"PEXPIRETIME" | b"TYPE"
        | b"STRLEN" | b"GETRANGE" | b"SCAN" | b"KEYS" | b"DBSIZE" | b"RANDOMKEY" | b"HGET" | b"HMGET"
        | b"HGETALL" | b"HEXISTS" | b"HLEN" | b"HKEYS" | b"HVALS" | b"HSCAN" | b"HSTRLEN" | b"SMEMBERS"
        | b"SISMEMBER" | b"SMISMEMBER" | b"SCARD" | b"SSCAN" | b"ZSCORE" | b"ZMSCORE" | b"ZCARD"
        | b"ZCOUNT" | b"ZRANGE" | b"ZRANGEBYSCORE" | b"ZREVRANGE" | b"ZRANK" | b"ZREVRANK" | b"ZSCAN"
        | b"LLEN" | b"LRANGE" | b"LINDEX" | b"GETBIT" | b"BITCOUNT" | b"INFO" | b"TIME" | b"MEMORY"
        | b"OBJECT" | b"LASTSAVE" | b"PUBSUB" | b"ZREVRANGEBYSCORE" | b"SINTER" | b"SUNION" | b"SDIFF"
        | b"SINTERCARD" | b"SRANDMEMBER" | b"HRANDFIELD" | b"LPOS" | b"SORT_RO" | b"LCS" | b"SUBSTR" => {
            CommandClass::Repeatable
        }
        // Some options change the reply or the effect of a repetition.
        b"SET" => classify_set(arguments),
        b"EXPIRE" | b"PEXPIRE" | b"EXPIREAT" | b"PEXPIREAT" if arguments.clone().count() > 2 => {
            CommandClass::Once
        }
        b"SETEX" | b"PSETEX" | b"MSET" | b"DEL" | b"UNLINK" | b"TOUCH" | b"PERSIST" | b"EXPIRE"
        | b"PEXPIRE" | b"EXPIREAT" | b"PEXPIREAT" | b"HSET" | b"HMSET" | b"HDEL" | b"SADD" | b"SREM"
        | b"ZREM" | b"ZREMRANGEBYSCORE" | b"SETBIT" | b"SETRANGE" => CommandClass::Repeatable,
        b"SETNX" | b"MSETNX" | b"GETSET" | b"GETDEL" | b"GETEX" | b"APPEND" | b"INCR" | b"INCRBY"
        | b"INCRBYFLOAT" | b"DECR" | b"DECRBY" | b"HSETNX" | b"HINCRBY" | b"HINCRBYFLOAT" | b"SPOP"
        | b"SMOVE" | b"ZADD" | b"ZINCRBY" | b"ZPOPMIN" | b"ZPOPMAX" | b"LPUSH" | b"RPUSH" | b"LPUSHX"
        | b"RPUSHX" | b"LPOP" | b"RPOP" | b"LSET" | b"LREM" | b"LTRIM" | b"LINSERT" | b"LMOVE"
        | b"RENAME" | b"RENAMENX" | b"COPY" | b"ZREMRANGEBYRANK" | b"EVAL" | b"EVALSHA" | b"EVAL_RO"
        | b"EVALSHA_RO" => CommandClass::Once,
        // The destination of a stored result may also be one of its sources.
        b"SINTERSTORE" | b"SUNIONSTORE" | b"SDIFFSTORE" | b"SORT" | b"LMPOP" | b"RPOPLPUSH" => {
            CommandClass::Once
        }
        b"SCRIPT" if arguments.next().is_some_and(is_harmless_script_command) => CommandClass::Repeatable,
        b"PUBLISH" | b"SPUBLISH" => CommandClass::Publish,
        b"AUTH" => CommandClass::Here(LocalCommand::Auth),
        b"CLIENT" => CommandClass::Here(LocalCommand::Client),
        b"COMMAND" => CommandClass::Here(LocalCommand::Command),
        b"ECHO" => CommandClass::Here(LocalCommand::Echo),
        b"HELLO" => CommandClass::Here(LocalCommand::Hello),
        b"PING" => CommandClass::Here(LocalCommand::Ping),
        b"QUIT" => CommandClass::Here(LocalCommand::Quit),
        b"RESET" => CommandClass::Here(LocalCommand::Reset),
        b"SELECT" => CommandClass::Here(LocalCommand::Select),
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
        b"BLPOP" | b"BRPOP" | b"BLMOVE" | b"BRPOPLPUSH" | b"BLMPOP" | b"BZPOPMIN" | b"BZPOPMAX"
        | b"BZMPOP" | b"XREAD" | b"XREADGROUP" | b"WAIT" | b"WAITAOF" => {
            CommandClass::Refused("it would block all other clients")
        }
        b"ACL" | b"BGREWRITEAOF" | b"BGSAVE" | b"CLUSTER" | b"CONFIG" | b"DEBUG" | b"FAILOVER"
        | b"FLUSHALL" | b"FLUSHDB" | b"FUNCTION" | b"LATENCY" | b"MIGRATE" | b"MODULE" | b"MONITOR"
        | b"PSYNC" | b"READONLY" | b"READWRITE" | b"REPLCONF" | b"REPLICAOF" | b"ROLE" | b"SAVE"
        | b"SCRIPT" | b"SHUTDOWN" | b"SLAVEOF" | b"SLOWLOG" | b"SWAPDB" | b"SYNC" => {
            CommandClass::Refused("send it directly to the Redis server")
        }
        _ => CommandClass::Unknown,
    }
}

/// Whether a subcommand of `SCRIPT` leaves other clients' scripts alone.
fn is_harmless_script_command(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"LOAD") || name.eq_ignore_ascii_case(b"EXISTS")
}

/// Classifies `SET key value [OPTION]...`. An unknown option may be a condition, as `IFEQ` of newer servers is.
fn classify_set(arguments: CommandArguments<'_>) -> CommandClass {
    let mut options = arguments.skip(2);
    while let Some(option) = options.next() {
        let is_one_of =
            |names: &[&str]| names.iter().any(|name| option.eq_ignore_ascii_case(name.as_bytes()));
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
            "GET sess:a",
            "SET sess:a {} EX 3600",
            "set sess:a {} ex 3600",
            "EXPIRE sess:a 3600",
            "DEL sess:a",
            "SCAN 0 MATCH sess:* COUNT 100",
            "MGET sess:a sess:b",
        ] {
            assert_eq!(of(line), CommandClass::Repeatable, "{line}");
        }
    }

    #[test]
    fn non_idempotent_commands_are_sent_once() {
        for line in ["INCR a", "SET a b NX", "SET a b EX 5 get", "EXPIRE a 5 GT", "EVAL return{} 0"] {
            assert_eq!(of(line), CommandClass::Once, "{line}");
        }
        for line in
            ["SET a b IFEQ c", "SET a b EX 5 IFNE ex", "SET a b LATER", "SDIFFSTORE a b a", "LMPOP 1 a LEFT"]
        {
            assert_eq!(of(line), CommandClass::Once, "{line}");
        }
        assert_eq!(of("SET a b xx PXAT 5 KEEPTTL"), CommandClass::Repeatable);
        // The key and the value are not options.
        assert_eq!(of("SET nx get"), CommandClass::Repeatable);
    }

    /// The names come from `ACL CAT` of Redis 7.0.
    #[test]
    fn every_command_on_strings_hashes_sets_and_lists_is_known() {
        let names = "append blmove blmpop blpop brpop brpoplpush decr decrby get getdel getex getrange getset \
            hdel hexists hget hgetall hincrby hincrbyfloat hkeys hlen hmget hmset hrandfield hscan \
            hset hsetnx hstrlen hvals incr incrby incrbyfloat lcs lindex linsert llen lmove lmpop lpop \
            lpos lpush lpushx lrange lrem lset ltrim mget mset msetnx psetex rpop rpoplpush rpush \
            rpushx sadd scard sdiff sdiffstore set setex setnx setrange sinter sintercard sinterstore \
            sismember smembers smismember smove sort sort_ro spop srandmember srem sscan strlen substr \
            sunion sunionstore";
        let unknown: Vec<_> = names.split(' ').filter(|name| of(name) == CommandClass::Unknown).collect();
        assert_eq!(unknown, [""; 0]);
    }

    #[test]
    fn commands_that_affect_the_shared_connection_are_refused() {
        for line in
            ["MONITOR", "SCRIPT FLUSH", "BLPOP a 0", "CONFIG GET save", "SHUTDOWN", "REPLICAOF no one"]
        {
            assert!(matches!(of(line), CommandClass::Refused(_)), "{line}");
        }
        assert_eq!(of("NOSUCH"), CommandClass::Unknown);
        assert_eq!(of("AVERYLONGNAMETHATNOCOMMANDHAS"), CommandClass::Unknown);
        assert_eq!(classify(CommandArguments::of(b"*0\r\n")), CommandClass::Nothing);
    }
}
