//! The plan of one seed: the cluster, the faults and their rate, and the network conditions.

use super::faults::kinds::{
    ClusterFault, ManagedRedisFault, PARTIAL_FAILURES, PartialFailure, RedisImpairment,
};
use super::faults::obstacles::Obstacle;
use super::managed::{ManagedPlan, specify};
use super::seeded_bug::SeededBug;
use super::world::disk::DiskBehaviour;
use super::world::kernel::KernelLatency;
use super::world::net::NetworkConditions;
use super::world::paths::HostProbes;
use super::world::provider::ProviderBehaviour;
use crate::clock::{TrueTime, nanos};
use crate::random::random_subset;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use twinsite_model::spec::{
    AnnounceMode, Failback, HumanDuration, ProviderKind, RouteSpec, ServerName, SessionStoreKind,
    from_json,
};
use twinsite_model::{ClusterSpec, DisabledRule, Format, Profile};

const MS: TrueTime = 1_000_000;
/// Maximum base delay between distant sites. Twice this, plus a healthy network's jitter, must fit
/// into the round trip that the `wan` timings allow (0.35 s).
const WIDE_DELAY_MAX: TrueTime = 160 * MS;
/// Maximum jitter between distant sites.
const WIDE_MORE_MAX: TrueTime = 60 * MS;
const PROBE_TARGET: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(198, 51, 100, 200)), 443);

/// The session store, its timings, and the rate of client visits.
#[derive(Debug, Clone, Copy)]
pub(super) struct RoomsPlan {
    /// Whether rooms are stored in Redis instead of the replicated state.
    pub(super) redis: bool,
    pub(super) settle: Duration,
    pub(super) keep_interval: Duration,
    pub(super) visit_every: Duration,
}

const ALL: [ClusterFault; 35] = [
    ClusterFault::Crash,
    ClusterFault::CrashOfAll,
    ClusterFault::PowerLoss,
    ClusterFault::SiteLoss,
    ClusterFault::Restart,
    ClusterFault::Freeze,
    ClusterFault::Suspend,
    ClusterFault::GuestPause,
    ClusterFault::Drift,
    ClusterFault::WallClock,
    ClusterFault::OneWayCut,
    ClusterFault::Isolation,
    ClusterFault::SiteIsolation,
    ClusterFault::Split,
    ClusterFault::Bridge,
    ClusterFault::Ring,
    ClusterFault::SlowDisk,
    ClusterFault::FullDisk,
    ClusterFault::LostDisk,
    ClusterFault::Disaster,
    ClusterFault::Upstreams,
    ClusterFault::ProviderAway,
    ClusterFault::MovedByHand,
    ClusterFault::Upgrade,
    ClusterFault::FlippedBit,
    ClusterFault::TouchedFile,
    ClusterFault::Obstacle(Obstacle::Unreached),
    ClusterFault::Obstacle(Obstacle::PortDropped),
    ClusterFault::Obstacle(Obstacle::CertificateEnded),
    ClusterFault::Obstacle(Obstacle::PortInUse),
    ClusterFault::Obstacle(Obstacle::NoInterface),
    ClusterFault::RedisEmptied,
    ClusterFault::RedisPromoted,
    ClusterFault::RedisHangs,
    ClusterFault::RedisRefuses,
];

/// The parameters drawn for one seed.
#[derive(Debug, Clone)]
pub(super) struct Plan {
    pub(super) spec: Arc<ClusterSpec>,
    pub(super) fault_kinds: Vec<ClusterFault>,
    /// The run's only fault, if it has a single unrepaired one.
    pub(super) lasting: Option<ClusterFault>,
    /// Mean time between two faults.
    pub(super) every: Duration,
    pub(super) network_conditions: NetworkConditions,
    pub(super) disk: DiskBehaviour,
    pub(super) pace: KernelLatency,
    pub(super) host_probes: HostProbes,
    /// Maximum clock drift, in parts per million.
    pub(super) drift_ppm: i32,
    /// Whether every clock has the maximum drift, fast or slow.
    pub(super) extreme_clocks: bool,
    /// Entries after which a snapshot is taken.
    pub(super) snapshot_after: u64,
    /// Mean time between two requests.
    pub(super) ask_every: Duration,
    /// Percentage of requests that are operator requests.
    pub(super) operator_requests: u32,
    /// Percentage of requests that are accompanied by a drill request.
    pub(super) drills: u32,
    /// The provider's behaviour, for routed addresses.
    pub(super) behaviour: ProviderBehaviour,
    /// The newest format that the nodes read at first.
    pub(super) format: Format,
    /// Maximum time for a guardian to notice a process exit.
    pub(super) noticed_within: Duration,
    pub(super) rooms: RoomsPlan,
    /// Whether operators change between `wan` and `region`. The checks then allow the times of
    /// `wan`.
    pub(super) changes_profile: bool,
    /// Parameters of the managed Redis, if the run has one.
    pub(super) managed: Option<ManagedPlan>,
}

