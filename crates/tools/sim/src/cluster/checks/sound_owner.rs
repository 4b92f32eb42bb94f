//! The rule of the sound owner. While its host, its path to the clients, its own upstream and its Redis
//! are sound, its clients get pages, logins and new rooms. No other host may take that away.
//!
//! The exception is an owner without a majority that holds no long lease, because it cannot know
//! whether it has been replaced. The caller judges no such owner.

use crate::clock::{MS, TrueTime, nanos};
use crate::cluster::run_seed::SimulationRun;
use crate::cluster::world::rooms::place_of_room;
use crate::runtime::Executor;
use crate::violation::Rule;
use twinsite_model::{OwnProbes, RoomKey, UpstreamName};
use twinsite_rooms::Quorum;

const CHECK_INTERVAL: TrueTime = 100 * MS;

impl SimulationRun {
    /// Requires that the node at this index serves the first address for some time.
    pub(crate) fn require_service(&mut self, owner: usize, time: TrueTime) {
        let until = Executor::now() + time;
        while Executor::now() < until && self.oracle.has_no_violation() {
            self.check_service(owner);
            self.run_until(CHECK_INTERVAL, |_| false);
        }
    }

    pub(crate) fn check_service(&mut self, owner: usize) {
        if let Some(lack) = self.lack_at(owner) {
            let detail = format!("the sound owner {} {lack}", self.nodes[owner].id);
            self.oracle
                .report(Rule::SoundOwnerServes, Executor::now(), detail);
        }
    }

    /// Returns what the clients of an owner do not get now.
    fn lack_at(&self, owner: usize) -> Option<String> {
        let node = &self.nodes[owner];
        let ip = &self.plan.spec.floating_ips[0];
        let running = node.running();
        let Some(running) = running.filter(|_| self.reached_node(&ip.name) == Some(owner)) else {
            return Some("does not answer".to_owned());
        };

        // The proxy chooses by the agreed state and by its own probes.
        let reaches =
            |name: &UpstreamName| self.sight.is_healthy(name) && node.kernel.reaches(name);
        let agreed = running.context.raft.state();
        let mut own_probes = OwnProbes::default();
        for upstream in &self.plan.spec.upstreams {
            own_probes.compare(&agreed, &upstream.name, Some(reaches(&upstream.name)));
        }
        let chosen = place_of_room(&own_probes.apply_to(&agreed), RoomKey([0; 16]), ip);
        if !chosen.as_ref().is_some_and(reaches) {
            return Some(format!(
                "sends its clients to {chosen:?}, which it does not reach"
            ));
        }

        if running.context.quorum.view().borrow().quorum != Quorum::Known {
            return Some("places no new room".to_owned());
        }

        let written_at = self.managed.as_ref()?.last_write(node.id);
        let timeout = nanos(self.plan.spec.redis.timeout.0);
        let has_logins = written_at.is_some_and(|at| Executor::now() < at + timeout);
        (!has_logins).then(|| "cannot write to its Redis".to_owned())
    }

    /// Hides the upstreams of each site from the nodes whose links to all nodes there are cut.
    pub(crate) fn hide_upstreams_beyond_cuts(&self) {
        let spec = &self.plan.spec;
        for node in &self.nodes {
            let is_cut_off = |site: &twinsite_model::SiteName| {
                let mut there = spec.nodes.iter().filter(|other| other.site == *site);
                there.all(|other| other.id != node.id && !self.net.is_open(node.id, other.id))
            };
            let hidden = spec.upstreams.iter().filter(|it| is_cut_off(&it.site));
            node.kernel
                .set_unreachable(hidden.map(|it| it.name.clone()).collect());
        }
    }
}
