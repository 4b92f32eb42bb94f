//! Injection and repair of faults.

mod disaster;
pub(crate) mod entrances;
pub(crate) mod founding;
pub(crate) mod kinds;
pub(crate) mod layouts;
pub(crate) mod lost_voters;
pub(crate) mod maintenance;
pub(crate) mod minority;
pub(crate) mod names;
pub(crate) mod obstacles;
mod partial_failures;
pub(crate) mod rehearsals;
pub(crate) mod stalled_callers;
mod withdrawal;
pub(crate) mod writers;

use super::pending::{FaultRepair, RESTART_MAX, Replacement};
use super::run_seed::SimulationRun;
use super::seeded_bug::SeededBug;
use super::world::disk::SimDisk;
use super::world::node::Node;
use super::world::operators::operate;
use crate::clock::{MS, TrueTime, nanos};
use crate::random::random_subset;
use crate::runtime::{Executor, spawn};
use kinds::ClusterFault;
use obstacles::Obstacle;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use twinsite_announce::StoredAnnouncement;
use twinsite_controller::OperatorAction;
use twinsite_model::spec::SiteSpec;
use twinsite_model::{Format, MoveKind, MoveRequest, MoveTarget, NodeId};
use twinsite_rooms::StoreDownReason;

/// Maximum sync time of a slow disk. It exceeds the voters' lease.
const SLOW_SYNC: Duration = Duration::from_millis(400);

impl SimulationRun {
    pub(super) fn inject_random_fault(&mut self, number: u64) {
        if self.plan.fault_kinds.is_empty() {
            return;
        }
        let which = self.plan.fault_kinds[self.random.usize(..self.plan.fault_kinds.len())];
        self.inject_fault(number, which);
    }

    pub(super) fn inject_fault(&mut self, number: u64, which: ClusterFault) {
        let node = self.random.usize(..self.nodes.len());
        self.inject_fault_at(node, number, which);
    }

    pub(super) fn inject_fault_at(&mut self, node: usize, number: u64, which: ClusterFault) {
        let id = self.nodes[node].id;
        self.note(|| format!("#{number} {which:?} ({id})"));
        if let Some(name) = name(which) {
            self.count(name, 1);
        }

        match which {
            ClusterFault::Crash => self.crash(node),
            ClusterFault::CrashOfAll => (0..self.nodes.len()).for_each(|node| self.crash(node)),
            ClusterFault::PowerLoss => self.power_loss(node),
            ClusterFault::SiteLoss => {
                let site = self.some_site();
                for node in self.nodes_of(&site) {
                    self.power_loss(node);
                }
            }
            ClusterFault::Restart => self.nodes[node].end(),
            ClusterFault::Freeze => {
                self.nodes[node].freeze(true);
                self.undo_later(node, FaultRepair::Thaw, 3_000 * MS);
            }
            ClusterFault::Suspend | ClusterFault::GuestPause => {
                Executor::pause_machine(
                    self.nodes[node].machine,
                    which == ClusterFault::GuestPause,
                );
                self.undo_later(node, FaultRepair::GoOn, 3_000 * MS);
            }
            ClusterFault::Drift => {
                let rate = self.plan.rate(&mut self.random);
                Executor::change_clock(self.nodes[node].machine, |clock, now| {
                    clock.set_rate(now, rate);
                });
            }
            ClusterFault::WallClock => {
                let error = if self.random.bool() {
                    0
                } else {
                    self.random.i64(-3_600_000..=3_600_000)
                };
                Executor::change_clock(self.nodes[node].machine, |clock, _| {
                    clock.set_wall_error(error);
                });
            }
            // A firewall cuts by who calls, and not by who sends.
            ClusterFault::OneWayCut if number.is_multiple_of(2) => {
                self.count("peer ports that were closed", 1);
                for other in &self.nodes {
                    self.net.close_port(id, other.id, true);
                }
                self.undo_later(node, FaultRepair::OpenPort(id), 4_000 * MS);
            }
            ClusterFault::OneWayCut => {
                let other = self.nodes[self.random.usize(..self.nodes.len())].id;
                self.net.cut(id, other, true);
                self.undo_later(node, FaultRepair::CutOne(id, other), 4_000 * MS);
            }
            ClusterFault::Isolation => self.split(&[id], None),
            ClusterFault::SiteIsolation => {
                let site = self.some_site();
                let part: Vec<_> = self
                    .nodes_of(&site)
                    .into_iter()
                    .map(|node| self.nodes[node].id)
                    .collect();
                self.split(&part, None);
            }
            ClusterFault::Split | ClusterFault::Bridge => {
                let part: Vec<_> = self.nodes.iter().map(|node| node.id).collect();
                let part = random_subset(part, || self.random.bool());
                self.split(&part, (which == ClusterFault::Bridge).then_some(id));
            }
            ClusterFault::Ring => self.ring(),
            ClusterFault::SlowDisk => {
                self.nodes[node]
                    .disk
                    .set_health(|health| health.sync_max = SLOW_SYNC);
                self.undo_later(node, FaultRepair::FastDisk, 4_000 * MS);
            }
            // An operator is recovering that disk.
            ClusterFault::FullDisk if self.disaster.recovering == Some(node) => {}
            ClusterFault::FullDisk => {
                self.nodes[node]
                    .disk
                    .set_health(|health| health.is_full = true);
                self.undo_later(node, FaultRepair::FastDisk, 2_000 * MS);
            }
            ClusterFault::SlowLink => self.slow_link(node),
            ClusterFault::DeadRoute => self.fail_route(),
            ClusterFault::LostDisk => self.lose_disk(node),
            // Keep disasters rare, because little is left to test afterwards.
            ClusterFault::Disaster if self.random.u32(..8) == 0 => self.disaster(),
            ClusterFault::Disaster => {}
            ClusterFault::Upstreams => self.upstreams(),
            ClusterFault::ProviderAway => self.provider_away(),
            ClusterFault::MovedByHand => self.moved_by_hand(id),
            ClusterFault::Upgrade => {
                self.oracle.has_mixed_founders |= !self.oracle.is_founded;
                self.nodes[node].format = Format::NEWEST;
                self.nodes[node].end();
            }
            ClusterFault::Withdrawal => self.withdraw(node),
            ClusterFault::FlippedBit => self.flip_a_bit(node),
            ClusterFault::TouchedFile => self.touch_file(),
            ClusterFault::Obstacle(obstacle) => self.obstruct(node, obstacle),
            ClusterFault::Partial(which) => self.inject_partial_failure(node, which),
            ClusterFault::RedisEmptied
            | ClusterFault::RedisPromoted
            | ClusterFault::RedisHangs
            | ClusterFault::RedisRefuses => self.inject_redis_fault(which),
            ClusterFault::Managed(which) => self.inject_managed_redis_fault(which),
        }
    }