impl Plan {
    /// Draws a plan. `manages` allows a managed Redis.
    pub(super) fn draw(random: &mut fastrand::Rng, manages: bool) -> Self {
        // Use a separate random generator, so that these draws do not change the other draws of a
        // seed.
        let mut apart = fastrand::Rng::with_seed(!random.get_seed());
        let few = random.u32(1..=3);
        let mut fault_kinds = random_subset(ALL, || random.u32(..4) < few);

        let rooms = RoomsPlan {
            redis: random.bool(),
            settle: Duration::from_millis(random.u64(500..=5_000)),
            keep_interval: Duration::from_millis(random.u64(500..=2_000)),
            visit_every: Duration::from_millis(random.u64(50..=500)),
        };
        fault_kinds.retain(|injected_fault| rooms.redis || !injected_fault.is_of_redis());

        let delay_min = random.u64(20_000..=MS);
        let far = random.u32(..4) == 0;
        let drift_ppm = if random.u32(..3) == 0 {
            99_000
        } else {
            random.i32(0..=1_000)
        };

        let mut spec = spec(random, drift_ppm, rooms.redis);
        let (delay_min, delay_more) = if apart.u32(..5) == 0 {
            spec.profile = Profile::Wan;
            // A leader with a fast clock waits less long for a response.
            let delay_max =
                WIDE_DELAY_MAX * 1_000_000 / (1_000_000 + u64::from(drift_ppm.unsigned_abs()));
            (
                apart.u64(MS..=WIDE_DELAY_MAX).min(delay_max),
                apart.u64(..=WIDE_MORE_MAX),
            )
        } else {
            (
                delay_min,
                if far {
                    random.u64(MS..=40 * MS)
                } else {
                    random.u64(..=3 * MS)
                },
            )
        };

        if spec.profile == Profile::Wan
            && let Some(call) = spec.timing.provider_call.as_mut()
        {
            // The time of a call includes its confirmation by a quorum, which takes a follower up
            // to three round trips.
            call.0 += Duration::from_nanos(6 * delay_min);
        }

        let mut fault_random = fastrand::Rng::with_seed(random.get_seed().rotate_left(7));
        let mut managed = (fault_random.u32(..3) == 0 && manages).then(|| ManagedPlan {
            lag_max: Duration::from_millis(fault_random.u64(5..=800)),
            write_every: Duration::from_millis(fault_random.u64(5..=60)),
        });
        if let Some(managed) = &mut managed {
            specify(&mut spec);
            spec.redis.asynchronous = managed.write_every.as_millis() % 4 == 0;
            if !spec.redis.asynchronous {
                // A healthy replica must stay well within the time after which a barrier gives it up.
                managed.lag_max /= 4;
            }

            let several = random_subset(ManagedRedisFault::ALL, || fault_random.bool()).into_iter();
            fault_kinds.extend(several.map(ClusterFault::Managed));
        }

        let drills = if apart.u32(..3) == 0 {
            apart.u32(1..=6)
        } else {
            0
        };

        let lasting: Vec<_> = ALL
            .into_iter()
            .filter(|injected_fault| injected_fault.may_last())
            .collect();

        let lasting = (apart.u32(..6) == 0).then(|| lasting[apart.usize(..lasting.len())]);
        let mut plan = Self {
            spec: Arc::new(spec),
            fault_kinds,
            lasting,
            every: Duration::from_millis(random.u64(50..=1_500)),
            network_conditions: NetworkConditions {
                delay_min,
                delay_max: delay_min + delay_more,
                lost: if random.bool() { random.u32(..=100) } else { 0 },
                doubled: if random.bool() { random.u32(..=200) } else { 0 },
            },
            disk: DiskBehaviour {
                sync_min: Duration::from_micros(random.u64(50..=500)),
                sync_max: Duration::from_micros(random.u64(500..=8_000)),
                is_full: false,
                lies: false,
                loses_votes: false,
                guesses: false,
            },
            pace: KernelLatency {
                rule_max: Duration::from_micros(if random.bool() {
                    500
                } else {
                    random.u64(500..=60_000)
                }),
                goodbye_max: Duration::from_millis(random.u64(1..=400)),
            },
            host_probes: HostProbes::None,
            drift_ppm,
            extreme_clocks: random.bool(),
            snapshot_after: random.u64(10..=200),
            ask_every: Duration::from_millis(random.u64(2..=60)),
            operator_requests: if random.bool() { random.u32(1..=10) } else { 0 },
            drills,
            noticed_within: Duration::from_millis(if random.bool() { 20 } else { 600 }),
            behaviour: draw_provider_behaviour(random),
            format: if random.u32(..3) == 0 {
                Format::PREVIOUS
            } else {
                Format::NEWEST
            },
            rooms,
            changes_profile: false,
            managed,
        };

        PartialFailure::add_to(&mut plan, &mut apart);
        RedisImpairment::add_to(&mut plan, &mut fault_random);

        if plan.lasting.is_some() {
            plan.without_random_failures()
        } else {
            plan
        }
    }

