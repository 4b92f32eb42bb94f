//! Commands that select the primary of the managed Redis.
//!
//! A restarted server has different data, and no longer counts as the appointed primary.

use super::refusal::Refusal;
use super::{Effect, HandlerResult};
use crate::event::Event;
use crate::ids::{Epoch, NodeId, PrimaryToken, Revision};
use crate::redis::{
    REDIS_MOVES_MAX, RedisBarrier, RedisCommand, RedisLoss, RedisMode, RedisMove, RedisPrimary,
    RedisSwitch, RedisSwitchKind,
};
use crate::state::State;
use crate::time::WallTime;

impl State {
    /// Applies a command about the primary Redis. A switch of the primary takes three commands:
    /// `Begin` gives the primary up, `Fence` records that it is out of use, and `Appoint` names the
    /// next under a new token. `SetMode` and `SetBarrier` apply only between switches. Each
    /// command names the token that its proposer saw, so an outdated one is rejected.
    ///
    /// `permit` is stored so that the next switch can wait it out.
    pub(super) fn drive_redis(
        &mut self,
        now: WallTime,
        by: &str,
        command: &RedisCommand,
    ) -> HandlerResult {
        match command {
            RedisCommand::Begin {
                from,
                to,
                kind,
                why,
            } => self.begin_redis_switch(now, by, *from, *to, *kind, why),
            RedisCommand::Fence { token } => self.fence_redis(*token),
            RedisCommand::Appoint {
                after,
                node,
                incarnation,
                mode,
                permit,
                loss,
                barrier,
            } => {
                self.check_redis_token(*after)?;
                let token = PrimaryToken {
                    generation: self.generation,
                    epoch: Epoch(self.redis.epoch.0 + 1),
                };

                let primary = RedisPrimary {
                    node: *node,
                    incarnation: *incarnation,
                    token,
                    since: now,
                    mode: barrier.as_ref().map_or(*mode, RedisBarrier::mode),
                    permit: *permit,
                    barrier: barrier.clone(),
                };
                self.appoint_redis(primary, *loss)
            }
            RedisCommand::SetMode { token, mode } => {
                self.check_redis_token(Some(*token))?;
                self.set_redis_mode(*mode)
            }
            RedisCommand::SetBarrier {
                token,
                after,
                barrier,
            } => {
                self.check_redis_token(Some(*token))?;
                self.set_redis_barrier(*after, barrier.clone())
            }
        }
    }

    fn check_redis_token(&self, given: Option<PrimaryToken>) -> Result<(), Refusal> {
        let current = self.redis.token();
        if given == current {
            Ok(())
        } else {
            Err(Refusal::OwnerChanged { given, current })
        }
    }

    fn check_redis_server(&self, node: NodeId) -> Result<(), Refusal> {
        let spec = self.spec.as_ref().ok_or(Refusal::NoSpec)?;
        if spec.redis_server(node).is_some() {
            Ok(())
        } else {
            Err(Refusal::NoRedis(node))
        }
    }

    fn begin_redis_switch(
        &mut self,
        now: WallTime,
        by: &str,
        from: Option<PrimaryToken>,
        to: Option<NodeId>,
        kind: RedisSwitchKind,
        why: &str,
    ) -> HandlerResult {
        self.check_redis_token(from)?;
        if let Some(to) = to {
            self.check_redis_server(to)?;
        }
        if self.redis.primary.is_none() || self.redis.switch.is_some() {
            return Err(Refusal::RedisSwitching);
        }

        let switch = RedisSwitch {
            to,
            kind,
            why: why.to_owned(),
            by: by.to_owned(),
            since: now,
            fenced: false,
        };
        self.redis.switch = Some(switch);
        Ok((
            Effect::Done,
            vec![Event::RedisGivenUp {
                to,
                why: why.to_owned(),
            }],
        ))
    }