    fn slow_link(&mut self, node: usize) {
        let id = self.nodes[node].id;
        let heartbeat = nanos(self.plan.spec.timing().heartbeat);
        let detour = self.random.u64(heartbeat / 2..=3 * heartbeat);
        self.note(|| format!("round trips of {id} take {} ms longer", detour / MS));
        self.net.set_detour(id, detour);
        self.undo_later(node, FaultRepair::FastLink(id), 4_000 * MS);
    }

    /// Fails the upstreams of the first route.
    fn fail_route(&self) {
        let upstreams = self.plan.spec.routes[0].upstreams.iter();
        self.sight
            .change(|health| health.extend(upstreams.map(|name| (name.clone(), false))));
    }

    fn some_site(&mut self) -> SiteSpec {
        let sites = &self.plan.spec.sites;
        sites[self.random.usize(..sites.len())].clone()
    }

    /// Returns the indexes of a site's machines. A node keeps its index when it rejoins.
    fn nodes_of(&self, site: &SiteSpec) -> Vec<usize> {
        let nodes = self.plan.spec.nodes.iter().enumerate();
        nodes
            .filter(|(_, node)| node.site == site.name)
            .map(|(place, _)| place)
            .collect()
    }

    /// Counts the loss of a leader or owner during a move.
    fn count_loss(&mut self, node: usize) {
        if !self.is_moving(node) {
            return;
        }
        let Some(raft) = self.nodes[node].raft() else {
            return;
        };

        let id = self.nodes[node].id;
        if raft.status().borrow().is_leader {
            self.count("leaders lost in the middle of a move", 1);
        }

        let state = raft.state();
        if state
            .floating_ips
            .values()
            .any(|entry| entry.owner.as_ref().is_some_and(|owner| owner.node == id))
        {
            self.count("owners lost in the middle of a move", 1);
        }
    }

    pub(super) fn crash(&mut self, node: usize) {
        if self.nodes[node].process.is_some() {
            self.count_loss(node);
            let noticed = Duration::from_nanos(self.around(self.plan.noticed_within / 2));
            let lost = self.nodes[node].kill(noticed);
            self.count("batches lost in a crash", lost as u64);
            self.undo_later(node, FaultRepair::Start, RESTART_MAX);
        }
    }

