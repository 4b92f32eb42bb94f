//! Situations that random seeds once found. Each test injects its own faults, and asserts that its
//! situation occurred.

use super::faults::kinds::ManagedRedisFault;
use super::faults::obstacles::Obstacle;
use super::plan::Plan;
use super::report::Run;
use super::run_seed::SimulationRun;
use super::world::operators::operate;
use super::world::paths::HostProbes;
use crate::clock::{MS, TrueTime};
use crate::runtime::{Executor, spawn};
use std::sync::Arc;
use std::time::Duration;
use twinsite_consensus::RaftStatus;
use twinsite_controller::{OperatorAction, Severity};
use twinsite_model::spec::{ProviderKind, ServerName};
use twinsite_model::{Command, Profile, Timing};

/// Starts the nodes, injects the faults, and requires that the cluster converges without breaking a
/// rule.
fn check(plan: Plan, inject_faults: impl FnOnce(&mut SimulationRun)) {
    let run = Run::of(1);
    run.inside(|| {
        let mut cluster = SimulationRun::begin_with(&run, |drawn| *drawn = plan);
        for node in 0..cluster.nodes.len() {
            cluster.start(node);
        }
        inject_faults(&mut cluster);
        assert_eq!(cluster.converge().violation, None);
    });
}

impl SimulationRun {
    /// Sends requests until a condition holds.
    #[track_caller]
    fn wait_for(&mut self, what: &str, timeout: TrueTime, holds: impl Fn(&Self) -> bool) {
        let deadline = Executor::now() + timeout;
        while !holds(self) {
            assert_eq!(self.oracle.violation(), None);
            assert!(
                Executor::now() < deadline,
                "timed out waiting for {what};{}",
                self.describe()
            );
            self.run_with_requests(Executor::now() + MS);
        }
    }

    /// Waits until clients are served and no address moves. Returns the owner's index.
    #[track_caller]
    fn wait_for_service(&mut self, timeout: TrueTime) -> usize {
        let ip = self.plan.spec.floating_ips[0].name.clone();
        self.wait_for("the service", timeout, |cluster| {
            cluster.is_served(&ip) && (0..cluster.nodes.len()).all(|node| !cluster.is_moving(node))
        });
        self.reached_node(&ip).unwrap()
    }

    fn raft_status(&self, node: usize) -> Option<RaftStatus> {
        self.nodes[node].peek(|raft| raft.status().borrow().clone())
    }
}

/// A lost snapshot must not block replication until its call times out, which takes ten seconds.
#[test]
fn a_lost_call_ends_with_its_partition() {
    check(
        Plan {
            snapshot_after: 10,
            ..Plan::fixed(&[1, 3, 5])
        },
        |cluster| {
            cluster.wait_for("an owner", 10_000 * MS, |cluster| {
                cluster.answering().is_some()
            });
            let follower = (0..3)
                .rfind(|node| !cluster.raft_status(*node).unwrap().is_leader)
                .unwrap();
            let isolated = cluster.nodes[follower].id;
            for other in cluster.nodes.iter().filter(|other| other.id != isolated) {
                cluster.net.cut(isolated, other.id, true);
                cluster.net.cut(other.id, isolated, true);
            }
            cluster.wait_for("a lost snapshot", 20_000 * MS, |cluster| {
                cluster.net.lost_snapshots() > 0
            });

            let missed = cluster.leader_state().unwrap().revision;
            cluster.net.mend();
            cluster.wait_for("the follower to catch up", 2_000 * MS, |cluster| {
                cluster.nodes[follower].peek(|raft| raft.state().revision) >= Some(missed)
            });
        },
    );
}

fn freeze_redis(cluster: &SimulationRun, place: usize, frozen: bool) {
    let managed = cluster.managed.as_ref().unwrap();
    managed.freeze(place, ManagedRedisFault::ServerHangs, frozen);
}

#[test]
fn a_slow_redis_stays_primary_and_a_hung_one_is_replaced() {
    check(Plan::fixed(&[1, 3, 5]).with_managed_redis(), |cluster| {
        let (_, primary, _) = cluster.wait_for_pair().unwrap();
        let token = |cluster: &SimulationRun| cluster.leader_state().unwrap().redis.token();
        let before = token(cluster);
        for frozen in [true, false] {
            freeze_redis(cluster, primary, frozen);
            cluster.run_with_requests(Executor::now() + 5_000 * MS);
        }
        assert_eq!(token(cluster), before);

        freeze_redis(cluster, primary, true);
        cluster.wait_for("another primary", 6_500 * MS, |cluster| {
            token(cluster) != before
        });
    });
}

