//! The faults under which a history is recorded.

use super::messages::{confirm_subscription, next_message};
use crate::redis::fixture::RedisLab;
use fastrand::Rng;
use std::thread::sleep;
use std::time::Duration;
use twinsite_drill::process_name::ProcessName;
use twinsite_model::NodeName;

/// The rate of a narrow link, in bytes per second: 20 Mbit/s.
const NARROW_RATE: u64 = 2_500_000;
/// Number of large messages or scripts, and the size of each. The messages exceed what the endpoint
/// reads ahead. The scripts would fill a narrow link for seconds if each connection loaded them.
const LARGE_MESSAGES: usize = 300;
const LARGE_SCRIPTS: usize = 20;
const LARGE_BYTES: usize = 50_000;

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
    RestartedReplica,
    /// A switch, while one client leaves its messages unread, and another never ends its watch.
    SlowClients,
    /// A switch over narrow links, while there are many scripts to load.
    NarrowLink,
}

impl Kind {
    pub(super) const ALL: [Self; 10] = [
        Self::Cut,
        Self::Isolation,
        Self::Switch,
        Self::Reload,
        Self::SlowCommand,
        Self::KilledNode,
        Self::KilledServer,
        Self::RestartedReplica,
        Self::SlowClients,
        Self::NarrowLink,
    ];

    /// Whether clients must see no error.
    pub(super) fn is_planned(self) -> bool {
        matches!(
            self,
            Self::Switch | Self::Reload | Self::SlowClients | Self::NarrowLink
        )
    }

    pub(super) fn may_lose_writes(self) -> bool {
        !self.is_planned() && !matches!(self, Self::SlowCommand | Self::RestartedReplica)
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

    /// Causes the fault, and repairs it. Fails if the fault's own client gets a wrong reply.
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
            Kind::RestartedReplica => self.kill(lab, &ProcessName::ManagedRedis(replica.clone())),
            Kind::SlowClients => switch_with_slow_clients(lab, node, replica)?,
            Kind::NarrowLink => switch_over_narrow_links(lab, primary, replica),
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

fn switch_with_slow_clients(lab: &RedisLab, at: &NodeName, to: &NodeName) -> Result<(), String> {
    let [mut subscriber, mut publisher, mut watcher] =
        [(); 3].map(|()| lab.endpoints[at].connect());
    let large = |number| format!("{number}{}", "x".repeat(LARGE_BYTES));
    confirm_subscription(&mut subscriber, "large").unwrap();
    watcher.ask(&["WATCH", "forgotten"]).unwrap();

    for number in 0..=LARGE_MESSAGES {
        if number == LARGE_MESSAGES {
            lab.switch_to(to);
        }
        let message = large(number);
        publisher.ask(&["PUBLISH", "large", &message]).unwrap();
    }

    let mut is_received = |number| next_message(&mut subscriber).ok() == Some(large(number));
    if let Some(number) = (0..=LARGE_MESSAGES).find(|number| !is_received(*number)) {
        return Err(format!("the slow subscriber lacks the message {number}"));
    }

    let [_, executed] = ["MULTI", "EXEC"].map(|command| watcher.ask(&[command]).unwrap());
    if !executed.starts_with("-TRYAGAIN") {
        return Err(format!("a transaction got {executed} for its lost watch"));
    }
    Ok(())
}

fn switch_over_narrow_links(lab: &RedisLab, from: &NodeName, to: &NodeName) {
    let mut client = lab.endpoints[from].connect();
    for number in 0..LARGE_SCRIPTS {
        let script = format!("return {number} --{}", "x".repeat(LARGE_BYTES));
        client.ask(&["SCRIPT", "LOAD", &script]).unwrap();
    }

    lab.narrow(NARROW_RATE);
    lab.switch_to(to);

    // The reply shows that the endpoint has loaded the scripts. The other clients record errors.
    client.ask(&["GET", "any"]).unwrap();
    lab.heal();
}