    /// Disables all random failures, so that the effect of a single fault is visible.
    pub(super) fn without_random_failures(mut self) -> Self {
        let heartbeat = nanos(self.spec.timing().heartbeat);
        let NetworkConditions {
            delay_min,
            delay_max,
            ..
        } = self.network_conditions;
        let delay_max = delay_max.min(heartbeat / 3).max(delay_min);
        self.network_conditions = NetworkConditions {
            delay_min,
            delay_max,
            lost: 0,
            doubled: 0,
        };

        self.behaviour = ProviderBehaviour::CALM;
        self.operator_requests = 0;
        self.format = Format::NEWEST;
        self
    }

    /// Puts the sites up to 20 ms apart. A third of these runs begins with `wan`, and changes its
    /// profile.
    pub(super) fn place_in_one_region(&mut self, random: &mut fastrand::Rng) {
        self.changes_profile = self.lasting.is_none() && random.u32(..3) == 0;
        let spec = Arc::make_mut(&mut self.spec);
        spec.profile = if self.changes_profile {
            Profile::Wan
        } else {
            Profile::Region
        };

        let delay_min = random.u64(MS..=10 * MS);
        if let Some(call) = &mut spec.timing.provider_call {
            call.0 += Duration::from_nanos(6 * delay_min);
        }

        let jitter =
            (self.network_conditions.delay_max - self.network_conditions.delay_min).min(15 * MS);
        self.network_conditions = NetworkConditions {
            delay_min,
            delay_max: delay_min + jitter,
            ..self.network_conditions
        };
        self.format = Format::NEWEST;
        if self.changes_profile {
            self.operator_requests = self.operator_requests.max(3);
        }
    }

    /// Gives the addresses a probe target, if the run needs one.
    pub(super) fn add_probe_target(&mut self) {
        let kills_target = |fault: &ClusterFault| {
            use PartialFailure::{All, Two};
            matches!(
                fault,
                ClusterFault::Partial(All(Obstacle::TargetDead) | Two(_, Obstacle::TargetDead))
            )
        };
        let faults = if self.lasting.is_some() {
            self.lasting.as_slice()
        } else {
            &self.fault_kinds
        };

        if self.host_probes == HostProbes::OnlyTarget || faults.iter().any(kills_target) {
            for ip in Arc::make_mut(&mut self.spec).floating_ips.with_spares_mut() {
                ip.probe_target = Some(PROBE_TARGET);
            }
        }
    }
}