#[test]
fn a_stopping_node_hands_a_slow_redis_over_without_loss() {
    check(Plan::fixed(&[1, 3, 5]).with_managed_redis(), |cluster| {
        let (_, primary, replica) = cluster.wait_for_pair().unwrap();
        freeze_redis(cluster, primary, true);
        cluster.nodes[primary].end();
        cluster.run_with_requests(Executor::now() + 5_000 * MS);
        freeze_redis(cluster, primary, false);
        cluster.wait_for("a change of the primary", 10_000 * MS, |cluster| {
            cluster
                .leader_state()
                .is_some_and(|state| !state.redis.moves.is_empty())
        });

        let state = cluster.leader_state().unwrap();
        let change = state.redis.moves.back().unwrap();
        assert_eq!((change.to, change.loss), (cluster.nodes[replica].id, None));
    });
}

/// The reports about the Redis servers take longer than a heartbeat interval, while the quorum is
/// healthy.
#[test]
fn the_reported_loss_holds_in_a_slow_network() {
    check(Plan::fixed(&[1, 3, 5]).with_managed_redis(), |cluster| {
        cluster.wait_for_pair().unwrap();
        // A leader's own reports do not cross the network, so the witness must lead.
        let (leader, _, process) = cluster.some_leader().unwrap();
        let witness = cluster.nodes[2].id;
        drop(spawn(process, async move {
            leader.transfer_leadership(witness).await.unwrap();
        }));
        let (_, primary, replica) = cluster.wait_for_pair().unwrap();
        for node in &cluster.nodes {
            cluster
                .net
                .delay_reports(node.id, 3 * cluster.plan.spec.timing().heartbeat);
        }
        cluster.run_with_requests(Executor::now() + 2_000 * MS);
        assert!(
            !cluster.raft_status(primary).unwrap().is_leader,
            "the reports must cross the network"
        );

        let lost = |cluster: &SimulationRun| cluster.managed.as_ref().unwrap().kept.lost;
        assert_eq!(lost(cluster), 0);
        cluster.managed.as_ref().unwrap().kill_server(primary);
        // The checker compares each lost write with the reported loss.
        cluster.wait_for("a primary that lacks writes", 10_000 * MS, |cluster| {
            lost(cluster) > 0
        });
        let state = cluster.leader_state().unwrap();
        assert_eq!(
            state.redis.primary.as_ref().unwrap().node,
            cluster.nodes[replica].id
        );
        let loss = state.redis.moves.back().unwrap().loss.unwrap();
        assert!(
            loss.last.is_some(),
            "an unbounded loss would excuse every write"
        );
    });
}

/// Neither change interrupts the owner. After the first, a host that fails together with the leader
/// is replaced quickly.
#[test]
fn a_running_cluster_changes_its_profile_in_both_directions() {
    let mut plan = Plan::fixed(&[1, 2, 3, 4, 5]);
    Arc::make_mut(&mut plan.spec).profile = Profile::Wan;
    plan.network_conditions.delay_min = 5 * MS;
    plan.network_conditions.delay_max = 6 * MS;

    check(plan, |cluster| {
        let owner = cluster.wait_for_service(20_000 * MS);
        for profile in [Profile::Region, Profile::Wan, Profile::Region] {
            let interruptions = cluster.addresses.taken_over;
            cluster.change_profile(0);
            cluster.run_with_requests(Executor::now() + 8_000 * MS);
            assert!(
                cluster
                    .nodes
                    .iter()
                    .all(|node| node.raft().unwrap().timing() == Timing::of(profile))
            );
            assert_eq!(cluster.addresses.taken_over, interruptions);
        }

        let leader = cluster.some_leader().unwrap().0.node();
        for lost in [leader, cluster.nodes[owner].id] {
            for other in &cluster.nodes {
                cluster.net.cut(lost, other.id, true);
                cluster.net.cut(other.id, lost, true);
            }
        }

        let former = cluster.answering();
        cluster.wait_for("another owner", 1_500 * MS, |cluster| {
            cluster.answering().is_some_and(|it| Some(it) != former)
        });
    });
}

