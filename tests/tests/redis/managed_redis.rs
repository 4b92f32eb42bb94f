//! The managed Redis, through the hosts' endpoints, while servers are killed, frozen, switched and
//! cut off. No command hangs, no acknowledged write is lost, and two servers are never used
//! concurrently.

use parking_lot::Mutex;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use twinsite_drill::process_name::ProcessName;
use twinsite_lab::layout::NodeLayout;
use twinsite_lab::wan;
use twinsite_model::spec::HumanDuration;
use twinsite_model::{NodeName, Profile, SiteName, Timing};
use twinsite_tests::{
    REDIS_COMMAND_TIMEOUT, RedisClient, TestCluster, count, is_strict, profile, retry, run,
    time_limit, wait_until,
};

const SOON: Duration = Duration::from_secs(20);
/// Tolerance on top of the endpoints' timeout.
const ON_TOP: Duration = Duration::from_millis(100);
/// Keeps a server busy for as many seconds as its argument says.
const SLOW_SCRIPT: &str = "local function now() local time = redis.call('TIME') \
     return time[1] + time[2] / 1e6 end \
     local limit = now() + ARGV[1] while now() < limit do end return 'done'";

/// Number of the next key. A key of an earlier round would hide a lost write.
static SEQUENCE: AtomicU64 = AtomicU64::new(0);

/// Returns the pause between two writes of a client. A lease lasts for at least 60 of them.
fn pause() -> Duration {
    Duration::from_millis(if is_strict() { 5 } else { 20 })
}

/// Clients on every host that write keys and read each other's.
struct Clients {
    stop: Arc<AtomicBool>,
    /// The keys whose writes were acknowledged.
    written: Arc<Mutex<Vec<String>>>,
    /// The keys that a read did not find after that.
    missed: Arc<Mutex<Vec<String>>>,
    errors: Arc<AtomicU64>,
    threads: Vec<JoinHandle<Duration>>,
}

impl Clients {
    fn start(lab: &TestCluster) -> Self {
        let layout = lab.cluster.layout();
        let mut clients = Self {
            stop: Arc::default(),
            written: Arc::default(),
            missed: Arc::default(),
            errors: Arc::default(),
            threads: Vec::new(),
        };

        for (number, endpoint) in layout
            .nodes
            .iter()
            .filter_map(|node| layout.endpoint(node))
            .enumerate()
        {
            clients.threads.push(clients.writer(number, endpoint));
            clients.threads.push(clients.reader(endpoint));
        }
        clients
    }

    /// Waits for 200 more acknowledged writes.
    fn wait_for_writes(&self) {
        let written = || self.written.lock().len();
        let wanted = written() + 200;
        wait_until("more writes", SOON, || written() >= wanted);
    }

    /// Starts a writer, which returns its longest command latency.
    fn writer(&self, number: usize, endpoint: SocketAddr) -> JoinHandle<Duration> {
        let stop = Arc::clone(&self.stop);
        let written = Arc::clone(&self.written);

        let errors = Arc::clone(&self.errors);
        std::thread::spawn(move || {
            let mut client = RedisClient::connect(endpoint).unwrap();
            let mut longest = Duration::ZERO;
            while !stop.load(Ordering::Relaxed) {
                let key = format!("sess:{number}:{}", SEQUENCE.fetch_add(1, Ordering::Relaxed));
                let began = Instant::now();
                let answer = ask(&mut client, &["SET", &key, "{}", "EX", "3600"]);
                longest = longest.max(began.elapsed());
                if answer == "+OK" {
                    written.lock().push(key);
                } else {
                    assert!(answer.starts_with("-TRYAGAIN"), "{answer}");
                    errors.fetch_add(1, Ordering::Relaxed);
                }
                std::thread::sleep(pause());
            }
            longest
        })
    }

