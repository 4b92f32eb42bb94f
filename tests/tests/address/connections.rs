//! The effect on idle clients when a floating IP moves between hosts, in a lab with wide-area
//! timings.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};
use twinsite_drill::scenario::topology::{ClusterShape, NetworkMode, StoreChoice};
use twinsite_lab::layout::Layout;
use twinsite_model::Profile;
use twinsite_tests::{
    PersistentLab, in_namespace, is_reporting, lab_is_possible, owner, time_limit, wait_until,
};

const SOON: Duration = Duration::from_secs(60);
/// Time from the loss of a host until its clients are reset.
const RESET_MAX: Duration = Duration::from_secs(13);
/// A close frame with the status 1012, "Service Restart", as a server sends it.
const SERVICE_RESTART: [u8; 4] = [0x88, 0x02, 0x03, 0xf4];

const ROOM_SIZE: usize = 100;

/// A cluster in a lab, with its addresses.
struct LabFixture {
    lab: PersistentLab,
    layout: Layout,
}

/// How a connection ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CloseKind {
    Reset,
    /// The peer closed the connection normally.
    Finished,
}

impl LabFixture {
    fn start(environment: &[(&str, &str)]) -> Self {
        let layout = Layout::on(
            NetworkMode::Lab,
            0,
            Profile::Wan,
            &ClusterShape::default(),
            StoreChoice::Embedded,
        );
        Self {
            lab: PersistentLab::up("connections", &[], environment),
            layout,
        }
    }

    /// Runs a closure in the clients' namespace.
    fn as_client<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        in_namespace(&self.lab.namespace("clients"), work)
    }

    /// A participant's WebSocket through the floating IP.
    fn participant(&self, number: usize) -> TcpStream {
        let room = number / ROOM_SIZE;
        let floating = self.layout.floating;

        self.as_client(move || {
            let mut stream = TcpStream::connect_timeout(&floating, SOON).unwrap();
            let request = format!(
                "GET /socket.io/?EIO=4&transport=websocket&roomId={room}&peerId=p{number} \
                 HTTP/1.1\r\n\
                 Host: {floating}\r\n\
                 Connection: Upgrade\r\n\
                 Upgrade: websocket\r\n\
                 Sec-WebSocket-Version: 13\r\n\
                 Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
                 \r\n"
            );
            stream.write_all(request.as_bytes()).unwrap();

            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                let mut byte = [0];
                stream.read_exact(&mut byte).unwrap();
                head.extend(byte);
            }
            assert!(
                head.starts_with(b"HTTP/1.1 101 "),
                "{}",
                String::from_utf8_lossy(&head)
            );
            stream
        })
    }
}

/// Returns all data that a participant receives, and how its connection ends; `None` if it stays
/// open for `timeout`.
fn listen(mut stream: TcpStream, timeout: Duration) -> (Vec<u8>, Option<CloseKind>) {
    let mut heard = Vec::new();
    let deadline = Instant::now() + timeout;
    loop {
        let rest = deadline.saturating_duration_since(Instant::now());
        if rest.is_zero() {
            return (heard, None);
        }

        stream.set_read_timeout(Some(rest)).unwrap();
        let mut bytes = [0; 4_096];
        match stream.read(&mut bytes) {
            Ok(0) => return (heard, Some(CloseKind::Finished)),
            Ok(count) => heard.extend(&bytes[..count]),
            Err(error) if error.kind() == ErrorKind::ConnectionReset => {
                return (heard, Some(CloseKind::Reset));
            }
            Err(error) => assert!(
                matches!(
                    error.kind(),
                    ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted
                ),
                "{error}"
            ),
        }
    }
}

/// The owner's host is silently disconnected, and the new owner resets its connections. Without
/// tickle ACKs an idle participant would wait for its own timeout.
#[test]
fn a_participant_of_a_lost_host_is_reset_by_the_next_owner() {
    if !lab_is_possible() {
        return;
    }

    for (setting, end, timeout) in [
        ("on", Some(CloseKind::Reset), time_limit(RESET_MAX)),
        ("off", None, RESET_MAX),
    ] {
        let running = LabFixture::start(&[("TWINSITE_TICKLE_ACKS", setting)]);
        let lost = running.lab.owner();
        let participant = running.participant(0);
        running
            .lab
            .wait_for_replicated_connections(&running.layout, &lost);
        running.lab.done("cut", &[&lost]);

        let cut = Instant::now();
        let listening = thread::spawn(move || {
            let heard = listen(participant, timeout);
            (heard.1, cut.elapsed())
        });
        running.lab.wait("another owner", |status| {
            owner(status).is_some_and(|owner| owner != lost)
        });

        let owned = cut.elapsed();
        let (ended, after) = listening.join().unwrap();
        assert_eq!(
            ended, end,
            "tickle ACKs are {setting}; owned after {owned:?}, ended after {after:?}"
        );
        println!("tickle ACKs {setting}: owned after {owned:?}, noticed after {after:?}");
    }
}

