//! The faults under which a history is recorded.

use super::messages::{confirm_subscription, next_message};
use crate::redis::fixture::{RedisLab, SOON};
use crate::redis::managed_redis::fill_disk;
use fastrand::Rng;
use std::thread::sleep;
use std::time::Duration;
use twinsite_drill::process_name::ProcessName;
use twinsite_model::NodeName;
use twinsite_tests::retry;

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
    FrozenServer,
    /// The node and the server of a host end, and its site is silent.
    LostHost,
    /// Large values fill a narrow link, so that the replica falls behind.
    CrowdedLink,
    FullDisk,
}

impl Kind {
    pub(super) const ALL: [Self; 14] = [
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
        Self::FrozenServer,
        Self::LostHost,
        Self::CrowdedLink,
        Self::FullDisk,
    ];

    /// Number of kinds in the first round, which is all of a short run.
    pub(super) const FIRST_ROUND: usize = 10;

    /// Whether clients must see no error.
    pub(super) fn is_planned(self) -> bool {
        matches!(
            self,
            Self::Switch | Self::Reload | Self::SlowClients | Self::NarrowLink
        )
    }

    pub(super) fn may_fail_over(self) -> bool {
        !self.is_planned()
            && !matches!(
                self,
                Self::SlowCommand | Self::RestartedReplica | Self::CrowdedLink
            )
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

    /// It outlasts the failover.
    pub(super) const ISOLATION: Self = Self {
        kind: Kind::Isolation,
        at_replica: false,
        length: Duration::from_secs(6),
    };

    /// Returns endless rounds, each with every kind of fault. The first round is shorter, and at the
    /// primary.
    pub(super) fn schedule(mut random: Rng) -> impl Iterator<Item = Self> {
        (0_u64..).flat_map(move |round| {
            let mut kinds = Kind::ALL.to_vec();
            if round == 0 {
                kinds.truncate(Kind::FIRST_ROUND);
            }
            random.shuffle(&mut kinds);

            let faults = kinds.into_iter().map(|kind| {
                let milliseconds = match kind {
                    Kind::Switch | Kind::Reload => 0..=0,
                    Kind::SlowCommand => 900..=3000,
                    Kind::FrozenServer | Kind::LostHost => 500..=9000,
                    _ => 500..=5000,
                };
                Self {
                    kind,
                    at_replica: round > 0 && random.u8(..3) == 0,
                    length: Duration::from_millis(random.u64(milliseconds)),
                }
            });
            faults.collect::<Vec<_>>()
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
            Kind::FrozenServer => self.freeze(lab, &ProcessName::ManagedRedis(node.clone())),
            Kind::LostHost => self.lose_host(lab, node),
            Kind::CrowdedLink => crowd_narrow_links(lab, primary)?,
            Kind::FullDisk => self.fill_disk(lab, node),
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

    fn freeze(self, lab: &mut RedisLab, process: &ProcessName) {
        lab.test.cluster.freeze(process).unwrap();
        sleep(self.length);
        lab.test.cluster.thaw(process).unwrap();
    }

    fn lose_host(self, lab: &mut RedisLab, node: &NodeName) {
        let processes = [ProcessName::ManagedRedis, ProcessName::Node].map(|it| it(node.clone()));
        lab.cut(|from, _| from == node);
        for process in &processes {
            lab.kill(process);
        }
        sleep(self.length);

        for process in &processes {
            lab.restart(process);
        }
        lab.heal();
        sleep(self.length);
    }

    fn fill_disk(self, lab: &RedisLab, node: &NodeName) {
        let mut server = lab.server(node);
        let files = fill_disk(&mut server);
        sleep(self.length);

        for file in files {
            drop(std::fs::remove_file(file)); // a rewrite may have removed it
        }
        retry("a repaired disk", SOON, || {
            server.ask(&["BGREWRITEAOF"]).unwrap();
            let info = server.ask(&["INFO", "persistence"]).unwrap();
            info.contains("aof_last_write_status:ok")
                .then_some(())
                .ok_or(info)
        });
        lab.show_when("healthy servers", |shown| {
            (0..2).all(|server| shown["servers"][server]["impairments"][0].is_null())
        });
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

/// Each value keeps the link busy for two seconds.
fn crowd_narrow_links(lab: &RedisLab, primary: &NodeName) -> Result<(), String> {
    let mut client = lab.endpoints[primary].connect();
    let value = "x".repeat(2 * NARROW_RATE as usize);

    lab.narrow(NARROW_RATE);
    let replies = [(); 2].map(|()| client.ask(&["SET", "large", &value]).unwrap());
    lab.heal();

    client.ask(&["DEL", "large"]).unwrap();
    if replies != ["+OK"; 2] {
        return Err(format!("large values got {replies:?}"));
    }
    Ok(())
}
