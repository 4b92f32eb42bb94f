//! The traffic between hosts at public addresses: what a router can read of it, and what it survives.

use super::SOON;
use super::deploy::{GRA, SBG};
use super::hosters::{Hosters, PUBLIC_A, PUBLIC_B, guide_commands};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::Value;
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};
use twinsite_tests::{build_folder, in_namespace, retry, skip};

const PROBE_PATH: &str = "/planted-probe";
const TCP_PORT: u16 = 8_000;
/// An instance closes a WebSocket that is silent for 15 s.
const PONG_INTERVAL: Duration = Duration::from_secs(4);

/// A WebSocket to a sample instance, alone in its room.
struct WebSocket {
    stream: BufReader<TcpStream>,
    /// The response and the instance's first message.
    welcome: String,
}

impl WebSocket {
    /// Call it in the router's namespace.
    fn open(public: &str, room: &str, cookie: &str) -> io::Result<Self> {
        let mut stream = TcpStream::connect((public, 80))?;
        stream.set_read_timeout(Some(Duration::from_secs(30)))?;
        let request = format!(
            "GET /ws?roomId={room}&peerId=p HTTP/1.1\r\nHost: wiki.example.org\r\nCookie: \
             {cookie}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: \
             13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
        );
        stream.write_all(request.as_bytes())?;

        let mut stream = BufReader::new(stream);
        let welcome = read_message(&mut stream)?;
        Ok(Self { stream, welcome })
    }

    /// Sends a short text, with a mask that leaves it readable.
    fn send(&mut self, text: &str) -> io::Result<()> {
        let head = [0x81, 0x80 | u8::try_from(text.len()).unwrap(), 0, 0, 0, 0];
        self.stream
            .get_mut()
            .write_all(&[&head, text.as_bytes()].concat())
    }

    fn pong(&mut self) -> io::Result<()> {
        self.stream.get_mut().write_all(&[0x8a, 0x80, 0, 0, 0, 0])
    }

    #[track_caller]
    fn assert_echo(&mut self, text: &str) {
        self.send(text).unwrap();
        assert!(read_message(&mut self.stream).unwrap().contains(text));
    }

    /// Returns the cookie that keeps a client at its upstream.
    fn cookie(&self) -> String {
        let mut words = self.welcome.split([' ', ';']);
        let cookie = words.find(|word| word.starts_with("twinsite-upstream="));
        cookie.unwrap().to_owned()
    }
}

/// Each message of an instance is a JSON object without inner ones.
fn read_message(stream: &mut BufReader<TcpStream>) -> io::Result<String> {
    let mut bytes = Vec::new();
    stream.read_until(b'}', &mut bytes)?;
    let text = String::from_utf8_lossy(&bytes).into_owned();
    if text.ends_with('}') {
        Ok(text)
    } else {
        Err(io::Error::other(text))
    }
}

fn join(hosters: &Hosters, public: &'static str, room: &str, cookie: &str) -> WebSocket {
    let (room, cookie) = (room.to_owned(), cookie.to_owned());
    in_namespace(&hosters.0.switch, move || {
        WebSocket::open(public, &room, &cookie).unwrap()
    })
}

/// Describes the guide's cluster without HTTPS, and with a TCP route to the same instances.
fn describe(hosters: &Hosters, program: &str, options: &str) {
    let (init, _) = guide_commands();
    let init = init.replace("--https wiki.example.org", options);

    let upstream = |site, public| {
        format!(
            "[[upstream]]\nname = 'raw-{site}'\nsite = '{site}'\naddress = '{public}:3000'\n\
             protocol = 'tcp'\nhealth = {{ probe = 'http', path = '{PROBE_PATH}' }}\n"
        )
    };
    let tables = upstream("a", PUBLIC_A) + &upstream("b", PUBLIC_B);
    hosters.0.type_in(&format!(
        "{}
         sed -i 's/^ports = .80/&, {TCP_PORT}/' wiki/cluster.toml
         echo \"{tables}[[tcp_route]]
         name = 'raw'
         port = {TCP_PORT}
         upstreams = ['raw-a', 'raw-b']\" >> wiki/cluster.toml
         {program} init --spec wiki/cluster.toml",
        init.replacen("twinsite", program, 1)
    ));
    hosters.start_instance(GRA, "web-a");
    hosters.start_instance(SBG, "web-b");
}