impl Plan {
    /// Draws a plan in which a seeded bug can appear. Most bugs need no managed Redis, which makes
    /// their runs quicker.
    pub(super) fn draw_for(mistake: Option<SeededBug>, random: &mut fastrand::Rng) -> Self {
        let Some(mistake) = mistake else {
            let mut apart = fastrand::Rng::with_seed(random.get_seed().rotate_left(23));
            let mut plan = Self::draw(random, true);
            RedisImpairment::add_bad_copies_to(&mut plan, &mut apart);
            if apart.u32(..3) == 0 {
                plan.fault_kinds.push(ClusterFault::Withdrawal);
                plan.lasting = plan.lasting.map(|fault| {
                    if apart.u32(..4) == 0 {
                        ClusterFault::Withdrawal
                    } else {
                        fault
                    }
                });
            }
            return plan.with_hidden_faults(&mut apart);
        };

        if mistake == SeededBug::Rule(DisabledRule::HeardVoterCounts) {
            let lasting = Some(ClusterFault::SlowLink);
            return Self {
                lasting,
                ..Self::draw(random, false)
            }
            .without_random_failures();
        }

        if let Some(failure) = PartialFailure::exposing(mistake) {
            let plan = Self {
                lasting: Some(ClusterFault::Partial(failure)),
                ..Self::draw(random, false)
            };
            return plan.without_random_failures();
        }

        let managed = mistake.is_about_managed_redis();
        let mut plan = loop {
            let plan = Self::draw(random, managed);
            let is_hidden = matches!(plan.lasting, Some(ClusterFault::Obstacle(_)));
            let fits = match mistake {
                _ if mistake.is_about_provider_calls() => plan.is_routed(),
                _ if mistake.is_about_hidden_owners() => {
                    is_hidden && !plan.is_routed() && plan.host_probes == HostProbes::None
                }
                _ => plan.lasting.is_none() && plan.managed.is_some() == managed,
            };
            if fits {
                break plan;
            }
        };
        if let Some(impairment) = RedisImpairment::exposing(mistake) {
            // A barrier removes a lagging replica by another rule.
            if impairment == RedisImpairment::ReplicaLags {
                Arc::make_mut(&mut plan.spec).redis.asynchronous = true;
            }
            impairment.make_lasting(&mut plan);
            return plan.without_random_failures();
        }

        match mistake {
            // An answer must be in flight when its node stops, and the node must learn late of the
            // next primary.
            SeededBug::Rule(DisabledRule::PermitFromReceipt) => {
                plan.fault_kinds = vec![
                    ClusterFault::Freeze,
                    ClusterFault::Suspend,
                    ClusterFault::SiteIsolation,
                ];
                plan.every = Duration::from_millis(700);
                plan.network_conditions = NetworkConditions {
                    delay_min: 8 * MS,
                    delay_max: 11 * MS,
                    lost: 0,
                    doubled: 0,
                };
                plan
            }
            // The back-off covers owners that clients do not reach, but not those that never hold
            // the address.
            SeededBug::Rule(DisabledRule::FailedOwnersForgotten) => {
                let lasting = Some(ClusterFault::Obstacle(Obstacle::AddressRejected));
                Self { lasting, ..plan }.without_random_failures()
            }
            // A call must still be under way when its node falls silent.
            SeededBug::Rule(DisabledRule::ProviderCallNotAwaited) => {
                Arc::make_mut(&mut plan.spec).timing.provider_call =
                    Some(HumanDuration(Duration::from_secs(2)));
                let way_max = Duration::from_millis(200);
                plan.every = Duration::from_millis(600);
                plan.behaviour = ProviderBehaviour {
                    way_max,
                    restless: 6,
                    ..ProviderBehaviour::CALM
                };
                plan.fault_kinds = vec![ClusterFault::Freeze, ClusterFault::MovedByHand];
                plan.lasting = None;
                plan
            }
            SeededBug::Rule(DisabledRule::UnhealthySiteNeverOwns) => {
                plan.fault_kinds = vec![ClusterFault::Upstreams, ClusterFault::SiteIsolation];
                plan.without_random_failures()
            }
            _ => plan,
        }
    }

