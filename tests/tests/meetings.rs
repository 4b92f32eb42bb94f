//! A meeting ends only with its instance: 12 logged-in participants with real Socket.IO clients, on
//! the strict sample server, in a cluster with production timings. The instances read the output of
//! `twinsite render config-js`.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test's helpers end the test, and print measurements"
)]

mod browsers;

use browsers::{Browsers, Participant, SOON, are_together};
use serde_json::Value;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;
use tokio::time::sleep;
use twinsite_drill::process_name::ProcessName;
use twinsite_drill::scenario::topology::{ClusterShape, StoreChoice};
use twinsite_lab::process::{ClusterOptions, Launcher, MeetingProgram};
use twinsite_model::Profile;
use twinsite_model::spec::ProbeKind;
use twinsite_tests::{
    RedisClient, SocketIo, TestCluster, count, is_strict, owner, program, require, time_limit,
    wait_until,
};

const PARTICIPANTS: usize = 12;
const ROOMS: usize = 4;

/// Held during busy and timed steps. The clusters share one machine, and would otherwise measure
/// each other's load.
static PROCESSORS: Mutex<()> = Mutex::const_new(());

/// Socket.IO versions, probe and size of one cluster.
#[derive(Debug, Clone, Copy)]
struct Setup {
    name: &'static str,
    server: &'static str,
    clients: &'static str,
    probe: ProbeKind,
    instances_per_site: u8,
}

const SETUPS: [Setup; 3] = [
    Setup {
        name: "version 4",
        server: "4",
        clients: "4",
        probe: ProbeKind::SocketIo,
        instances_per_site: 2,
    },
    Setup {
        name: "version 2",
        server: "2",
        clients: "2",
        probe: ProbeKind::SocketIo,
        instances_per_site: 2,
    },
    // The worst case: the probe fails when Redis does, and a site has only one instance.
    Setup {
        name: "/health",
        server: "4",
        clients: "2,4",
        probe: ProbeKind::Http,
        instances_per_site: 1,
    },
];