    fn fence_redis(&mut self, token: PrimaryToken) -> HandlerResult {
        self.check_redis_token(Some(token))?;
        let Some(switch) = &mut self.redis.switch else {
            return Err(Refusal::RedisInUse);
        };
        if std::mem::replace(&mut switch.fenced, true) {
            return Ok((Effect::Unchanged, Vec::new()));
        }
        Ok((Effect::Done, vec![Event::RedisFenced { token }]))
    }

    /// Installs a primary, and moves the finished switch to the history. The caller has checked the
    /// former token, and has given `primary` the next one.
    fn appoint_redis(&mut self, primary: RedisPrimary, loss: Option<RedisLoss>) -> HandlerResult {
        let RedisPrimary {
            node,
            token,
            mode,
            since,
            ..
        } = primary;
        self.check_redis_server(node)?;

        // Until its fence, clients may still write to the previous primary, so no second one may
        // exist.
        if self.redis.primary.is_some()
            && self
                .redis
                .switch
                .as_ref()
                .is_none_or(|switch| !switch.fenced)
        {
            return Err(Refusal::RedisInUse);
        }

        let redis = &mut self.redis;
        // The epoch outlives the primary's record, so that tokens never repeat.
        redis.epoch = token.epoch;
        let before = redis.primary.replace(primary);

        // The first appointment follows no switch, and so leaves no history.
        if let Some(switch) = redis.switch.take() {
            redis.moves.push_back(RedisMove {
                token,
                from: before.map(|before| before.node),
                to: node,
                kind: switch.kind,
                why: switch.why,
                by: switch.by,
                began: switch.since,
                ended: since,
                loss,
            });
            while redis.moves.len() > REDIS_MOVES_MAX {
                redis.moves.pop_front();
            }
        }

        Ok((
            Effect::Done,
            vec![Event::RedisAppointed {
                node,
                token,
                mode,
                loss,
            }],
        ))
    }

    fn usable_redis_primary(&mut self) -> Result<&mut RedisPrimary, Refusal> {
        match (&mut self.redis.primary, &self.redis.switch) {
            (Some(primary), None) => Ok(primary),
            _ => Err(Refusal::RedisSwitching),
        }
    }

    /// The check of `after` keeps a late proposal from restoring a candidate that has been removed.
    fn set_redis_barrier(
        &mut self,
        after: Option<Revision>,
        barrier: Option<RedisBarrier>,
    ) -> HandlerResult {
        let primary = self.usable_redis_primary()?;
        if primary.barrier.as_ref().map(|it| it.version) != after {
            return Err(Refusal::RedisSwitching);
        }

        let mode = barrier.as_ref().map_or(RedisMode::Solo, RedisBarrier::mode);
        primary.barrier = barrier;
        let has_changed = std::mem::replace(&mut primary.mode, mode) != mode;
        let event = has_changed.then_some(Event::RedisModeSet { mode });
        Ok((Effect::Done, event.into_iter().collect()))
    }

    fn set_redis_mode(&mut self, mode: RedisMode) -> HandlerResult {
        let primary = self.usable_redis_primary()?;
        if primary.mode == mode || primary.barrier.is_some() {
            return Ok((Effect::Unchanged, Vec::new()));
        }

        primary.mode = mode;
        Ok((Effect::Done, vec![Event::RedisModeSet { mode }]))
    }

    /// Starts a switch away from the primary, because nodes of an earlier generation may keep using
    /// it for a while.
    pub(super) fn abandon_redis_primary(&mut self, why: &str) {
        let redis = &mut self.redis;
        if let Some(primary) = &mut redis.primary {
            // The survivor may have missed the removal of a candidate, so the loss must be reported.
            primary.barrier = None;

            let why = why.to_owned();
            let by = "recovery".to_owned();
            redis.switch = Some(RedisSwitch {
                to: None,
                kind: RedisSwitchKind::Ordinary,
                why,
                by,
                since: self.wall,
                fenced: false,
            });
        }
    }
}