    /// Adds faults with which every node still reports. In some plans, one of them lasts.
    fn with_hidden_faults(mut self, random: &mut fastrand::Rng) -> Self {
        use ClusterFault::{DeadRoute, FullDisk, SlowLink};

        self.fault_kinds
            .extend(random_subset([SlowLink, DeadRoute], || {
                random.u32(..4) == 0
            }));
        if self.lasting.is_none() && random.u32(..6) == 0 {
            self.lasting = random.choice([SlowLink, SlowLink, FullDisk, DeadRoute]);
            return self.without_random_failures();
        }
        self
    }

    pub(super) fn has_fault(&self, fault: ClusterFault) -> bool {
        self.fault_kinds.contains(&fault)
    }

    /// Whether a provider routes an address.
    fn is_routed(&self) -> bool {
        self.spec
            .floating_ips
            .with_spares()
            .iter()
            .any(|ip| ip.reach().is_routed())
    }

    /// Draws a clock's drift.
    pub(super) fn rate(&self, random: &mut fastrand::Rng) -> i32 {
        let most = self.drift_ppm;
        match (self.extreme_clocks, random.bool()) {
            (true, true) => most,
            (true, false) => -most,
            (false, _) => random.i32(-most..=most),
        }
    }

    /// Returns the time within which the cluster must converge after healing: a few leases, plus
    /// operator and probe delays.
    pub(super) fn convergence_timeout(&self) -> TrueTime {
        let usual = match self.spec.profile {
            Profile::Lan => 10_000 * MS,
            Profile::Region | Profile::Wan => 30_000 * MS,
        };

        // A name waits this long for a lost owner to return.
        let has_name = self.spec.names().next().is_some();
        usual + if has_name { 10_000 * MS } else { 0 }
    }

    /// Describes the plan for the trace.
    pub(super) fn describe(&self) -> String {
        let Self {
            spec,
            every,
            network_conditions,
            disk,
            pace,
            drift_ppm,
            rooms,
            managed,
            ..
        } = self;

        let fault_kinds = self
            .lasting
            .map_or_else(|| self.fault_kinds.clone(), |only| vec![only]);
        format!(
            "{} nodes, {} addresses, {}; {fault_kinds:?} every {every:?}; \
             {network_conditions:?}; {disk:?}; {pace:?}; {rooms:?}; {managed:?}; clocks within \
             {drift_ppm} ppm; {:?}; {} failovers; {} ports; format {}",
            spec.nodes.len(),
            spec.floating_ips.with_spares().len(),
            spec.profile,
            self.host_probes,
            spec.policy.failovers_max,
            spec.floating_ips[0].ports.len(),
            self.format.0
        )
    }
}

fn draw_provider_behaviour(random: &mut fastrand::Rng) -> ProviderBehaviour {
    let mut chance = |max| if random.bool() { 0 } else { random.u32(..=max) };
    let lost = chance(30);
    let refused = chance(20);
    let fail = chance(30);
    let hang = chance(20);
    let twice = chance(30);

    let restless = chance(6);
    ProviderBehaviour {
        way_max: Duration::from_millis(random.u64(1..=200)),
        connect_max: Duration::from_millis(if random.u32(..3) == 0 {
            20
        } else {
            random.u64(20..=1_500)
        }),
        task_min: Duration::ZERO,
        task_max: Duration::from_millis(if random.bool() {
            100
        } else {
            random.u64(100..=1_500)
        }),
        lost,
        refused,
        fail,
        hang,
        restless,
        twice,
    }
}

