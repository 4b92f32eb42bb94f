//! The kinds that formats before 20 store only as words.
//!
//! No other module reads such a sentence. Its words are a part of those formats, and must not follow
//! a change of the program's wording.

use super::wire::{self, LogRedisSwitchKind, log_proposal::Command};

/// The line of a move's evidence which marks the move as an attempt.
const ATTEMPT: &str = "only probes from outside show this fault";
/// The start of the author who removes a lost node.
const NODE_AS_AUTHOR: &str = "node ";
/// The start of the reason for each special switch of the primary Redis.
const SWITCH_REASONS: [(LogRedisSwitchKind, &str); 2] = [
    (LogRedisSwitchKind::Takeover, "the primary is impaired: "),
    (LogRedisSwitchKind::Discard, "without a good copy: "),
];

/// The field for a kind, with the text that stands for it in an older format.
pub(super) enum Kind<'m> {
    LostNode(&'m mut bool, &'m mut String),
    Attempt(&'m mut bool, &'m mut Vec<String>),
    RedisSwitch(&'m mut i32, &'m mut String),
}

impl Kind<'_> {
    /// Sets the field from the text.
    pub(super) fn read(self) {
        match self {
            Self::LostNode(is_lost, author) => *is_lost = author.starts_with(NODE_AS_AUTHOR),
            Self::Attempt(is_attempt, evidence) => {
                *is_attempt = evidence.iter().any(|line| line == ATTEMPT);
            }
            Self::RedisSwitch(kind, why) => {
                let mut reasons = SWITCH_REASONS.into_iter();
                let found = reasons.find(|(_, start)| why.starts_with(start));
                *kind = found.map(|(kind, _)| kind.into()).unwrap_or_default();
            }
        }
    }

    /// Clears the field, at which the previous release would stop, and lets the text say the same.
    pub(super) fn write(self) {
        match self {
            Self::LostNode(is_lost, author) => {
                if std::mem::take(is_lost) {
                    begin_with(author, NODE_AS_AUTHOR);
                }
            }
            Self::Attempt(is_attempt, evidence) => {
                if std::mem::take(is_attempt) && evidence.iter().all(|line| line != ATTEMPT) {
                    evidence.push(ATTEMPT.to_owned());
                }
            }
            Self::RedisSwitch(kind, why) => {
                let kind = std::mem::take(kind);
                let mut reasons = SWITCH_REASONS.into_iter();
                if let Some((_, start)) = reasons.find(|(it, _)| i32::from(*it) == kind) {
                    begin_with(why, start);
                }
            }
        }
    }
}

fn begin_with(text: &mut String, start: &str) {
    if !text.starts_with(start) {
        text.insert_str(0, start);
    }
}

pub(super) fn of_proposal(proposal: &mut wire::LogProposal) -> Option<Kind<'_>> {
    match proposal.command.as_mut()? {
        Command::RetireNode(it) => Some(Kind::LostNode(&mut it.is_lost, &mut proposal.by)),
        Command::BeginOperation(it) => Some(Kind::Attempt(&mut it.is_attempt, &mut it.evidence)),
        Command::BeginRedisSwitch(it) => Some(Kind::RedisSwitch(&mut it.kind, &mut it.why)),
        _ => None,
    }
}

pub(super) fn of_snapshot(snapshot: &mut wire::Snapshot) -> Vec<Kind<'_>> {
    let ips = snapshot.floating_ips.iter_mut();
    let moves = ips
        .filter_map(|ip| ip.operation.as_mut())
        .chain(&mut snapshot.history);
    let mut kinds: Vec<_> = moves
        .map(|it| Kind::Attempt(&mut it.is_attempt, &mut it.evidence))
        .collect();

    if let Some(redis) = &mut snapshot.redis {
        let running = redis.switch.iter_mut();
        kinds.extend(running.map(|it| Kind::RedisSwitch(&mut it.kind, &mut it.why)));
        let ended = redis.moves.iter_mut();
        kinds.extend(ended.map(|it| Kind::RedisSwitch(&mut it.kind, &mut it.why)));
    }
    kinds
}

/// The sentences here are copies from version 0.19.
#[cfg(test)]
mod tests {
    use crate::encoding::{decode_proposal, decode_state, encode_proposal, encode_state};
    use crate::{Command, Format, NodeId, Proposal, RedisCommand, RedisSwitchKind, WallTime};
    use crate::{State, samples};
    use std::sync::Arc;

    const ATTEMPT: &str = "only probes from outside show this fault";

    fn after_log(format: Format, by: &str, command: Command) -> Command {
        let proposal = Proposal {
            by: by.to_owned(),
            ..Proposal::by_controller(WallTime(1), command)
        };
        let bytes = encode_proposal(&proposal, format);
        decode_proposal(&bytes).unwrap().command
    }

    fn switch(kind: RedisSwitchKind, why: &str) -> Command {
        Command::Redis(RedisCommand::Begin {
            from: None,
            to: None,
            kind,
            why: why.to_owned(),
        })
    }

    #[test]
    fn only_an_old_reason_tells_the_kind_of_a_switch() {
        for (kind, stored) in [
            (RedisSwitchKind::Takeover, "the primary is impaired: fire"),
            (RedisSwitchKind::Discard, "without a good copy: fire"),
            (RedisSwitchKind::Ordinary, "fire"),
        ] {
            for why in ["fire", stored] {
                let read = after_log(Format(19), "anna", switch(kind, why));
                assert_eq!(read, switch(kind, stored));
            }

            let ordinary = switch(RedisSwitchKind::Ordinary, stored);
            assert_eq!(after_log(Format(20), "anna", ordinary.clone()), ordinary);
        }
    }

    #[test]
    fn only_an_old_author_tells_that_a_node_is_lost() {
        let node = NodeId(4);
        let removed = || Command::RetireNode { node };
        let lost = || Command::RetireLostNode { node };

        assert_eq!(after_log(Format(19), "node gra-1", removed()), lost());
        assert_eq!(after_log(Format(19), "admin node", removed()), removed());
        assert_eq!(after_log(Format(19), "recovery", lost()), lost());
        assert_eq!(after_log(Format(20), "node gra-1", removed()), removed());
    }

    #[test]
    fn only_an_old_snapshot_tells_kinds_by_its_sentences() {
        for (format, has_kinds) in [(Format(19), true), (Format(20), false)] {
            let mut state = State {
                format,
                ..samples::state_with_redis()
            };
            Arc::make_mut(&mut state.history[0]).evidence = vec![ATTEMPT.to_owned()];
            "without a good copy: fire".clone_into(&mut state.redis.switch.as_mut().unwrap().why);
            "the primary is impaired: fire".clone_into(&mut state.redis.moves[0].why);

            let read = decode_state(&encode_state(&state)).unwrap();
            let found = [
                read.history[0].is_attempt,
                read.redis.switch.unwrap().kind == RedisSwitchKind::Discard,
                read.redis.moves[0].kind == RedisSwitchKind::Takeover,
            ];
            assert_eq!(found, [has_kinds; 3], "{format:?}");
        }
    }
}