    pub(super) fn power_loss(&mut self, node: usize) {
        self.count_loss(node);
        self.resume_machine(node);
        let lost = self.nodes[node].power_off();
        self.count("batches lost in a crash", lost as u64);
        self.undo_later(node, FaultRepair::Start, RESTART_MAX);
        if let Some(managed) = &mut self.managed {
            managed.power_off(node);
            self.undo_later(node, FaultRepair::StartRedis, RESTART_MAX);
        }
    }

    fn can_lose_a_disk(&self) -> bool {
        // The founder may not have been replaced yet.
        if self.has_restarted_founding {
            return false;
        }
        let damaged = self.nodes.iter().any(|node| node.disk.is_damaged());
        self.replacement.is_none() && self.requests > 0 && self.disaster.lost.is_empty() && !damaged
    }

    /// Destroys a disk, unless a replacement is pending. Losing two of three would lose the quorum
    /// permanently.
    fn lose_disk(&mut self, node: usize) {
        if self.can_lose_a_disk() {
            self.replace_disk(node);
        }
    }

    /// The machine gets an empty disk, and joins again.
    pub(super) fn replace_disk(&mut self, node: usize) {
        if self.is_founder(node) && !self.oracle.is_founded {
            self.restart_founding();
        } else {
            self.join_under_new_id(node);
        }
    }

    pub(super) fn join_under_new_id(&mut self, node: usize) {
        let old = self.nodes[node].id;
        self.nodes[node].power_off();
        if self.mistake == Some(SeededBug::ReuseNodeId) {
            // Reuse the old directory number, so that not even that reveals the replacement.
            self.nodes[node].disk = SimDisk::new(1_000 + old.0, self.plan.disk);
            return self.undo_later(node, FaultRepair::Start, RESTART_MAX);
        }

        self.ids += 1;
        let new = NodeId(self.ids);
        let disk = SimDisk::new(1_000 + self.ids, self.plan.disk);
        let known = self
            .plan
            .spec
            .nodes
            .iter()
            .map(|node| node.id)
            .chain([new])
            .collect();

        // A new machine gets the newest binary, because an older one may not read what was
        // committed meanwhile.
        self.nodes[node] = Node::new(new, self.nodes[node].machine, disk, &self.net, known);
        self.sight.take(old);
        self.provider.replace_host(old, new);
        if let Some(redis) = &self.meetings.redis {
            redis.rename(old, new);
        }
        self.sight.put(
            new,
            self.plan.spec.nodes[node].site.clone(),
            self.nodes[node].kernel.clone(),
        );

        if let Some(managed) = &mut self.managed {
            managed.replace(node, new);
            self.undo_later(node, FaultRepair::StartRedis, RESTART_MAX);
        }
        self.note(|| format!("{old} lost its disk and rejoins as {new}"));
        self.replacement = Some(Replacement { old, new });
        self.undo_later(node, FaultRepair::Start, RESTART_MAX);
    }

    /// Cuts the machine's power and corrupts its disk.
    fn flip_a_bit(&mut self, node: usize) {
        if !self.can_lose_a_disk() {
            return;
        }
        self.power_loss(node);
        self.nodes[node].disk.damage();
    }

    fn provider_away(&mut self) {
        let site = self.some_site();
        let everywhere = self.random.bool();
        let nodes = self.nodes_of(&site).into_iter();
        let nodes: Vec<_> = if everywhere {
            (0..self.nodes.len()).collect()
        } else {
            nodes.collect()
        };
        self.provider
            .set_away_from(nodes.into_iter().map(|node| self.nodes[node].id).collect());
        self.undo_later(0, FaultRepair::ReachProvider, 3_000 * MS);
    }

    pub(super) fn moved_by_hand(&mut self, to: NodeId) {
        self.count("addresses moved at the console", 1);
        let to = if self.random.u32(..4) == 0 {
            None
        } else {
            Some(to)
        };
        self.provider.moved_by_hand(to);
    }

    fn upstreams(&mut self) {
        let site = self.some_site().name;
        let all = self.random.bool();
        let well = self.random.u32(..3) == 0;
        let upstreams: Vec<_> = self
            .plan
            .spec
            .upstreams
            .iter()
            .filter(|upstream| upstream.site == site)
            .collect();

        let chosen = self.random.usize(..upstreams.len().max(1));
        let chosen: Vec<_> = upstreams
            .into_iter()
            .enumerate()
            .filter(|(place, _)| all || *place == chosen)
            .map(|(_, upstream)| upstream.name.clone())
            .collect();
        self.sight.change(|health| {
            for upstream in chosen {
                health.insert(upstream, well);
            }
        });
    }

