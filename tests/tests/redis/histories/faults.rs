//! The faults under which a history is recorded.

use crate::redis::fixture::RedisLab;
use fastrand::Rng;
use std::thread::sleep;
use std::time::Duration;
use twinsite_drill::process_name::ProcessName;
use twinsite_model::NodeName;

/// Keeps a server busy for the seconds in its argument.
const BUSY_SCRIPT: &str = "
    local function time() local t = redis.call('TIME') return t[1] + t[2] / 1e6 end
    local limit = time() + ARGV[1]
    while time() < limit do end
    return 'done'";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// The two sites lose each other, and both still reach the witness.
    Cut,
    /// One site loses both others.
    Isolation,
    Switch,
    Reload,
    SlowCommand,
    KilledNode,
    KilledServer,
}

impl Kind {
    pub(super) const ALL: [Self; 7] = [
        Self::Cut,
        Self::Isolation,
        Self::Switch,
        Self::Reload,
        Self::SlowCommand,
        Self::KilledNode,
        Self::KilledServer,
    ];

    /// Whether clients must see no error.
    pub(super) fn is_planned(self) -> bool {
        matches!(self, Self::Switch | Self::Reload)
    }

    pub(super) fn may_lose_writes(self) -> bool {
        !self.is_planned() && self != Self::SlowCommand
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Fault {
    pub kind: Kind,
    /// Whether the fault is at the replica's host instead of the primary's.
    at_replica: bool,
    length: Duration,
}

impl Fault {
    pub(super) const SWITCH: Self = Self {
        kind: Kind::Switch,
        at_replica: false,
        length: Duration::ZERO,
    };

    /// Returns endless rounds, each with every kind of fault. The first round is at the primary.
    pub(super) fn schedule(mut random: Rng) -> impl Iterator<Item = Self> {
        (0_u64..).flat_map(move |round| {
            let mut kinds = Kind::ALL;
            random.shuffle(&mut kinds);
            kinds.map(|kind| {
                let milliseconds = match kind {
                    Kind::Switch | Kind::Reload => 0..=0,
                    Kind::SlowCommand => 900..=3000,
                    _ => 500..=5000,
                };
                Self {
                    kind,
                    at_replica: round > 0 && random.u8(..3) == 0,
                    length: Duration::from_millis(random.u64(milliseconds)),
                }
            })
        })
    }

    /// Causes the fault, and repairs it. Fails if a slow command does not get its reply.
    pub(super) fn inject(self, lab: &mut RedisLab, primary: &NodeName) -> Result<(), String> {
        let replica = &lab.other(primary);
        let node = if self.at_replica { replica } else { primary };
        match self.kind {
            Kind::Cut => self.cut(lab, |from, to| from == primary && to == replica),
            Kind::Isolation => self.cut(lab, |from, _| from == node),
            Kind::Switch => lab.switch_to(replica),
            Kind::Reload => lab.reload(node),
            Kind::SlowCommand => self.keep_busy(lab, node)?,
            Kind::KilledNode => self.kill(lab, &ProcessName::Node(node.clone())),
            Kind::KilledServer => self.kill(lab, &ProcessName::ManagedRedis(node.clone())),
        }
        Ok(())
    }

    fn cut(self, lab: &RedisLab, is_cut: impl Fn(&NodeName, &NodeName) -> bool) {
        lab.cut(is_cut);
        sleep(self.length);
        lab.heal();

        // TCP doubles its pauses, so the last retransmission may take as long again.
        sleep(self.length);
    }

    fn kill(self, lab: &mut RedisLab, process: &ProcessName) {
        lab.kill(process);
        sleep(self.length);
        lab.restart(process);
    }

    fn keep_busy(self, lab: &RedisLab, node: &NodeName) -> Result<(), String> {
        let seconds = self.length.as_secs_f64().to_string();
        let mut client = lab.endpoints[node].connect();
        let reply = client.ask(&["EVAL", BUSY_SCRIPT, "0", &seconds]).unwrap();
        if reply != "done" {
            return Err(format!("a script of {seconds} s got {reply}"));
        }
        Ok(())
    }
}