/// Renders an instance's configuration with the `node.toml` of its site, and starts the instance.
const START_INSTANCE: &str = r#"
for word; do
  case $option in --name) name=$word;; --announced-file) root=${word%/announced/*};; esac
  option=$word
done
"$0" render config-js "$name" --config "$root/${name%%-*}-1/node.toml" > "$root/$name/config.js" || exit
COOKIE_SECRET=tests exec "$@" --config "$root/$name/config.js"
"#;

struct Service {
    name: &'static str,
    browsers: Browsers,
    lab: TestCluster,
}

impl Service {
    async fn start(programs: &SocketIo, setup: Setup) -> Self {
        let _turn = PROCESSORS.lock().await;
        let Setup {
            name,
            server,
            clients,
            probe,
            instances_per_site,
        } = setup;

        let line = format!(
            "sh -c '{START_INSTANCE}' '{}' {} --socket-io {server}",
            program().display(),
            programs.meeting()
        );
        let meeting = MeetingProgram::Other {
            words: line.parse().unwrap(),
            folder: std::env::temp_dir(),
        };

        let lab = TestCluster::start_as(ClusterOptions {
            launcher: Launcher {
                meeting,
                ..Launcher::new(program())
            },
            directory: None,
            profile: Profile::Wan,
            shape: ClusterShape {
                nodes_per_site: 1,
                instances_per_site,
                https: true,
                managed_redis: true,
                probe,
                ..ClusterShape::default()
            },
            store: StoreChoice::Embedded,
            lab: None,
        })
        .await;

        let mut service = Self {
            name,
            browsers: Browsers::start(programs, &lab, clients),
            lab,
        };
        service.wait_until_healthy();

        for number in 0..PARTICIPANTS {
            service
                .browsers
                .run(&format!("join room-{}", number * ROOMS / PARTICIPANTS));
        }
        assert!(
            service
                .browsers
                .sync_message()
                .iter()
                .all(|one| one.announced.is_some())
        );
        service
    }

    fn wait_until_healthy(&self) {
        self.lab.redis_pair();
        wait_until("the cluster is healthy", SOON, || {
            self.lab.is_ready_for_moves()
        });
    }

    fn status(&self) -> Value {
        self.lab.wait("a quorum", SOON, |_| true)
    }

    /// The participants and the token of the address, in a healthy cluster.
    fn snapshot(&mut self) -> (Vec<Participant>, Value) {
        self.wait_until_healthy();
        (
            self.browsers.sync_message(),
            self.status()["floating_ips"][0]["owner"]["token"].clone(),
        )
    }

    /// Asserts that a fault closes no WebSocket, loses no login and moves no address.
    async fn survives(&mut self, what: &str, fault: impl AsyncFnOnce(&mut Self)) {
        let before = self.snapshot();
        fault(self).await;
        assert_eq!(self.snapshot(), before, "{what}");
        println!("{}: {what}: survived", self.name);
    }

    fn redis_servers(&self) -> Vec<ProcessName> {
        self.lab
            .cluster
            .layout()
            .managed_servers()
            .map(|(node, _)| ProcessName::ManagedRedis(node.name.clone()))
            .collect()
    }

    /// The instance of the first room.
    fn instance(&mut self) -> String {
        self.browsers.run("state")[0].instance.clone().unwrap()
    }

    async fn kill_redis(&mut self) {
        self.lab
            .cluster
            .kill_all(&self.redis_servers())
            .await
            .unwrap();
        sleep(Duration::from_secs(20)).await;
        self.browsers.sync_message();
        self.lab.start_missing();
    }

    async fn freeze_redis(&mut self) {
        for server in self.redis_servers() {
            self.lab.cluster.freeze(&server).unwrap();
        }
        sleep(Duration::from_secs(15)).await;
        self.browsers.sync_message();
        for server in self.redis_servers() {
            self.lab.cluster.thaw(&server).unwrap();
        }
    }

    /// Freezes an instance for 5 s. A newcomer arrives while it is unhealthy, and must not take the
    /// room away.
    fn freeze_instance(&mut self) {
        let name = self.instance();
        let start = Instant::now();
        let process = ProcessName::Instance(name.parse().unwrap());
        self.lab.cluster.freeze(&process).unwrap();
        self.lab.wait("the instance is late", SOON, |status| {
            let mut upstreams = status["upstreams"].as_array().unwrap().iter();
            upstreams.any(|one| {
                one["name"] == *name
                    && one["verdict"] == "unhealthy"
                    && one["evidence"].to_string().contains("late")
            })
        });

        std::thread::scope(|scope| {
            scope.spawn(|| self.browsers.run("join room-0"));
            std::thread::sleep(Duration::from_secs(5).saturating_sub(start.elapsed()));
            self.lab.cluster.thaw(&process).unwrap();
        });
        self.browsers.sync_message();
        self.browsers.run("leave");
    }

    async fn restart_node(&mut self, node: &str) {
        let incarnation = |status: &Value| {
            let mut nodes = status["nodes"].as_array().unwrap().iter();
            nodes
                .find(|one| one["name"] == node && one["heard"] == true)
                .map(|one| one["incarnation"].clone())
        };
        let before = incarnation(&self.status());
        for process in [ProcessName::Node, ProcessName::Guardian] {
            self.lab
                .cluster
                .terminate(&process(node.parse().unwrap()))
                .await
                .unwrap();
        }

        self.lab.start_missing();
        self.lab.wait("the node is back", SOON, |status| {
            incarnation(status).is_some() && incarnation(status) != before
        });
    }

    /// Restarts every node as the guide describes: the owner last, right after a switchover.
    async fn upgrade(&mut self) {
        let _turn = PROCESSORS.lock().await;
        let former = owner(&self.status()).unwrap();
        let (site, standby) = if former == "gra-1" {
            ("sbg", "sbg-1")
        } else {
            ("gra", "gra-1")
        };
        for node in ["wit-1", standby] {
            self.survives("restart of a node without the address", async |service| {
                service.restart_node(node).await;
            })
            .await;
        }

        let before = self.browsers.sync_message();
        self.lab.ask(&["switchover", "--to", site]).assert_success();
        let token = self.status()["floating_ips"][0]["owner"]["token"].clone();
        self.restart_node(&former).await;

        // Polling the cluster starts many processes, which would slow the browsers down.
        self.browsers.sync_message();
        let (after, token_after) = self.snapshot();
        assert_eq!(token_after, token);

        for (before, after) in before.iter().zip(&after) {
            assert_eq!(
                (&after.meeting, after.disconnects),
                (&before.meeting, before.disconnects + 1)
            );
        }

        let longest = after.iter().map(|one| one.absence_ms).max().unwrap();
        println!(
            "{}: switchover and restart: all back after {longest} ms",
            self.name
        );
        assert!(
            Duration::from_millis(longest) <= time_limit(Duration::from_secs(2)),
            "{after:?}"
        );
    }

    async fn log_in_20_times(&mut self) {
        let _turn = PROCESSORS.lock().await;
        for number in 0..20 {
            self.browsers
                .run(&format!("login {}", number % PARTICIPANTS));
            self.browsers
                .wait("the login reaches its meeting", SOON, are_together);
        }
        println!("{}: 20 logins reached their meetings", self.name);
    }

    /// Number of sessions in Redis.
    fn sessions(&self) -> usize {
        let primary = self.lab.redis_pair();
        let (_, address) = self
            .lab
            .cluster
            .layout()
            .managed_servers()
            .find(|(node, _)| node.name == primary)
            .unwrap();
        RedisClient::connect(address)
            .unwrap()
            .ask(&["DBSIZE"])
            .unwrap()[1..]
            .parse()
            .unwrap()
    }

    /// Kills or permanently freezes an instance, and waits until its participants are together
    /// elsewhere.
    async fn lose_instance(&mut self, hangs: bool, limit: Duration) {
        self.snapshot();
        let name = self.instance();
        let start = Instant::now();
        let process = ProcessName::Instance(name.parse().unwrap());
        if hangs {
            self.lab.cluster.freeze(&process)
        } else {
            self.lab.cluster.kill(&process).await
        }
        .unwrap();
        self.browsers.wait("all are together again", limit, |all| {
            are_together(all) && all.iter().all(|one| one.instance.as_ref() != Some(&name))
        });

        let fault = if hangs { "hung" } else { "killed" };
        println!(
            "{}: instance {fault}: all together after {} ms",
            self.name,
            start.elapsed().as_millis()
        );
        self.lab.cluster.kill(&process).await.unwrap();
        self.lab.start_missing();
    }
}

/// Runs a test with the setup named `sample`. A strict run takes all setups concurrently, because
/// the clusters mostly wait.
fn with_setups(sample: &str, test: impl AsyncFn(&mut Service) + Sync) {
    let Some(programs) = SocketIo::installed() else {
        return;
    };
    if require("redis-server").is_none() {
        return;
    }

    let programs = &programs;
    let test = &test;
    std::thread::scope(|scope| {
        for setup in SETUPS
            .into_iter()
            .filter(|setup| is_strict() || setup.name == sample)
        {
            let run = move || {
                let runtime = tokio::runtime::Runtime::new().unwrap();
                runtime.block_on(async { test(&mut Service::start(programs, setup).await).await });
            };
            std::thread::Builder::new()
                .name(setup.name.to_owned())
                .spawn_scoped(scope, run)
                .unwrap();
        }
    });
}

#[test]
fn meetings_survive_redis_outages_upgrades_and_short_freezes() {
    with_setups(SETUPS[2].name, async |service| {
        for _ in 0..count("TWINSITE_ROUNDS", 1) {
            service.log_in_20_times().await;
            let sessions = service.sessions();
            service
                .survives("instance frozen for 5 s", async |service| {
                    service.freeze_instance();
                })
                .await;
            assert_eq!(
                service.sessions(),
                sessions + 1,
                "only the newcomer creates a session"
            );

            service.upgrade().await;
            service
                .survives("both Redis servers killed for 20 s", Service::kill_redis)
                .await;
            service
                .survives("both Redis servers frozen for 15 s", Service::freeze_redis)
                .await;
        }
    });
}

#[test]
fn meetings_of_a_lost_instance_continue_together_elsewhere() {
    with_setups(SETUPS[1].name, async |service| {
        for _ in 0..count("TWINSITE_ROUNDS", 1) {
            let turn = PROCESSORS.lock().await;
            service.lose_instance(false, Duration::from_secs(5)).await;
            service.wait_until_healthy();
            drop(turn);
            service.lose_instance(true, Duration::from_secs(65)).await;
        }
    });
}
