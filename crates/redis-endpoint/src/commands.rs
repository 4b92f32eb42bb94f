//! Classifies commands. All clients share one connection, and a command may reach a server twice after a reconnect.

use crate::frame::Arguments;

/// How the endpoint handles a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Way {
    /// Concerns the client's own connection, so the endpoint answers it.
    Here(Here),
    /// Idempotent: forwarded, and sent again if no reply arrived.
    Repeatable,
    /// Not idempotent: forwarded at most once.
    Once,
    /// Rejected, because it would affect the shared connection or the server.
    Refused(&'static str),
    /// An unknown command.
    Unknown,
    /// An empty command, which gets no reply.
    Nothing,
}

/// A command that the endpoint answers itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Here {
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

/// Maximum length of a command name.
const NAME_LENGTH_MAX: usize = 20;

/// Classifies a command from its arguments, the first of which is its name.
#[allow(clippy::match_same_arms, reason = "questions and changes are listed apart")]
pub(crate) fn way(mut arguments: Arguments<'_>) -> Way {
    let mut upper = [0; NAME_LENGTH_MAX];
    let Some(name) = arguments.next() else { return Way::Nothing };
    if name.len() > NAME_LENGTH_MAX {
        return Way::Unknown;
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
        | b"OBJECT" | b"LASTSAVE" => Way::Repeatable,
        // Some options change the reply or the effect of a repetition.
        b"SET" => set(arguments),
        b"EXPIRE" | b"PEXPIRE" | b"EXPIREAT" | b"PEXPIREAT" if arguments.clone().count() > 2 => Way::Once,
        b"SETEX" | b"PSETEX" | b"MSET" | b"DEL" | b"UNLINK" | b"TOUCH" | b"PERSIST" | b"EXPIRE"
        | b"PEXPIRE" | b"EXPIREAT" | b"PEXPIREAT" | b"HSET" | b"HMSET" | b"HDEL" | b"SADD" | b"SREM"
        | b"ZREM" | b"SETBIT" | b"SETRANGE" => Way::Repeatable,
        b"SETNX" | b"MSETNX" | b"GETSET" | b"GETDEL" | b"GETEX" | b"APPEND" | b"INCR" | b"INCRBY"
        | b"INCRBYFLOAT" | b"DECR" | b"DECRBY" | b"HSETNX" | b"HINCRBY" | b"HINCRBYFLOAT" | b"SPOP"
        | b"SMOVE" | b"ZADD" | b"ZINCRBY" | b"ZPOPMIN" | b"ZPOPMAX" | b"LPUSH" | b"RPUSH" | b"LPUSHX"
        | b"RPUSHX" | b"LPOP" | b"RPOP" | b"LSET" | b"LREM" | b"LTRIM" | b"LINSERT" | b"LMOVE"
        | b"RENAME" | b"RENAMENX" | b"COPY" | b"PUBLISH" | b"EVAL" | b"EVALSHA" | b"EVAL_RO"
        | b"EVALSHA_RO" => Way::Once,
        b"AUTH" => Way::Here(Here::Auth),
        b"CLIENT" => Way::Here(Here::Client),
        b"COMMAND" => Way::Here(Here::Command),
        b"ECHO" => Way::Here(Here::Echo),
        b"HELLO" => Way::Here(Here::Hello),
        b"PING" => Way::Here(Here::Ping),
        b"QUIT" => Way::Here(Here::Quit),
        b"RESET" => Way::Here(Here::Reset),
        b"SELECT" => Way::Here(Here::Select),
        b"MULTI" | b"EXEC" | b"DISCARD" | b"WATCH" | b"UNWATCH" => {
            Way::Refused("transactions need a connection of their own; a script does the same")
        }
        b"SUBSCRIBE" | b"PSUBSCRIBE" | b"SSUBSCRIBE" | b"UNSUBSCRIBE" | b"PUNSUBSCRIBE" | b"SUNSUBSCRIBE"
        | b"MONITOR" => Way::Refused("it needs a connection of its own"),
        b"BLPOP" | b"BRPOP" | b"BLMOVE" | b"BRPOPLPUSH" | b"BLMPOP" | b"BZPOPMIN" | b"BZPOPMAX"
        | b"BZMPOP" | b"XREAD" | b"XREADGROUP" | b"WAIT" | b"WAITAOF" => {
            Way::Refused("it would make all others wait")
        }
        b"ACL" | b"BGREWRITEAOF" | b"BGSAVE" | b"CLUSTER" | b"CONFIG" | b"DEBUG" | b"FAILOVER"
        | b"FLUSHALL" | b"FLUSHDB" | b"FUNCTION" | b"LATENCY" | b"MIGRATE" | b"MODULE" | b"PSYNC"
        | b"READONLY" | b"READWRITE" | b"REPLCONF" | b"REPLICAOF" | b"ROLE" | b"SAVE" | b"SCRIPT"
        | b"SHUTDOWN" | b"SLAVEOF" | b"SLOWLOG" | b"SWAPDB" | b"SYNC" => {
            Way::Refused("say it to the server itself")
        }
        _ => Way::Unknown,
    }
}

/// `SET key value [NX|XX] [GET] [EX s|PX ms|EXAT ..|PXAT ..|KEEPTTL]`.
fn set(arguments: Arguments<'_>) -> Way {
    let is_once = |option: &[u8]| option.eq_ignore_ascii_case(b"NX") || option.eq_ignore_ascii_case(b"GET");
    if arguments.skip(2).any(is_once) { Way::Once } else { Way::Repeatable }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::command;

    fn of(line: &str) -> Way {
        let words: Vec<_> = line.split(' ').map(str::as_bytes).collect();
        way(Arguments::of(&command(words.into_iter())))
    }

    #[test]
    fn what_the_meeting_service_says_may_be_said_twice() {
        for line in [
            "GET sess:a",
            "SET sess:a {} EX 3600",
            "set sess:a {} ex 3600",
            "EXPIRE sess:a 3600",
            "DEL sess:a",
            "SCAN 0 MATCH sess:* COUNT 100",
            "MGET sess:a sess:b",
        ] {
            assert_eq!(of(line), Way::Repeatable, "{line}");
        }
    }

    #[test]
    fn what_would_do_something_else_the_second_time_is_said_once() {
        for line in ["INCR a", "SET a b NX", "SET a b EX 5 get", "EXPIRE a 5 GT", "EVAL return{} 0"] {
            assert_eq!(of(line), Way::Once, "{line}");
        }
        // The key and the value are not options.
        assert_eq!(of("SET nx get"), Way::Repeatable);
    }

    #[test]
    fn what_changes_the_shared_connection_does_not_go_on() {
        for line in ["MULTI", "SUBSCRIBE a", "BLPOP a 0", "CONFIG GET save", "SHUTDOWN", "REPLICAOF no one"] {
            assert!(matches!(of(line), Way::Refused(_)), "{line}");
        }
        assert_eq!(of("NOSUCH"), Way::Unknown);
        assert_eq!(of("AVERYLONGNAMETHATNOCOMMANDHAS"), Way::Unknown);
        assert_eq!(way(Arguments::of(b"*0\r\n")), Way::Nothing);
    }
}