    fn reader(&self, endpoint: SocketAddr) -> JoinHandle<Duration> {
        let stop = Arc::clone(&self.stop);
        let written = Arc::clone(&self.written);
        let missed = Arc::clone(&self.missed);
        std::thread::spawn(move || {
            let mut client = RedisClient::connect(endpoint).unwrap();
            let mut longest = Duration::ZERO;
            while !stop.load(Ordering::Relaxed) {
                let newest = written.lock().last().cloned();
                if let Some(key) = newest {
                    let requested_at = Instant::now();
                    let answer = ask(&mut client, &["GET", &key]);
                    longest = longest.max(requested_at.elapsed());
                    if answer == "$-1" {
                        missed.lock().push(key);
                    }
                }
                std::thread::sleep(pause() * 3 / 5);
            }
            longest
        })
    }

    /// Stops the clients, and asserts that every acknowledged write is there, and always was.
    fn end(self, lab: &TestCluster, endpoint: SocketAddr) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads {
            let longest = thread.join().unwrap();
            assert!(
                longest <= time_limit(REDIS_COMMAND_TIMEOUT + ON_TOP),
                "a command took {longest:?}"
            );
        }

        let written = self.written.lock().clone();
        let mut client = RedisClient::connect(endpoint).unwrap();
        let mut lost = Vec::new();
        let mut kept = Vec::new();
        for write in written {
            let found = loop {
                let answer = ask(&mut client, &["GET", &write]);
                if !answer.starts_with("-TRYAGAIN") {
                    break answer != "$-1";
                }
            };
            if found {
                kept.push(write);
            } else {
                lost.push(write);
            }
        }

        assert!(
            kept.len() > 100,
            "hardly anything was written: {}",
            kept.len()
        );

        let shown = lab.ask(&["redis", "show", "--json"]).json();
        assert!(lost.is_empty(), "{lost:?} are lost: {shown:#}");

        let missed = self.missed.lock();
        assert!(missed.is_empty(), "another server was asked for {missed:?}");
    }
}

