//! A running cluster gets a second entrance. Its sites are emptied and returned, and then the
//! active one is lost.

use serde_json::Value;
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};
use twinsite_drill::scenario::topology::StoreChoice;
use twinsite_model::Profile;
use twinsite_tests::{TestCluster, http_ok, owner, wait_until};

const SOON: Duration = Duration::from_mins(1);

/// Joins a room, and returns the instance that welcomes the participant.
fn instance(address: SocketAddr, room: &str) -> Option<String> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(SOON)).ok()?;
    let request = format!(
        "GET /socket.io/?roomId={room}&peerId={} HTTP/1.1\r\n\
         Host: test\r\n\
         Connection: Upgrade\r\n\
         Upgrade: websocket\r\n\
         Sec-WebSocket-Version: 13\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
         \r\n",
        stream.local_addr().ok()?.port()
    );
    stream.write_all(request.as_bytes()).ok()?;

    let mut reader = BufReader::new(stream);
    reader
        .fill_buf()
        .ok()
        .filter(|head| head.starts_with(b"HTTP/1.1 101"))?;

    let mut words = reader
        .split(b'"')
        .map_while(Result::ok)
        .skip_while(|word| word != b"instance");
    String::from_utf8(words.nth(2)?).ok()
}

#[track_caller]
fn assert_both_lead_to(site: &str, entrances: [SocketAddr; 2]) {
    for room in 0..20 {
        let [first, second] = entrances.map(|address| instance(address, &format!("{site}{room}")));
        assert!(
            first == second && first.as_ref().is_some_and(|name| name.starts_with(site)),
            "{first:?}, {second:?}"
        );
    }
}

/// Empties sbg. A client of its entrance stays for `--within`, and the host is free afterwards.
fn empty_the_standby(lab: &TestCluster, second: SocketAddr) {
    let mut open = TcpStream::connect(second).unwrap();
    open.set_read_timeout(Some(SOON)).unwrap();
    assert!(
        lab.ask(&["members", "wait", "sbg-1"])
            .out
            .contains("--empty")
    );

    let began = Instant::now();
    let client = std::thread::spawn(move || (open.read(&mut [0]), began.elapsed()));
    lab.ask(&["switchover", "--to", "gra", "--empty", "--within", "4s"])
        .assert_success();
    lab.ask(&["members", "wait", "sbg-1", "--timeout", "1m"])
        .assert_success();

    let (end, lasted) = client.join().unwrap();
    assert!(lasted >= Duration::from_secs(4), "{lasted:?}");
    assert!(end.map_or_else(
        |error| error.kind() == ErrorKind::ConnectionReset,
        |length| length == 0
    ));
}

fn is_good(status: &Value) -> bool {
    status["headline"]["severity"] == "good"
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_entrance_follows_the_active_site_and_outlives_it() {
    let mut lab = TestCluster::start_with(StoreChoice::Embedded, Profile::Wan).await;
    let layout = lab.cluster.layout().clone();
    // The nodes dial this network directly, and not through the links between the sites.
    let first = layout.floating;
    let second = SocketAddr::from(([127, layout.block, 200, 1], layout.floating.port()));
    let entrance = format!(
        "[[floating_ip]]\n\
         name = 'second'\n\
         joins = 'public'\n\
         address = '{}'\n\
         provider = 'fixed'\n\
         node = 'sbg-1'\n",
        second.ip()
    );
    let file = lab.cluster.directory().join("entrances.toml");
    std::fs::write(&file, toml::to_string(&layout.spec()).unwrap() + &entrance).unwrap();
    lab.wait("the service", SOON, is_good);
    lab.ask(&["apply", file.to_str().unwrap()]).assert_success();
    lab.wait("the entrance", SOON, |status| {
        is_good(status) && status["floating_ips"][1]["owner"]["node"] == "sbg-1"
    });
    assert_both_lead_to("gra", [first, second]);

    empty_the_standby(&lab, second);
    let is_refused = || {
        TcpStream::connect(second).is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    };
    wait_until("the refusal", SOON, is_refused);
    let status = lab.wait("the alarm", SOON, |status| {
        status["alarms"][0]["name"] == "entrance-closed"
    });
    assert_eq!(status["headline"]["severity"], "warning", "{status:#}");
    assert!(lab.ask(&["status"]).out.contains("CLOSED"));
    lab.ask(&["switchover", "--return"]).assert_success();
    wait_until("the opening", SOON, || http_ok(second, "/"));

    // An address that is in place already is no error.
    for _ in 0..2 {
        lab.wait("the readiness", SOON, |status| {
            status["floating_ips"][0]["failover"]["possible"] == true
        });
        lab.ask(&[
            "switchover",
            "--to",
            "sbg",
            "--empty",
            "--within",
            "1s",
            "--json",
        ])
        .assert_success()
        .json();
    }
    assert_both_lead_to("sbg", [first, second]);
    assert!(
        lab.ask(&["status"])
            .out
            .contains("both entrances are at sbg")
    );
    lab.ask(&["switchover", "--return"]).assert_success();
    let status = lab.wait("the return", SOON, is_good);
    assert!(owner(&status).unwrap().starts_with("gra"), "{status:#}");

    let lost: Vec<_> = layout
        .nodes_at(&layout.sites[0])
        .map(|node| TestCluster::node(&node.name))
        .collect();
    lab.cluster.kill_all(&lost).await.unwrap();
    // Only the nodes are lost, so a room that begins at once stays at an instance of gra.
    let mut rooms = 0..;
    wait_until("the other site", SOON, || {
        assert!(
            TcpStream::connect(second).is_ok(),
            "the second entrance never refuses"
        );
        instance(second, &format!("later{}", rooms.next().unwrap()))
            .is_some_and(|name| name.starts_with("sbg"))
    });
}