/// With the heartbeat of `region`, these nodes could elect no leader that takes the change back.
#[test]
fn a_profile_for_a_shorter_distance_can_be_undone() {
    let mut plan = Plan::fixed(&[1, 3, 5]);
    Arc::make_mut(&mut plan.spec).profile = Profile::Wan;
    plan.network_conditions.delay_min = 60 * MS;
    plan.network_conditions.delay_max = 61 * MS;

    check(plan, |cluster| {
        cluster.wait_for_service(30_000 * MS);
        for profile in [Profile::Region, Profile::Wan] {
            cluster.change_profile(0);
            cluster.run_with_requests(Executor::now() + 10_000 * MS);
            assert_eq!(
                cluster
                    .leader_state()
                    .unwrap()
                    .spec
                    .as_ref()
                    .unwrap()
                    .profile,
                profile
            );
        }
    });
}

/// The founder loses its disk during the first election, or just after another node has stored the
/// first entry.
#[test]
fn a_founder_without_its_disk_leaves_one_cluster() {
    for (node_with_log, elections) in [(0, 0), (1, 1)] {
        check(Plan::fixed(&[1, 3, 5]), |cluster| {
            while !cluster.nodes[node_with_log].disk.has_log() {
                assert!(Executor::now() < 10_000 * MS, "the founding never began");
                cluster.advance(MS / 10);
            }
            assert_eq!(
                (cluster.oracle.elections, cluster.oracle.is_founded),
                (elections, false)
            );

            cluster.replace_disk(0);
            assert!(cluster.has_restarted_founding && !cluster.nodes[0].disk.has_log());
            cluster.wait_for("the founding", 20_000 * MS, |cluster| {
                cluster.oracle.is_founded
            });
        });
    }
}

/// No probe shows a standby's black hole. The move to it must use up neither the attempt for
/// failing probes nor the breaker.
#[test]
fn an_address_leaves_a_black_hole_after_a_lost_route() {
    let mut plan = Plan::fixed(&[1, 2, 3, 4, 5]);
    Arc::make_mut(&mut plan.spec).policy.failovers_max = 1;
    check(plan, |cluster| {
        assert_eq!(cluster.wait_for_service(10_000 * MS), 0);
        cluster.run_with_requests(Executor::now() + 3_000 * MS);
        cluster.nodes[0].kernel.obstruct(Some(Obstacle::NoRoute));
        let ip = cluster.plan.spec.floating_ips[0].name.clone();
        cluster.wait_for("the first move", 5_000 * MS, |cluster| {
            cluster.reached_node(&ip) > Some(0)
        });

        let standby = cluster.reached_node(&ip).unwrap();
        cluster.nodes[standby]
            .kernel
            .obstruct(Some(Obstacle::BlackHole));
        assert!(![0, standby].contains(&cluster.wait_for_service(12_000 * MS)));
    });
}

/// Only the witness probes through the router. Its replacement has never reached the address.
#[test]
fn a_new_witness_makes_no_headline_good_while_clients_fail() {
    check(Plan::fixed(&[1, 3, 5]), |cluster| {
        let owner = cluster.wait_for_service(10_000 * MS);
        cluster.run_with_requests(Executor::now() + 3_000 * MS);
        assert_eq!(cluster.headline_severity(), Some(Severity::Good));

        cluster.replace_disk(2);
        cluster.nodes[owner]
            .kernel
            .obstruct(Some(Obstacle::GatewayDrops));

        // Traffic of the last two seconds still confirms the way through the router.
        cluster.run_with_requests(Executor::now() + 2_100 * MS);
        cluster.wait_for("the replacement", 10_000 * MS, |cluster| {
            cluster.replacement.is_none()
        });
        for _ in 0..20 {
            assert_ne!(cluster.headline_severity(), Some(Severity::Good));
        }
    });
}

/// With `lan`, the delay of a move is shorter than the time that the probes of a standby's own
/// address need for a verdict.
#[test]
fn a_port_that_closes_at_all_hosts_moves_nothing() {
    for obstacle in [Obstacle::LastPortDropped, Obstacle::PortDropped] {
        check(
            Plan {
                host_probes: HostProbes::Refused,
                ..Plan::fixed(&[1, 3, 5])
            },
            |cluster| {
                cluster.wait_for_service(10_000 * MS);
                cluster.run_with_requests(Executor::now() + 3_000 * MS);
                cluster.nodes[..2]
                    .iter()
                    .for_each(|node| node.kernel.obstruct(Some(obstacle)));
                cluster.run_with_requests(Executor::now() + 10_000 * MS);
                assert_eq!(
                    cluster.leader_state().unwrap().history.len(),
                    1,
                    "{obstacle:?}"
                );
                assert_eq!(cluster.headline_severity(), Some(Severity::Critical));
            },
        );
    }
}