/// If the next owner does not relay, the client gets all data, the Service Restart close frame and
/// a normal close. Only then is the old host blocked.
#[test]
fn a_participant_is_notified_of_a_planned_move() {
    if !lab_is_possible() {
        return;
    }

    let running = LabFixture::start(&[]);
    let to = if running.lab.owner().starts_with("gra") {
        "sbg-1"
    } else {
        "gra-1"
    };
    let config = running.lab.directory().join(to).join("node.toml");
    fs::write(
        &config,
        format!(
            "keep_connections = \"0s\"\n{}",
            fs::read_to_string(&config).unwrap()
        ),
    )
    .unwrap();

    let is_ready = || running.lab.ask(&["switchover", "--to", to, "--plan"]).code == 0;
    running.lab.done("kill", &[to]);
    wait_until("the node's last report has expired", SOON, || !is_ready());
    running.lab.done("start", &[to]);
    wait_until("the node is ready", SOON, is_ready);

    let participant = running.participant(0);
    let listening = thread::spawn(move || listen(participant, SOON));
    running
        .lab
        .ask(&["switchover", "--to", to])
        .assert_success();

    let (heard, end) = listening.join().unwrap();
    assert!(heard.ends_with(&SERVICE_RESTART), "{heard:x?}");
    assert_eq!(end, Some(CloseKind::Finished), "no connection was cut off");

    running
        .lab
        .wait("the other site owns the address", |status| {
            owner(status).is_some_and(|owner| owner.starts_with(to))
        });
}

/// A host outside the cluster has the address. The conflict is reported with its hardware address,
/// and has no other effect.
#[test]
fn an_address_conflict_is_reported() {
    if !lab_is_possible() {
        return;
    }

    let running = LabFixture::start(&[]);
    let owner = running.lab.owner();
    let outsider = running.layout.instances[0].name.to_string();
    let floating = format!("{}/32", running.layout.floating.ip());
    let hardware = running
        .lab
        .run_on(&outsider, "cat /sys/class/net/eth0/address")
        .trim()
        .to_owned();
    running
        .lab
        .run_on(&outsider, &format!("ip address add {floating} dev eth0"));

    // A conflict is detected at the next probe, or when a node acquires the address, as here.
    let to = if owner.starts_with("gra") {
        "sbg"
    } else {
        "gra"
    };
    let moved = running.lab.ask(&["switchover", "--to", to]);
    running.lab.wait("the foreign host is found", |status| {
        status["floating_ips"][0]["stranger"] == *hardware
    });

    let output = running.lab.ask(&["status"]).out;
    assert!(
        output.contains("CONFLICT") && output.contains(&hardware),
        "{output}; {moved:?}"
    );
}

mod sample {
    use super::*;

    /// Opening the connections takes every core.
    mod alone {
        use super::*;

        /// Closing these connections takes longer than the guardian's slack.
        #[test]
        fn a_busy_owner_outlives_the_end_of_its_lease() {
            const CONNECTIONS: usize = 4_000;
            if !lab_is_possible() {
                return;
            }
            let files = getrlimit(Resource::Nofile);
            setrlimit(
                Resource::Nofile,
                Rlimit {
                    current: files.maximum,
                    ..files
                },
            )
            .unwrap();

            let running = LabFixture::start(&[]);
            let busy = running.lab.owner();
            let _participants: Vec<_> = (0..CONNECTIONS)
                .map(|number| running.participant(number))
                .collect();

            running.lab.done("cut", &[&busy]);
            running.lab.wait("another owner", |status| {
                owner(status).is_some_and(|owner| owner != busy)
            });
            let sockets = format!(
                "ss --tcp --no-header state established src {}",
                running.layout.floating
            );
            wait_until("the connections are closed", SOON, || {
                running.lab.run_on(&busy, &sockets).is_empty()
            });

            running.lab.done("cut", &[&busy, "--heal"]);
            running
                .lab
                .wait("the former owner", |status| is_reporting(status, &busy));
        }
    }
}
