//! Logged-in users of a realistic server (express-session, connect-redis, node-redis without an
//! error listener). Its Redis is killed, frozen, restarted, switched and cut off.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use twinsite_drill::process_name::ProcessName;
use twinsite_lab::wan;
use twinsite_tests::{REDIS_COMMAND_TIMEOUT, SocketIo, TestCluster, count, is_strict, time_limit};

/// Number of concurrent users. Each request is two or three Redis commands.
const VISITORS: usize = 20;
/// Pause between one user's requests.
const PAUSE: Duration = Duration::from_millis(80);

/// The login server, which must survive the whole test.
struct LoginServer {
    process: Child,
    address: SocketAddr,
}

impl LoginServer {
    fn start(programs: &SocketIo, redis: SocketAddr) -> Self {
        let mut process = Command::new("node")
            .arg(programs.logins())
            .arg(redis.to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut line = String::new();
        BufReader::new(process.stdout.take().unwrap())
            .read_line(&mut line)
            .unwrap();

        let port: u16 = line
            .trim()
            .strip_prefix("listening ")
            .unwrap()
            .parse()
            .unwrap();
        Self {
            process,
            address: ([127, 0, 0, 1], port).into(),
        }
    }
}

impl Drop for LoginServer {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

/// One visitor's results.
#[derive(Debug, Default)]
struct Visits {
    /// The number of each confirmed visit.
    confirmed: Vec<u64>,
    /// Number of confirmed visits that the server later forgot.
    forgotten: usize,
    errors: usize,
    longest: Duration,
}

fn visit(address: SocketAddr, stop: &AtomicBool) -> Visits {
    let mut stream = BufReader::new(TcpStream::connect(address).unwrap());
    stream
        .get_ref()
        .set_read_timeout(Some(time_limit(REDIS_COMMAND_TIMEOUT * 4)))
        .unwrap();

    let mut seen = Visits::default();
    let mut cookie = String::new();

    while !stop.load(Ordering::Relaxed) {
        let began = Instant::now();
        write!(
            stream.get_mut(),
            "GET /visit HTTP/1.1\r\nHost: meet\r\nCookie: {cookie}\r\n\r\n"
        )
        .unwrap();

        let (status, set, body) = read_response(&mut stream);
        seen.longest = seen.longest.max(began.elapsed());
        if status != 200 {
            seen.errors += 1;
            continue;
        }

        cookie = set.unwrap_or(cookie);
        let body: serde_json::Value = serde_json::from_slice(&body).unwrap();
        let number = body["visits"].as_u64().unwrap();
        while seen.confirmed.pop_if(|last| *last >= number).is_some() {
            seen.forgotten += 1;
        }
        seen.confirmed.push(number);
        std::thread::sleep(PAUSE);
    }

    seen
}

/// Reads a response: status, cookie and body.
fn read_response(stream: &mut BufReader<TcpStream>) -> (u16, Option<String>, Vec<u8>) {
    let mut status = 0;
    let mut cookie = None;
    let mut length = 0;
    loop {
        let mut line = String::new();
        assert!(
            stream.read_line(&mut line).unwrap() > 0,
            "the server has ended"
        );

        let line = line.trim_end();
        if line.is_empty() {
            break;
        }

        match line.split_once(": ") {
            None => status = line.split(' ').nth(1).unwrap().parse().unwrap(),
            Some((name, value)) if name.eq_ignore_ascii_case("set-cookie") => {
                cookie = value.split(';').next().map(str::to_owned);
            }
            Some((name, value)) if name.eq_ignore_ascii_case("content-length") => {
                length = value.parse().unwrap();
            }
            Some(_) => {}
        }
    }

    let mut body = vec![0; length];
    stream.read_exact(&mut body).unwrap();
    (status, cookie, body)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RedisFault {
    Killed,
    Frozen,
    Restarted,
    Exchanged,
    CutOff,
}

async fn inject(lab: &mut TestCluster, fault: RedisFault) {
    let primary = lab.redis_pair();
    let server = ProcessName::ManagedRedis(primary.clone());

    match fault {
        RedisFault::Killed => {
            lab.cluster.kill(&server).await.unwrap();
            lab.wait_for_other_primary(&primary);
        }
        RedisFault::Frozen => {
            lab.cluster.freeze(&server).unwrap();
            lab.wait_for_other_primary(&primary);
            lab.cluster.thaw(&server).unwrap();
        }
        RedisFault::Restarted => lab.cluster.terminate(&server).await.unwrap(),
        RedisFault::Exchanged => {
            let servers = lab.cluster.layout().managed_servers();
            let other = servers
                .map(|(node, _)| node.name.clone())
                .find(|node| *node != primary)
                .unwrap();
            lab.ask(&["redis", "switch", other.as_str()])
                .assert_success();
        }
        RedisFault::CutOff => {
            let layout = lab.cluster.layout();
            let site = layout.node(&primary).unwrap().site.clone();
            for cut in [true, false] {
                for other in layout.sites.iter().filter(|other| **other != site) {
                    let shape = wan::LinkShape {
                        cut,
                        ..wan::LinkShape::default()
                    };
                    lab.cluster.set_link(&site, other, shape).unwrap();
                    lab.cluster.set_link(other, &site, shape).unwrap();
                }
                lab.wait_for_other_primary(&primary);
            }
        }
    }

    lab.start_missing();
    lab.redis_pair();
}

#[tokio::test(flavor = "multi_thread")]
async fn logins_survive_every_redis_fault() {
    let Some(programs) = SocketIo::installed() else {
        return;
    };
    let Some(mut lab) = TestCluster::start_with_managed_redis().await else {
        return;
    };

    lab.redis_pair();
    // Use a host without a Redis server, like most hosts.
    let mut logins = LoginServer::start(&programs, lab.endpoint("sbg-2"));

    for round in 0..count("TWINSITE_ROUNDS", 1) {
        for fault in [
            RedisFault::Killed,
            RedisFault::Frozen,
            RedisFault::Restarted,
            RedisFault::Exchanged,
            RedisFault::CutOff,
        ] {
            let stop = Arc::new(AtomicBool::new(false));
            let sim_clients: Vec<_> = (0..if is_strict() { VISITORS } else { VISITORS / 4 })
                .map(|_| {
                    let address = logins.address;
                    let stop = Arc::clone(&stop);
                    std::thread::spawn(move || visit(address, &stop))
                })
                .collect();
            std::thread::sleep(Duration::from_millis(300));
            inject(&mut lab, fault).await;
            std::thread::sleep(Duration::from_millis(300));
            stop.store(true, Ordering::Relaxed);
            let seen: Vec<_> = sim_clients
                .into_iter()
                .map(|visitor| visitor.join().unwrap())
                .collect();
            assert!(
                logins.process.try_wait().unwrap().is_none(),
                "{fault:?}: the server has ended"
            );

            let longest = seen.iter().map(|visits| visits.longest).max().unwrap();
            assert!(
                longest <= time_limit(REDIS_COMMAND_TIMEOUT + Duration::from_millis(100)),
                "{fault:?}: a request took {longest:?}"
            );
            let forgotten: usize = seen.iter().map(|visits| visits.forgotten).sum();
            assert_eq!(forgotten, 0, "{fault:?}");

            let confirmed = seen
                .iter()
                .map(|visits| visits.confirmed.len())
                .sum::<usize>();
            let errors = seen.iter().map(|visits| visits.errors).sum::<usize>();
            println!(
                "round {round}, {fault:?}: {confirmed} visits, {errors} errors, longest {longest:?}"
            );
        }
    }
}