/// Returns the response of an endpoint, which never closes the connection.
fn ask(client: &mut RedisClient, words: &[&str]) -> String {
    client
        .ask(words)
        .unwrap_or_else(|error| panic!("{words:?}: {error}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn an_isolated_site_stops_using_its_redis_before_failover() {
    let Some(lab) = TestCluster::start_with_managed_redis().await else {
        return;
    };

    for _ in 0..count("TWINSITE_ROUNDS", 1) {
        let primary = lab.redis_pair();
        let layout = lab.cluster.layout();
        let site = layout.node(&primary).unwrap().site.clone();
        let clients = Clients::start(&lab);
        clients.wait_for_writes();
        cut_off(&lab, &site, true);
        lab.wait_for_other_primary(&primary);
        clients.wait_for_writes();
        cut_off(&lab, &site, false);
        lab.wait("every node", SOON, twinsite_tests::all_are_reporting);
        assert_ne!(lab.redis_pair(), primary, "the other site went on");

        clients.wait_for_writes();
        let errors = clients.errors.load(Ordering::Relaxed);
        clients.end(&lab, lab.endpoint("sbg-2"));
        println!("{site} cut off: {errors} errors");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_planned_redis_switch_loses_no_write() {
    let Some(lab) = TestCluster::start_with_managed_redis().await else {
        return;
    };

    for _ in 0..count("TWINSITE_ROUNDS", 1) {
        let primary = lab.redis_pair();
        let servers: Vec<_> = lab
            .cluster
            .layout()
            .managed_servers()
            .map(|(node, _)| node.name.clone())
            .collect();

        let other = servers.iter().find(|server| **server != primary).unwrap();
        let clients = Clients::start(&lab);
        clients.wait_for_writes();
        lab.ask(&["redis", "switch", other.as_str()])
            .assert_success();
        assert_eq!(lab.redis_pair(), *other);
        clients.wait_for_writes();
        assert_eq!(clients.errors.load(Ordering::Relaxed), 0);
        clients.end(&lab, lab.endpoint("gra-2"));

        let shown = lab.ask(&["redis", "show", "--json"]).json();
        assert_eq!(shown["primary"]["node"], other.as_str());
        let last = shown["moves"].as_array().unwrap().last().unwrap().clone();
        assert_eq!(
            (last["from"].as_str(), last["may_lack"].is_null()),
            (Some(primary.as_str()), true),
            "{last}"
        );

        println!(
            "{primary} to {other}: {} ms",
            last["ended_ms"].as_u64().unwrap() - last["began_ms"].as_u64().unwrap()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_waits_for_the_reports_of_a_distant_target() {
    let Some(lab) = TestCluster::start_with_managed_redis_and(Profile::Wan).await else {
        return;
    };

    let primary = lab.redis_pair();
    let site = lab.cluster.layout().node(&primary).unwrap().site.clone();
    let (target, far) = lab
        .cluster
        .layout()
        .managed_servers()
        .find(|(node, _)| node.site != site)
        .map(|(node, _)| (node.name.clone(), node.site.clone()))
        .unwrap();

    let shape = wan::LinkShape {
        delay: Duration::from_millis(80),
        ..wan::LinkShape::default()
    };
    lab.cluster.set_link(&far, &site, shape).unwrap();
    lab.cluster.set_link(&site, &far, shape).unwrap();
    lab.ask(&["members", "lead", "wit-1"]).assert_success();
    lab.ask(&["members", "lead", primary.as_str()])
        .assert_success();
    lab.ask(&["redis", "switch", target.as_str()])
        .assert_success();
    lab.wait_for_other_primary(&primary);
}

/// Disconnects or reconnects a site.
fn cut_off(lab: &TestCluster, site: &SiteName, cut: bool) {
    for other in lab
        .cluster
        .layout()
        .sites
        .iter()
        .filter(|other| *other != site)
    {
        let shape = wan::LinkShape {
            cut,
            ..wan::LinkShape::default()
        };
        lab.cluster.set_link(site, other, shape).unwrap();
        lab.cluster.set_link(other, site, shape).unwrap();
    }
}

/// An endpoint without its node queries all other nodes in turn.
#[tokio::test(flavor = "multi_thread")]
async fn an_endpoint_without_its_node_never_uses_a_second_primary_redis() {
    let Some(mut lab) = TestCluster::start_with_managed_redis().await else {
        return;
    };

    for round in 0..count("TWINSITE_ROUNDS", 1) {
        let primary = lab.redis_pair();
        let site = lab.cluster.layout().node(&primary).unwrap().site.clone();
        let other = if site.as_str() == "gra" {
            "sbg-1"
        } else {
            "gra-1"
        };
        let orphan = format!("{site}-2");
        let mut client = RedisClient::connect(lab.endpoint(&orphan)).unwrap();
        let clients = Clients::start(&lab);
        lab.cluster
            .kill(&TestCluster::node(&orphan.parse().unwrap()))
            .await
            .unwrap();
        // Every permit of its own node expires.
        std::thread::sleep(Timing::of(profile()).permit() * 3);
        assert_eq!(ask(&mut client, &["SET", "before", "1"]), "+OK");

        let fault = ["cut", "kill", "switch"][round % 3];
        match fault {
            "cut" => cut_off(&lab, &site, true),
            "kill" => lab
                .cluster
                .kill(&ProcessName::ManagedRedis(primary.clone()))
                .await
                .unwrap(),
            _ => assert_eq!(lab.ask(&["redis", "switch", other]).code, 0),
        }
        // The history must cover the change on both sides of a cut.
        lab.wait_for_other_primary(&primary);
        clients.wait_for_writes();
        cut_off(&lab, &site, false);
        assert_eq!(ask(&mut client, &["SET", "after", "1"]), "+OK");
        lab.start_missing();
        assert_eq!(lab.redis_pair().as_str(), other);
        clients.end(&lab, lab.endpoint(&orphan));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_switchover_without_redis_needs_an_override() {
    let Some(mut lab) = TestCluster::start_with_managed_redis().await else {
        return;
    };

    lab.redis_pair();
    let servers = ["gra-1", "sbg-1"].map(|node| ProcessName::ManagedRedis(node.parse().unwrap()));
    lab.cluster.kill_all(&servers).await.unwrap();
    let warning = "every participant who reconnects would be thrown out";
    wait_until("the plan objects", SOON, || {
        lab.ask(&["switchover", "--plan"]).out.contains(warning)
    });

    let refused = lab.ask(&["switchover"]);
    assert!(
        refused.code == 1 && refused.err.contains(warning),
        "{}: {}",
        refused.code,
        refused.err
    );

    let forced = ["switchover", "--override", "target-reaches-store", "--plan"];
    let plan = lab.ask(&forced).assert_success().out;
    assert!(
        plan.lines()
            .any(|line| line.contains("OVERRIDDEN") && line.contains(warning)),
        "{plan}"
    );
    lab.ask(&forced[..3]).assert_success();
}

#[tokio::test(flavor = "multi_thread")]
async fn applied_settings_reach_a_running_redis_endpoint() {
    let Some(mut lab) = TestCluster::start_with_managed_redis_and(profile()).await else {
        return;
    };
    lab.redis_pair();
    let mut client = RedisClient::connect(lab.endpoint("gra-2")).unwrap();
    lab.set_redis(|redis| {
        redis.timeout = HumanDuration(Duration::from_secs(1));
        redis.serve_stale = Some(HumanDuration(Duration::from_hours(1)));
    });
    let log = std::fs::read_to_string(
        lab.cluster
            .log(&ProcessName::Endpoint("gra-2".parse().unwrap())),
    )
    .unwrap();
    assert!(!log.contains("Permit {"), "{log}");

    ask_until(&mut client, &["SET", "sess:anna", "anna"], "+OK");
    let servers = ["gra-1", "sbg-1"].map(|node| ProcessName::ManagedRedis(node.parse().unwrap()));
    lab.cluster.kill_all(&servers).await.unwrap();
    assert_eq!(ask(&mut client, &["GET", "sess:anna"]), "anna");
    let start = Instant::now();
    assert!(ask(&mut client, &["GET", "sess:bert"]).starts_with("-TRYAGAIN"));
    assert!(
        start.elapsed() < REDIS_COMMAND_TIMEOUT,
        "{:?}",
        start.elapsed()
    );
    wait_until("both causes are shown", SOON, || {
        lab.ask(&["redis", "show"])
            .out
            .matches("connection refused; start it")
            .count()
            == 2
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_redis_password_is_named_and_its_file_needs_no_setting() {
    let Some(mut lab) = TestCluster::start_with_managed_redis().await else {
        return;
    };
    lab.redis_pair();
    for (_, address) in lab.cluster.layout().managed_servers() {
        let mut server = RedisClient::connect(address).unwrap();
        assert_eq!(
            ask(&mut server, &["CONFIG", "SET", "requirepass", "secret"]),
            "+OK"
        );
        ask(&mut server, &["CLIENT", "KILL", "TYPE", "normal"]);
    }
    let remedy = "put its password into credentials/redis.password";
    for command in [&["redis", "show"][..], &["status"]] {
        let names_cause = |line: &&str| line.contains("UNUSABLE") && line.contains(remedy);
        wait_until("the cause is shown", SOON, || {
            lab.ask(command).out.lines().filter(names_cause).count() == 2
        });
    }
    let config = lab.cluster.directory().join("gra-1/node.toml");
    let check = || run(&["check", "--config", config.to_str().unwrap()]);
    assert!(
        check().code != 0 && check().out.contains(remedy),
        "{:?}",
        check()
    );

    for node in ["gra-1", "sbg-1"] {
        let folder = lab.cluster.directory().join(node).join("credentials");
        std::fs::create_dir(&folder).unwrap();
        std::fs::write(folder.join("redis.password"), "secret\n").unwrap();
        for process in [ProcessName::Node, ProcessName::Endpoint] {
            lab.cluster
                .terminate(&process(node.parse().unwrap()))
                .await
                .unwrap();
        }
    }
    lab.start_missing();
    lab.redis_pair();
    assert!(!check().out.contains("Redis"), "{:?}", check());
}

/// Connects directly to the server on a node's host.
fn server(lab: &TestCluster, node: &NodeName) -> RedisClient {
    let (_, address) = lab
        .cluster
        .layout()
        .managed_servers()
        .find(|(host, _)| host.name == *node)
        .unwrap();
    RedisClient::connect(address).unwrap()
}

/// Makes a server append to `/dev/full`, which rejects every write as a full disk does. Returns the
/// links that lead there.
pub(super) fn fill_disk(server: &mut RedisClient) -> Vec<PathBuf> {
    assert_eq!(ask(server, &["CONFIG", "GET", "dir"]), "*2");
    assert_eq!(server.receive().unwrap(), "dir");
    let folder = Path::new(&server.receive().unwrap()).join("appendonlydir");
    ask_until(server, &["INFO"], "aof_rewrite_in_progress:0");

    // A rewrite opens the file with the next number. Files with smaller numbers are never opened
    // again.
    let files = (1..200).map(|number| folder.join(format!("appendonly.aof.{number}.incr.aof")));
    let links: Vec<_> = files.filter(|file| !file.exists()).collect();
    for link in &links {
        std::os::unix::fs::symlink("/dev/full", link).unwrap();
    }
    assert!(ask(server, &["BGREWRITEAOF"]).starts_with('+'));
    links
}

fn wait_for_warning(lab: &TestCluster, node: &NodeName, text: &str) {
    let line = format!("the Redis beside {node}: {text}");
    wait_until(&line, SOON, || {
        lab.ask(&["redis", "show"]).out.contains(&line)
    });

    let has_alarm = |host: &NodeName| {
        let log = std::fs::read_to_string(lab.cluster.log(&TestCluster::node(host))).unwrap();
        log.lines()
            .any(|line| line.contains("redis-impaired") && line.contains(text))
    };
    wait_until("an alarm", SOON, || {
        lab.cluster
            .layout()
            .nodes
            .iter()
            .any(|host| has_alarm(&host.name))
    });
}

/// Repeats a command until its response contains `wanted`, and returns the time that this took.
fn ask_until(client: &mut RedisClient, words: &[&str], wanted: &str) -> Duration {
    let began = Instant::now();
    retry(wanted, SOON, || {
        let answer = ask(client, words);
        if answer.contains(wanted) {
            Ok(began.elapsed())
        } else {
            Err(answer)
        }
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn full_memory_raises_an_alarm_and_a_full_disk_changes_the_primary() {
    let Some(lab) = TestCluster::start_with_managed_redis_and(Profile::Wan).await else {
        return;
    };
    let primary = lab.redis_pair();
    let mut direct = server(&lab, &primary);
    let mut client = RedisClient::connect(lab.endpoint("gra-2")).unwrap();
    let changes = || {
        lab.ask(&["redis", "show", "--json"]).json()["moves"]
            .as_array()
            .unwrap()
            .clone()
    };
    let before = changes().len();
    ask_until(&mut client, &["SET", "sess:anna", "anna"], "+OK");

    assert_eq!(
        ask(&mut direct, &["CONFIG", "SET", "maxmemory", "1"]),
        "+OK"
    );
    assert!(ask(&mut client, &["SET", "a", "b"]).starts_with("-OOM"));
    wait_for_warning(&lab, &primary, "it has reached `maxmemory`");
    assert_eq!(changes().len(), before);
    assert_eq!(
        ask(&mut direct, &["CONFIG", "SET", "maxmemory", "256mb"]),
        "+OK"
    );

    fill_disk(&mut direct);
    ask_until(&mut client, &["SET", "a", "b"], "-MISCONF");
    println!(
        "full disk: writes succeed after {:?}",
        ask_until(&mut client, &["SET", "sess:bert", "bert"], "+OK")
    );
    wait_for_warning(&lab, &primary, "it cannot write to its disk");
    assert_eq!(ask(&mut client, &["GET", "sess:anna"]), "anna");
    assert_eq!(ask(&mut client, &["EXISTS", "twinsite:probe"]), ":0");
    // The old primary still replicates.
    ask_until(&mut direct, &["GET", "sess:bert"], "bert");
    let changes = changes();
    assert!(
        changes.len() == before + 1 && changes[before]["may_lack"].is_null(),
        "{changes:?}"
    );
}

/// Starts a cluster whose primary is not at the owner's site. Returns it with the owner and the
/// primary's node.
async fn start_apart() -> Option<(TestCluster, NodeLayout, NodeLayout)> {
    let lab = TestCluster::start_with_managed_redis_and(Profile::Wan).await?;
    let layout = lab.cluster.layout();
    let owner = twinsite_tests::owner(&lab.status().unwrap()).unwrap();
    let owner = layout.node(&owner.parse().unwrap()).unwrap().clone();
    let far = layout
        .managed_servers()
        .find(|(node, _)| node.site != owner.site)
        .unwrap()
        .0
        .clone();

    lab.redis_pair();
    lab.ask(&["redis", "switch", far.name.as_str()])
        .assert_success();
    wait_until("the primary is at the other site", SOON, || {
        lab.redis_pair() == far.name
    });
    Some((lab, owner, far))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_script_keeps_the_primary_and_an_endless_one_does_not() {
    let Some((lab, _, far)) = start_apart().await else {
        return;
    };
    let token = || lab.ask(&["redis", "show", "--json"]).json()["primary"]["token"].clone();
    let before = token();

    // The server is silent for five seconds, and then replies `BUSY`.
    let mut direct = server(&lab, &far.name);
    assert_eq!(ask(&mut direct, &["EVAL", SLOW_SCRIPT, "0", "8"]), "done");
    assert_eq!(lab.redis_pair(), far.name);
    assert_eq!(token(), before);

    let endless = std::thread::spawn(move || direct.ask(&["EVAL", SLOW_SCRIPT, "0", "100"]));
    lab.wait_for_other_primary(&far.name);
    assert_eq!(
        ask(&mut server(&lab, &far.name), &["SCRIPT", "KILL"]),
        "+OK"
    );
    endless.join().unwrap().unwrap();
    assert_ne!(lab.redis_pair(), far.name);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_node_waits_for_a_slow_script() {
    let Some((mut lab, _, far)) = start_apart().await else {
        return;
    };
    let mut direct = server(&lab, &far.name);
    let slow = std::thread::spawn(move || ask(&mut direct, &["EVAL", SLOW_SCRIPT, "0", "4.5"]));
    wait_until("a busy primary", SOON, || {
        lab.ask(&["redis", "show"]).out.contains("it is busy")
    });

    lab.cluster
        .terminate(&TestCluster::node(&far.name))
        .await
        .unwrap();
    assert_eq!(slow.join().unwrap(), "done");
    lab.wait_for_other_primary(&far.name);
    let shown = lab.ask(&["redis", "show", "--json"]).json();
    let last = shown["moves"].as_array().unwrap().last().unwrap();
    assert!(last["may_lack"].is_null(), "{shown:#}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_switch_is_shown_by_exit_code_and_history() {
    let Some((lab, owner, far)) = start_apart().await else {
        return;
    };
    let forbid = ["ACL", "SETUSER", "default", "-failover"];
    assert_eq!(ask(&mut server(&lab, &far.name), &forbid), "+OK");

    let target = format!("{}-1", owner.site);
    let failed = retry("an accepted switch", SOON, || {
        let output = lab.ask(&["redis", "switch", &target]);
        if output.err.contains("cannot become primary now") {
            Err(output.err)
        } else {
            Ok(output)
        }
    });
    assert!(
        failed.code == 1 && failed.err.contains("did not take over"),
        "{failed:?}"
    );
    let shown = lab.ask(&["redis", "show"]).out;
    assert_eq!(shown.matches("ABANDONED").count(), 1, "{shown}");
}

/// The witness leads, so it reaches the nodes of both sites during the cut.
fn cut_between(lab: &TestCluster, one: &SiteName, other: &SiteName) {
    // After a while in a whole network, a witness would pass the leadership on.
    lab.ask(&["members", "lead", "wit-1"]).assert_success();
    for (from, to) in [(one, other), (other, one)] {
        lab.cluster
            .set_link(
                from,
                to,
                wan::LinkShape {
                    cut: true,
                    ..wan::LinkShape::default()
                },
            )
            .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_primary_moves_to_the_owner_when_the_sites_are_cut() {
    let Some((lab, owner, far)) = start_apart().await else {
        return;
    };
    let mut client = RedisClient::connect(lab.endpoint(owner.name.as_str())).unwrap();
    ask_until(&mut client, &["SET", "sess:anna", "anna"], "+OK");

    ask_until(
        &mut server(&lab, &format!("{}-1", owner.site).parse().unwrap()),
        &["GET", "sess:anna"],
        "anna",
    );
    cut_between(&lab, &owner.site, &far.site);
    println!(
        "sites cut: writes succeed after {:?}",
        ask_until(&mut client, &["SET", "a", "b"], "+OK")
    );
    assert_eq!(ask(&mut client, &["GET", "sess:anna"]), "anna");
    wait_for_warning(
        &lab,
        &far.name,
        &format!("{}-1 does not reach it", owner.site),
    );
    let shown = lab.ask(&["redis", "show", "--json"]).json();
    let why = shown["moves"].as_array().unwrap().last().unwrap()["why"]
        .as_str()
        .unwrap();
    assert_eq!(
        why,
        format!(
            "the primary is impaired: the endpoint on {} does not reach it",
            owner.name
        )
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cut_loses_no_key_to_an_empty_replica() {
    /// Longer than the takeover by a replica that is in step.
    const CUT: Duration = Duration::from_secs(12);
    let Some((mut lab, owner, far)) = start_apart().await else {
        return;
    };
    let near: NodeName = format!("{}-1", owner.site).parse().unwrap();
    let mut client = RedisClient::connect(lab.endpoint(owner.name.as_str())).unwrap();
    let keys: Vec<_> = (0..269).map(|number| format!("sess:{number}")).collect();
    for key in &keys {
        ask_until(&mut client, &["SET", key, "{}"], "+OK");
    }
    // The replica gets a new disk, and the primary keeps it waiting for a copy.
    let delay_copies = |lab: &TestCluster, seconds| {
        for (key, value) in [
            ("repl-diskless-sync", "yes"),
            ("repl-diskless-sync-delay", seconds),
        ] {
            assert_eq!(
                ask(&mut server(lab, &far.name), &["CONFIG", "SET", key, value]),
                "+OK"
            );
        }
    };
    delay_copies(&lab, "3600");
    lab.cluster
        .kill(&ProcessName::ManagedRedis(near.clone()))
        .await
        .unwrap();
    let folder = lab.cluster.directory().join(near.as_str()).join("redis");
    std::fs::remove_dir_all(&folder).unwrap();
    std::fs::create_dir(&folder).unwrap();
    lab.start_missing();
    wait_until("an empty replica", SOON, || {
        lab.ask(&["redis", "show"]).out.contains("NOT CONNECTED")
    });

    cut_between(&lab, &owner.site, &far.site);
    let began = Instant::now();
    let mut has_alarm = false;
    let choice =
        format!("stop that primary and discard its data with `twinsite redis switch {near}`");
    retry("an alarm or a takeover", CUT + SOON, || {
        let status = lab.ask(&["status"]).out;
        has_alarm |= status.contains(&choice);
        let is_over =
            ask(&mut client, &["SET", "a", "b"]) == "+OK" || (has_alarm && began.elapsed() >= CUT);
        is_over.then_some(()).ok_or(status)
    });
    println!("the cut lasted {:?}", began.elapsed());
    lab.cluster.heal_links().unwrap();
    delay_copies(&lab, "0");
    lab.redis_pair();
    let exists: Vec<_> = ["EXISTS"]
        .into_iter()
        .chain(keys.iter().map(String::as_str))
        .collect();
    for node in [&far.name, &near] {
        assert_eq!(
            ask(&mut server(&lab, node), &exists),
            ":269",
            "keys beside {node}"
        );
    }
    assert!(has_alarm);
}

#[test]
fn the_silent_loss_of_the_standby_fails_no_command() {
    let Some(lab) = super::fixture::RedisLab::start() else {
        return;
    };
    let primary = lab.settle();
    let standby = lab.other(&primary);
    let [mut writer, mut reader] = [(); 2].map(|()| lab.endpoints[&primary].connect());

    for leader in [&primary, &standby] {
        lab.test
            .ask(&["members", "lead", leader.as_str()])
            .assert_success();
        lab.cut(|from, _| *from == standby);

        let longest = |client: &mut RedisClient, command| {
            let began = Instant::now();
            let mut longest = Duration::ZERO;
            while began.elapsed() < Duration::from_secs(6) {
                let sent = Instant::now();
                assert!(ask(client, &[command, "n"]).starts_with(':'));
                longest = longest.max(sent.elapsed());
                std::thread::sleep(pause());
            }
            longest
        };
        let (write, read) = std::thread::scope(|scope| {
            let read = scope.spawn(|| longest(&mut reader, "EXISTS"));
            (longest(&mut writer, "INCR"), read.join().unwrap())
        });
        println!("{leader} led: a write took {write:?}, and a read {read:?}");
        assert!(write <= time_limit(Duration::from_secs(3)));

        lab.heal();
        assert_eq!(lab.settle(), primary);
    }
}

mod sample {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn sessions_survive_every_redis_fault() {
        let Some(mut lab) = TestCluster::start_with_managed_redis().await else {
            return;
        };

        for round in 0..count("TWINSITE_ROUNDS", 1) {
            for fault in ["kill", "freeze", "node"] {
                let primary = lab.redis_pair();
                let clients = Clients::start(&lab);
                clients.wait_for_writes();
                let server = ProcessName::ManagedRedis(primary.clone());
                let node = TestCluster::node(&primary);
                match fault {
                    "kill" => lab.cluster.kill(&server).await.unwrap(),
                    "freeze" => lab.cluster.freeze(&server).unwrap(),
                    _ => lab.cluster.kill(&node).await.unwrap(),
                }

                lab.wait_for_other_primary(&primary);
                clients.wait_for_writes();
                if fault == "freeze" {
                    lab.cluster.thaw(&server).unwrap();
                }
                lab.start_missing();
                lab.redis_pair();
                clients.wait_for_writes();

                let errors = clients.errors.load(Ordering::Relaxed);
                clients.end(&lab, lab.endpoint("sbg-2"));
                println!("round {round}, {fault} of the Redis beside {primary}: {errors} errors");
                assert_eq!(
                    errors, 0,
                    "the other server takes over before any command times out"
                );
            }
        }
    }
}