    /// Blocks external clients from a host, or from all hosts of a site.
    pub(super) fn obstruct(&mut self, node: usize, obstacle: Obstacle) {
        let hosts = match obstacle {
            Obstacle::Unreached => {
                let site = self.some_site();
                self.nodes_of(&site)
            }
            Obstacle::AddressRejected => self.switch_over_within_site(),
            _ => vec![node],
        };
        for node in hosts {
            self.nodes[node].kernel.obstruct(Some(obstacle));
            self.undo_later(node, FaultRepair::Serve, 4_000 * MS);
        }
    }

    /// Requests a move of the first address to another host at its site. Returns the hosts of that
    /// site.
    fn switch_over_within_site(&mut self) -> Vec<usize> {
        let spec = Arc::clone(&self.plan.spec);
        let leader = self.some_leader();
        let ip = spec.floating_ips[0].name.clone();
        let (Some(owner), Some((_, controller, process))) = (self.reached_node(&ip), leader) else {
            return Vec::new();
        };

        let site = &spec.nodes[owner].site;
        let kind = MoveKind::Switchover;
        let request = MoveRequest {
            ip,
            kind,
            to: MoveTarget::Site(site.clone()),
            overrides: Vec::new(),
            closes: false,
        };
        drop(spawn(process, async move {
            drop(operate(&controller, OperatorAction::Move(request)).await);
        }));
        spec.site(site)
            .map(|site| self.nodes_of(site))
            .unwrap_or_default()
    }

    fn touch_file(&mut self) {
        let place = self.random.usize(..self.files.count());
        let what = self.random.u32(..4);
        let touched = self.files.touch(place, |there| match what {
            0 => there.address = None,
            1 => there.address = Some(IpAddr::from([10, 9, 9, 9])),
            2 => there.token = None,
            _ => *there = StoredAnnouncement::default(),
        });
        self.note(|| format!("the announcement file of {touched:?} was modified ({what})"));
    }

    fn inject_redis_fault(&mut self, which: ClusterFault) {
        let Some(redis) = self.meetings.redis.clone() else {
            return;
        };

        let long = self.random.u64(10 * MS..=3_000 * MS);
        match which {
            ClusterFault::RedisEmptied => redis.lose_everything(long / 2),
            ClusterFault::RedisPromoted => {
                let lost = redis.promote_replica(long / 2);
                self.count("writes lost with a Redis", lost as u64);
            }
            ClusterFault::RedisHangs => redis.hang(long),
            _ => {
                let whys = [
                    StoreDownReason::ReadOnly,
                    StoreDownReason::Refusing,
                    StoreDownReason::Loading,
                ];
                redis.refuse_writes(long, whys[self.random.usize(..whys.len())]);
            }
        }
    }

    /// Partitions the network in two. `bridge` stays connected to both sides.
    fn split(&mut self, part: &[NodeId], bridge: Option<NodeId>) {
        let ids: Vec<_> = self.nodes.iter().map(|node| node.id).collect();
        for from in &ids {
            for to in &ids {
                let bridged = bridge == Some(*from) || bridge == Some(*to);
                if part.contains(from) != part.contains(to) && !bridged {
                    self.net.cut(*from, *to, true);
                }
            }
        }
        self.undo_later(0, FaultRepair::Rejoin, 4_000 * MS);
    }

    fn ring(&mut self) {
        let mut ids: Vec<_> = self.nodes.iter().map(|node| node.id).collect();
        self.random.shuffle(&mut ids);
        for (place, from) in ids.iter().enumerate() {
            for (other, to) in ids.iter().enumerate() {
                let apart = place.abs_diff(other);
                if apart > 1 && apart < ids.len() - 1 {
                    self.net.cut(*from, *to, true);
                }
            }
        }
        self.undo_later(0, FaultRepair::Rejoin, 4_000 * MS);
    }

    pub(super) fn resume_machine(&mut self, node: usize) {
        let missed = Executor::resume_machine(self.nodes[node].machine);
        if missed > Duration::ZERO {
            self.clock_gap = self.clock_gap.max(nanos(missed));
            let timing = self.plan.spec.timing();
            self.nodes[node].kernel.excuse(timing.lease);
            if let Some(managed) = &mut self.managed {
                managed.excuse(node, timing.permit());
                managed
                    .kept
                    .clock_pauses
                    .push((Executor::now(), nanos(missed)));
            }
        }
    }