#[test]
fn an_address_leaves_a_site_whose_hosts_cannot_hold_it() {
    check(Plan::fixed(&[1, 2, 3, 4, 5]), |cluster| {
        let first = cluster.wait_for_service(10_000 * MS);
        cluster.run_with_requests(Executor::now() + 3_000 * MS);
        cluster.obstruct(first, Obstacle::AddressRejected);
        cluster.wait_for("the move", 1_000 * MS, |cluster| cluster.is_moving(first));
        let last = cluster.wait_for_service(10_000 * MS);
        assert_ne!(
            cluster.plan.spec.nodes[last].site,
            cluster.plan.spec.nodes[first].site
        );
    });
}

/// The second owner fails too, so the address waits for the first one's back-off. The liveness rule
/// checks the whole time.
#[test]
fn an_address_returns_when_the_back_off_ends() {
    check(
        Plan {
            ask_every: Duration::from_millis(500),
            ..Plan::fixed(&[1, 3, 5])
        },
        |cluster| {
            assert_eq!(cluster.wait_for_service(10_000 * MS), 0);
            cluster.nodes[0]
                .kernel
                .obstruct(Some(Obstacle::NoUpstreams));
            assert_eq!(cluster.wait_for_service(10_000 * MS), 1);

            let moved_at = Executor::now();
            cluster.nodes[0].kernel.obstruct(None);
            cluster.nodes[1]
                .kernel
                .obstruct(Some(Obstacle::NoUpstreams));
            assert_eq!(cluster.wait_for_service(70_000 * MS), 0);
            assert!(Executor::now() - moved_at > 55_000 * MS);
        },
    );
}

/// The witness alone cannot locate this fault, and would need a minute.
#[test]
fn a_probe_target_shows_a_dropped_owner_within_seconds() {
    check(
        Plan {
            host_probes: HostProbes::OnlyTarget,
            ..Plan::fixed(&[1, 3, 5])
        },
        |cluster| {
            assert_eq!(cluster.wait_for_service(10_000 * MS), 0);
            cluster.run_with_requests(Executor::now() + 3_000 * MS);
            cluster.nodes[0]
                .kernel
                .obstruct(Some(Obstacle::GatewayDrops));
            assert_eq!(cluster.wait_for_service(7_500 * MS), 1);
        },
    );
}

/// Every node with a driver has a routed address bound. An excluded owner must serve until the
/// route has left it.
#[test]
fn only_the_sites_of_a_routed_address_carry_it() {
    let mut plan = Plan::fixed(&[1, 3, 5]);
    let spec = Arc::make_mut(&mut plan.spec);
    let ip = &mut spec.floating_ips[0];
    ip.provider = ProviderKind::Ovh;
    ip.address = Some([203, 0, 113, 10].into());
    ip.sites = vec!["gra".parse().unwrap()];

    let ip = ip.name.clone();
    spec.nodes
        .iter_mut()
        .for_each(|node| node.provider_server = ServerName::new(format!("ns-{}", node.id)).ok());

    check(plan, |cluster| {
        let holders = |cluster: &SimulationRun| {
            [0, 1].map(|node| {
                cluster.nodes[node]
                    .running()
                    .unwrap()
                    .context
                    .ip_driver
                    .of(&ip)
                    .is_some()
            })
        };
        assert_eq!(
            (cluster.wait_for_service(10_000 * MS), holders(cluster)),
            (0, [true, false])
        );

        Arc::make_mut(&mut cluster.plan.spec).floating_ips[0].sites = vec!["sbg".parse().unwrap()];
        let change = OperatorAction::Propose(Command::ApplySpec {
            spec: Arc::clone(&cluster.plan.spec),
        });
        let (_, controller, process) = cluster.some_leader().unwrap();
        drop(spawn(process, async move {
            drop(operate(&controller, change).await);
        }));
        cluster.provider.slow_down(Duration::from_secs(3));
        cluster.wait_for("the new route", 10_000 * MS, |cluster| {
            let is_routed_away =
                cluster.provider.routing(&ip).unwrap().to == Some(cluster.nodes[1].id);
            assert!(
                is_routed_away || holders(cluster)[0],
                "the route leads to a host without the address"
            );
            is_routed_away
        });
        cluster.wait_for("the withdrawal", 5_000 * MS, |cluster| {
            holders(cluster) == [false, true]
        });
    });
}