/// Two sites and a witness, with one or two nodes at each site.
fn spec(random: &mut fastrand::Rng, drift_ppm: i32, redis: bool) -> ClusterSpec {
    let mut spec = base();
    spec.routes.insert(0, api_route(&spec));
    if redis {
        spec.sessions.store = SessionStoreKind::Redis;
        spec.sessions.url = Some("redis://10.9.0.1:6379/0".to_owned());
    }

    if random.bool() {
        spec.nodes.retain(|node| [1, 3, 5].contains(&node.id.0));
    }
    spec.floating_ips
        .with_spares_mut()
        .truncate(random.usize(1..=2));

    if random.bool() {
        let all = random.bool();
        let routed = random.usize(..spec.floating_ips.with_spares().len());
        for place in
            (0..spec.floating_ips.with_spares().len()).filter(|place| all || *place == routed)
        {
            route_at_provider(&mut spec, place);
        }

        let call = Duration::from_millis(random.u64(400..=1_200));
        spec.timing.provider_call = Some(HumanDuration(call));
    }

    if random.u32(..4) == 0 {
        spec.floating_ips
            .with_spares_mut()
            .iter_mut()
            .for_each(|ip| ip.ports.truncate(1));
    }

    if drift_ppm > 1_000 {
        spec.timing.drift_ppm = Some(100_000);
    }
    spec.policy.failovers_max = [1, 3, 1_000][random.usize(..3)];
    spec.policy.drain_timeout =
        HumanDuration(Duration::from_millis([0, 150, 1_000][random.usize(..3)]));
    spec.policy.healthy_upstreams_min = random.u32(0..=2);
    if random.u32(..5) == 0 {
        for ip in spec.floating_ips.with_spares_mut() {
            ip.failback = Failback::After(HumanDuration(Duration::from_secs(1)));
        }
    }

    for site in spec.sites.iter_mut().filter(|site| !site.witness) {
        if random.u32(..3) > 0 {
            site.announce = AnnounceMode::Floating;
        }
    }

    spec
}

/// Lets a provider route the address at this index.
pub(super) fn route_at_provider(spec: &mut ClusterSpec, place: usize) {
    let ip = &mut spec.floating_ips[place];
    ip.provider = ProviderKind::Ovh;
    ip.address = Some(IpAddr::from([203, 0, 113, 10 + place as u8]));
    for node in &mut spec.nodes {
        node.provider_server = ServerName::new(format!("ns-{}", node.id.0)).ok();
    }
}

/// Returns a route that uses only one of the two upstreams of each site.
fn api_route(spec: &ClusterSpec) -> RouteSpec {
    let upstreams = spec.upstreams.iter().step_by(2);
    RouteSpec {
        path: "/api/*".to_owned(),
        upstreams: upstreams.map(|upstream| upstream.name.clone()).collect(),
        ..RouteSpec::new("api".parse().expect("the name is valid"))
    }
}

/// Returns the specification in `cluster.json`.
pub(super) fn base() -> ClusterSpec {
    static BASE: OnceLock<ClusterSpec> = OnceLock::new();
    let parsed = BASE.get_or_init(|| {
        from_json(include_bytes!("cluster.json"))
            .unwrap_or_else(|error| unreachable!("the file is a specification: {error}"))
    });
    parsed.clone()
}

impl Plan {
    /// Returns a plan that no seed changes: these nodes, one address, few requests and no fault.
    pub(super) fn fixed(nodes: &[u64]) -> Self {
        let mut spec = base();
        let ms = Duration::from_millis;
        spec.nodes.retain(|node| nodes.contains(&node.id.0));
        spec.floating_ips.with_spares_mut().truncate(1);

        Self {
            spec: Arc::new(spec),
            fault_kinds: Vec::new(),
            lasting: None,
            every: ms(1_000),
            network_conditions: NetworkConditions {
                delay_min: MS,
                delay_max: 2 * MS,
                lost: 0,
                doubled: 0,
            },
            disk: DiskBehaviour {
                sync_min: ms(1),
                sync_max: ms(2),
                is_full: false,
                lies: false,
                loses_votes: false,
                guesses: false,
            },
            pace: KernelLatency {
                rule_max: ms(1),
                goodbye_max: ms(10),
            },
            host_probes: HostProbes::None,
            drift_ppm: 0,
            extreme_clocks: false,
            snapshot_after: 200,
            ask_every: ms(100),
            operator_requests: 0,
            drills: 0,
            behaviour: ProviderBehaviour::CALM,
            format: Format::NEWEST,
            noticed_within: ms(20),
            rooms: RoomsPlan {
                redis: false,
                settle: ms(1_000),
                keep_interval: ms(2_000),
                visit_every: ms(500),
            },
            changes_profile: false,
            managed: None,
        }
    }