/// Sends traffic of each kind through both hosts, and returns its secrets.
fn plant_secrets(hosters: &Hosters, round: &str) -> Vec<String> {
    let secrets = ["request", "message", "tcp", "value"].map(|it| format!("planted-{it}-{round}"));
    let [request, message, tcp, value] = &secrets;

    for (host, public) in [(GRA, PUBLIC_A), (SBG, PUBLIC_B)] {
        hosters.0.type_in(&format!(
            "curl -sSf --noproxy '*' -H 'Host: wiki.example.org' -H 'Secret: {request}' \
               http://{public}/ http://{public}/
             curl -sSf --noproxy '*' http://{public}:{TCP_PORT}/{tcp}"
        ));
        join(hosters, public, "r", "").assert_echo(message);
        let write = format!("redis-cli set {round} {value}");
        assert_eq!(hosters.0.host(host).must(&write), "OK");
    }
    secrets.into()
}

/// Asks a host's own Redis server.
fn ask_server(hosters: &Hosters, host: &str, command: &str) -> String {
    let password = hosters.redis_password();
    let line = format!("REDISCLI_AUTH='{password}' redis-cli -p 6380 {command}");
    hosters.0.host(host).must(&line)
}

fn full_copies(hosters: &Hosters, host: &str) -> String {
    ask_server(hosters, host, "info stats | grep sync_full")
}

fn primary(status: &Value) -> &Value {
    &status["redis"]["primary"]["node"]
}

/// Makes the primary at `primary_host` send everything to the other server.
fn copy_redis(hosters: &Hosters, primary_host: &str, replica_host: &str) {
    let before = full_copies(hosters, primary_host);
    hosters.0.host(replica_host).must(
        "systemctl stop redis-server@twinsite; rm -rf /var/lib/redis/*
         systemctl start redis-server@twinsite",
    );
    retry("a full copy", SOON, || {
        let now = full_copies(hosters, primary_host);
        (now != before).then_some(()).ok_or(now)
    });
    hosters.wait_until_good();
}

#[test]
fn after_an_upgrade_the_router_reads_no_secret() {
    let previous = build_folder().with_file_name("previous/twinsite.deb");
    if !previous.exists() {
        return skip("it needs the previous release; `cargo xtask accept packages` builds it");
    }
    let Some(mut hosters) = Hosters::if_possible(false) else {
        return;
    };

    let (_, deploy) = guide_commands();
    hosters.0.type_in(&format!(
        "ln -s {} previous.deb && dpkg-deb --extract previous.deb old",
        previous.display()
    ));
    describe(&hosters, "old/usr/bin/twinsite", "");
    hosters.start_capture();
    let deploy_old = deploy.replace("twinsite_VERSION_amd64.deb", "previous.deb");
    hosters.0.type_in(&format!("old/usr/bin/{deploy_old}"));
    hosters.wait_until_good();

    let lasting = [hosters.redis_password(), PROBE_PATH.to_owned()];
    let mut secrets = [&lasting[..], &plant_secrets(&hosters, "old")].concat();
    assert_eq!(hosters.readable(&secrets), secrets);

    // The standby's client has a direct connection to the owner's upstream.
    let mut earlier = join(&hosters, PUBLIC_B, "earlier", "");
    let (stop, stopped) = std::sync::mpsc::channel::<()>();
    let talker = std::thread::spawn(move || {
        while stopped.recv_timeout(Duration::from_millis(500)).is_err() {
            earlier.assert_echo("still-here");
        }
    });

    hosters.0.type_in(&deploy);
    assert!(
        hosters
            .twinsite("status")
            .contains("until `twinsite upgrade finish`")
    );
    plant_secrets(&hosters, "held");
    hosters.twinsite("upgrade finish");

    let names = |status: &Value, text| {
        status["encryption"]["exceptions"]
            .to_string()
            .contains(text)
    };
    hosters.wait("the old endpoint", |it| names(it, "Redis endpoint"));
    for host in [GRA, SBG] {
        hosters
            .0
            .host(host)
            .must("systemctl restart twinsite-redis-endpoint");
    }
    let connection = format!("b-1 has 1 earlier connection to {PUBLIC_A}:3000");
    hosters.wait("the open connection", |it| names(it, &connection));

    hosters.start_capture();
    secrets.extend(plant_secrets(&hosters, "finished"));
    stop.send(()).unwrap();
    talker.join().unwrap();
    hosters.wait("no exception", |it| it["encryption"]["state"] == "complete");
    hosters.assert_ports_close();

    hosters.twinsite("switchover --to b");
    hosters.twinsite("redis switch b-1");
    hosters.wait_until_good();
    secrets.extend(plant_secrets(&hosters, "moved"));
    copy_redis(&hosters, SBG, GRA);

    hosters.set_cable(SBG, "down");
    hosters.wait("a failover", |it| primary(it) == "a-1");
    assert_eq!(
        hosters.0.host(GRA).must("redis-cli get old"),
        "planted-value-old"
    );
    hosters.set_cable(SBG, "up");
    hosters.wait_until_good();
    secrets.extend(plant_secrets(&hosters, "failed-over"));
    assert_eq!(hosters.readable(&secrets), [""; 0]);
}