    pub(super) fn start_within(&mut self, node: usize, max_delay: TrueTime) {
        self.undo_later(node, FaultRepair::Start, max_delay);
    }

    pub(super) fn undo_later(&mut self, node: usize, undo: FaultRepair, max_delay: TrueTime) {
        self.numbers += 1;
        let after = self.random.u64(MS..=max_delay);
        // The service manager keeps restarting a node whose disk stays full.
        let is_crash_loop = matches!(undo, FaultRepair::Start) && self.nodes[node].disk.is_full();
        let at = if self.plan.lasting.is_some() && !is_crash_loop {
            TrueTime::MAX
        } else {
            Executor::now() + after
        };
        self.later.insert((at, self.numbers), (node, undo));
    }

    pub(super) fn undo(&mut self, node: usize, undo: FaultRepair) {
        let id = self.nodes[node].id;
        self.note(|| format!("{undo:?} ({id})"));

        match undo {
            FaultRepair::Start
                if self.nodes[node].process.is_none() && self.disaster.allows(node) =>
            {
                self.start(node);
            }
            FaultRepair::StartRedis if self.disaster.allows(node) => {
                self.managed
                    .iter_mut()
                    .for_each(|managed| managed.start(node));
            }
            FaultRepair::Start | FaultRepair::StartRedis => {}
            FaultRepair::Renew => self.net.renew(id),
            FaultRepair::Serve => self.nodes[node].kernel.obstruct(None),
            FaultRepair::ThawRedis => self.managed.iter().for_each(|managed| managed.thaw(node)),
            FaultRepair::Thaw => self.nodes[node].freeze(false),
            FaultRepair::GoOn => self.resume_machine(node),
            FaultRepair::CutOne(from, to) => self.net.cut(from, to, false),
            FaultRepair::OpenPort(server) => {
                for other in &self.nodes {
                    self.net.close_port(server, other.id, false);
                }
            }
            FaultRepair::FastLink(slow) => self.net.set_detour(slow, 0),
            FaultRepair::Rejoin => self.net.mend(),
            FaultRepair::ReachProvider => self.provider.set_away_from(BTreeSet::new()),
            FaultRepair::FastDisk => {
                let health = self.plan.disk;
                self.nodes[node]
                    .disk
                    .set_health(|present| *present = health);
            }
        }
    }
}

const fn name(injected_fault: ClusterFault) -> Option<&'static str> {
    Some(match injected_fault {
        ClusterFault::Crash => "crashes",
        ClusterFault::CrashOfAll => "crashes of all",
        ClusterFault::PowerLoss => "power losses",
        ClusterFault::SiteLoss => "lost sites",
        ClusterFault::Restart => "restarts",
        ClusterFault::Freeze => "freezes",
        ClusterFault::Suspend => "machines that were suspended",
        ClusterFault::GuestPause => "guests that were paused",
        ClusterFault::Drift => "clocks that changed",
        ClusterFault::WallClock => "wall clocks that were set",
        ClusterFault::OneWayCut => "one-way cuts",
        ClusterFault::Isolation => "isolated nodes",
        ClusterFault::SiteIsolation => "isolated sites",
        ClusterFault::Split => "splits",
        ClusterFault::Bridge => "bridges",
        ClusterFault::Ring => "rings",
        ClusterFault::SlowDisk => "slow disks",
        ClusterFault::FullDisk => "full disks",
        ClusterFault::SlowLink => "slow links",
        ClusterFault::DeadRoute => "dead routes",
        ClusterFault::LostDisk => "lost disks",
        ClusterFault::Disaster => "disasters that were near",
        ClusterFault::Upstreams => "upstreams that changed",
        ClusterFault::ProviderAway => "providers that nobody reached",
        // `moved_by_hand` counts its moves itself. Only a seeded bug's plan has a rejected address.
        ClusterFault::MovedByHand | ClusterFault::Obstacle(Obstacle::AddressRejected) => {
            return None;
        }
        ClusterFault::Upgrade => "upgrades",
        ClusterFault::Withdrawal => "withdrawals",
        ClusterFault::FlippedBit => "flipped bits",
        ClusterFault::TouchedFile => "announced files that were touched",
        ClusterFault::Obstacle(obstacle) => obstacle.name(),
        ClusterFault::Partial(which) => which.name(),
        ClusterFault::RedisEmptied => "Redis servers that lost everything",
        ClusterFault::RedisPromoted => "replicas that were promoted",
        ClusterFault::RedisHangs => "Redis servers that hung",
        ClusterFault::RedisRefuses => "Redis servers that took no writes",
        ClusterFault::Managed(which) => which.name(),
    })
}