    /// Adds a managed Redis whose replica is several writes behind.
    pub(super) fn with_managed_redis(mut self) -> Self {
        specify(Arc::make_mut(&mut self.spec));
        let ms = Duration::from_millis;
        Self {
            managed: Some(ManagedPlan {
                lag_max: ms(200),
                write_every: ms(60),
            }),
            ..self
        }
    }
}

impl SeededBug {
    /// Whether the bug can only appear with a managed Redis.
    pub(super) const fn is_about_managed_redis(self) -> bool {
        RedisImpairment::exposing(self).is_some()
            || matches!(
                self,
                Self::AnswerAfterPermit
                    | Self::Rule(
                        DisabledRule::RedisNotWaitedFor
                            | DisabledRule::RedisIncarnationIgnored
                            | DisabledRule::PermitFromReceipt
                            | DisabledRule::PermitAfterStop
                            | DisabledRule::EndpointNotWaitedFor
                    )
            )
    }
}

impl RedisImpairment {
    /// Adds impairments to a plan with a managed Redis. One of them may replace the plan's
    /// unrepaired fault.
    pub(super) fn add_to(plan: &mut Plan, random: &mut fastrand::Rng) {
        if plan.managed.is_none() {
            return;
        }

        let chosen = random_subset(Self::OF_SERVICE, || random.u32(..3) == 0);
        plan.fault_kinds.extend(chosen.into_iter().map(Self::fault));
        if plan.lasting.is_some() && random.bool() {
            Self::OF_SERVICE[random.usize(..Self::OF_SERVICE.len())].make_lasting(plan);
        }
    }

    /// Adds empty and stale servers to a third of the plans with a managed Redis.
    pub(super) fn add_bad_copies_to(plan: &mut Plan, random: &mut fastrand::Rng) {
        if plan.managed.is_some() && random.u32(..3) == 1 {
            plan.fault_kinds.extend(Self::BAD_COPIES.map(Self::fault));
            if plan.lasting.is_some() {
                Self::BAD_COPIES[random.usize(..Self::BAD_COPIES.len())].make_lasting(plan);
            }
        }
    }

    /// Makes this the plan's only fault. Drills are disabled, because the primary would follow
    /// their moves.
    pub(super) const fn make_lasting(self, plan: &mut Plan) {
        plan.lasting = Some(self.fault());
        plan.drills = 0;
    }
}

impl PartialFailure {
    /// Adds partial failures to a plan. `random` is their own generator, so that the other draws of
    /// a seed stay.
    pub(super) fn add_to(plan: &mut Plan, random: &mut fastrand::Rng) {
        plan.host_probes = [
            HostProbes::None,
            HostProbes::Refused,
            HostProbes::Answered,
            HostProbes::OnlyTarget,
        ][random.usize(..4)];
        if random.u32(..3) == 0 {
            let chosen = random_subset(PARTIAL_FAILURES, || random.u32(..4) == 0);
            plan.fault_kinds
                .extend(chosen.into_iter().map(ClusterFault::Partial));
        }

        if plan.lasting.is_none() && random.u32(..5) == 0 {
            plan.lasting = Some(ClusterFault::Partial(
                PARTIAL_FAILURES[random.usize(..PARTIAL_FAILURES.len())],
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_model::Command;
    use twinsite_model::spec::validate;

    #[test]
    fn every_seed_draws_a_valid_specification() {
        for seed in 0..200 {
            let mut plan = Plan::draw(&mut fastrand::Rng::with_seed(seed), true);
            plan.add_probe_target();
            assert_eq!(validate::check(&plan.spec), []);

            let first = Command::ApplySpec {
                spec: plan.spec.clone(),
            };
            assert!(
                first.required_format() <= plan.format,
                "of {:?}, read {:?}",
                first.required_format(),
                plan.format
            );

            let allowed = plan.spec.timing().drift_ppm;
            assert!(
                plan.drift_ppm.unsigned_abs() <= allowed,
                "{} of {allowed}",
                plan.drift_ppm
            );
        }
    }
}