#[test]
fn a_reload_a_crash_and_a_full_link_move_nothing() {
    let Some(hosters) = Hosters::if_possible(false) else {
        return;
    };
    describe(&hosters, "twinsite", "--active-active");
    hosters.0.type_in(&guide_commands().1);

    // A client of the owner at `a` stays at the upstream of `b`.
    hosters.0.host(GRA).must("systemctl stop instance");
    let cookie = join(&hosters, PUBLIC_A, "r", "").cookie();
    hosters.start_instance(GRA, "web-a");
    hosters.wait_until_good();

    let mut carried = join(&hosters, PUBLIC_A, "r", &cookie);
    assert!(carried.welcome.contains("web-b"));
    hosters.0.host(SBG).must("systemctl reload twinsite-node");
    carried.assert_echo("after-the-reload");
    drop(carried);
    hosters.wait_until_good();

    // A reload hands the primary over, so it moves to `b` only now.
    hosters.twinsite("redis switch b-1");
    hosters.wait_until_good();
    let copies = full_copies(&hosters, SBG);

    let crashed_at = Instant::now();
    hosters
        .0
        .host(SBG)
        .must("kill -KILL $(systemctl show --value -p MainPID twinsite-node)");
    while crashed_at.elapsed() < Duration::from_secs(8) {
        let welcome = join(&hosters, PUBLIC_A, "r", &cookie).welcome;
        assert!(welcome.contains("web-b"), "{welcome}");
        assert_eq!(hosters.0.host(GRA).must("redis-cli set key value"), "OK");
    }

    // The cluster would otherwise move the leadership away from the owner's site during the load.
    hosters.twinsite("members lead b-1");
    let before = hosters.wait("the leader", |status| status["leader"] == "b-1");
    assert_eq!(primary(&before), "b-1");
    assert_eq!(full_copies(&hosters, SBG), copies);

    fill_the_link(&hosters, &cookie);
    let after = hosters.wait_until_good();
    assert_eq!(after["term"], before["term"], "{after:#}");
    assert_eq!(primary(&after), "b-1");
    let owner = |status: &Value| status["floating_ips"][0]["owner"].clone();
    assert_eq!(owner(&after), owner(&before));
}

/// Keeps 5,000 carried WebSockets busy for half a minute, while transfers fill the router's queue.
fn fill_the_link(hosters: &Hosters, cookie: &str) {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let current = maximum;
    setrlimit(Resource::Nofile, Rlimit { current, maximum }).unwrap();

    let sent_cookie = cookie.to_owned();
    let mut sockets: Vec<_> = in_namespace(&hosters.0.switch, move || {
        let mut sockets: Vec<WebSocket> = Vec::new();
        let mut ponged_at = Instant::now();
        for room in 0..5_000 {
            sockets.push(WebSocket::open(PUBLIC_A, &room.to_string(), &sent_cookie).unwrap());
            assert!(sockets[room].welcome.contains("web-b"));

            if ponged_at.elapsed() > PONG_INTERVAL {
                sockets.iter_mut().try_for_each(WebSocket::pong).unwrap();
                ponged_at = Instant::now();
            }
        }
        sockets
    });

    hosters
        .0
        .type_in("tc qdisc add dev switch root tbf rate 50mbit burst 64k latency 50ms");
    hosters.0.host(GRA).must(&format!(
        "systemd-run --unit transfer sh -c 'curl -s --parallel --parallel-max 50 -H \"Host: \
         wiki.example.org\" -H \"Cookie: {cookie}\" http://{PUBLIC_A}/large?[1-9999999] > /dev/null'"
    ));

    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(30) {
        for socket in &mut sockets {
            socket.send("busy").unwrap();
        }
        for socket in &mut sockets {
            assert!(read_message(&mut socket.stream).unwrap().contains("busy"));
        }
        std::thread::sleep(Duration::from_secs(2));
    }

    let queue = hosters.0.type_in("tc -s qdisc show dev switch");
    println!("{queue}");
    assert!(!queue.contains("(dropped 0,"), "the link was never full");
    hosters.0.host(GRA).must("systemctl stop transfer");
}
