//! Runs `adapt` and `apply` on the meeting service's unmodified Caddyfiles, and verifies every line
//! against real Socket.IO instances.

mod comparison;
mod guests;
mod service;

use guests::{Guests, RoomReport};
use service::{Page, PageRequest, Service, example};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::net::{TcpSocket, TcpStream};
use twinsite_drill::process_name::ProcessName;
use twinsite_drill::scenario::response_mode::ResponseMode;
use twinsite_lab::layout::{HTTPS_PORT, METRICS_PORT};
use twinsite_tests::metric;

/// Minimum size of a compressed text, in bytes.
const LONG: usize = 512;

/// The significant lines of a Caddyfile. The test must check every occurrence.
struct UncheckedLines(Vec<String>);

impl UncheckedLines {
    fn of(file: &str) -> Self {
        let text = std::fs::read_to_string(example(file)).unwrap();
        let lines = text
            .lines()
            .map(|line| line.split("# ").next().unwrap_or_default());
        let lines = lines
            .map(|line| line.trim().trim_end_matches(" {"))
            .filter(|line| !["", "{", "}"].contains(line));
        Self(lines.map(str::to_owned).collect())
    }

    /// Marks a line as covered by the checks that follow.
    #[track_caller]
    fn cover(&mut self, line: &str) {
        let at = self.0.iter().position(|other| other == line);
        self.0.remove(
            at.unwrap_or_else(|| panic!("`{line}` is not there (any more): {:#?}", self.0)),
        );
    }
}

/// `encode gzip zstd`: long texts are compressed for clients that accept it, in the file's order of
/// preference.
async fn check_compression(service: &Service) {
    let path = format!("/?{}", "long".repeat(LONG / 4));
    let plain = service.get(&path).await;
    assert_eq!(
        (
            plain.header("content-encoding"),
            plain.json()["request"]["url"].as_str()
        ),
        (None, Some(&*path))
    );

    for (accepted, encoding, magic) in [
        ("gzip", "gzip", &b"\x1f\x8b"[..]),
        ("zstd", "zstd", b"\x28\xb5\x2f\xfd"),
        ("zstd, br, gzip", "gzip", b"\x1f\x8b"),
    ] {
        let headers = format!("Accept-Encoding: {accepted}\r\n");
        let page = service
            .ask(PageRequest {
                headers: &headers,
                ..PageRequest::of(&path)
            })
            .await;
        assert_eq!(
            page.header("content-encoding"),
            Some(encoding),
            "{accepted}"
        );
        assert!(
            page.body.starts_with(magic) && page.body.len() < plain.body.len(),
            "{accepted}: {page:?}"
        );
    }
}

/// Checks the forwarding headers that an instance sees when `client` requests `host`.
#[track_caller]
fn check_headers(seen: &dyn Fn(&str) -> Option<String>, host: &str, client: &str) {
    for (name, value) in [
        ("x-forwarded-for", client),
        ("x-real-ip", client),
        ("x-forwarded-proto", "https"),
        ("x-forwarded-host", host),
        ("x-forwarded-port", &HTTPS_PORT.to_string()),
    ] {
        assert_eq!(seen(name).as_deref(), Some(value), "{name}");
    }
}

/// Checks those headers for a room's guests: two per Socket.IO transport mode, from distinct
/// addresses and through both nodes.
#[track_caller]
fn check_guests(together: &RoomReport, domain: &str) {
    for guest in &together.guests {
        check_headers(
            &|name| guest.headers.get(name).cloned(),
            domain,
            &guest.from,
        );
    }

    let ways: BTreeSet<_> = together
        .guests
        .iter()
        .map(|guest| (&guest.transport, &guest.via))
        .collect();
    let addresses: BTreeSet<_> = together.guests.iter().map(|guest| &guest.from).collect();
    assert_eq!(
        (ways.len(), addresses.len()),
        (4, together.guests.len()),
        "{together:?}"
    );
}

/// `read_timeout 600s` and `write_timeout 600s`: checks the committed specification instead of
/// waiting ten minutes.
fn check_idle_timeouts(service: &Service) {
    let agreed = service.agreed();
    let routes = agreed["route"].as_array().unwrap();
    let route = routes
        .iter()
        .find(|route| route["name"].as_str() == Some("socket-io"))
        .unwrap();
    for silence in [
        "response_timeout",
        "body_idle_timeout",
        "tunnel_idle_timeout",
    ] {
        assert_eq!(route[silence].as_str(), Some("10m"), "{route}");
    }
}

/// `health_uri`: returns the number of health probes that the page's instance has received there.
#[track_caller]
fn probes(page: &Page) -> f64 {
    let probes = &page.json()["probes"];
    assert_eq!(
        probes["path"], "/socket.io/socket.io.js",
        "`adapt` replaces the page behind the session store"
    );
    probes["count"].as_f64().unwrap()
}

/// Returns, for each of several clients, the instances that respond through both nodes.
async fn instances(service: &Service, path: &str) -> Vec<BTreeSet<String>> {
    let mut instances = Vec::new();
    for from in 0..16 {
        let mut of_client = BTreeSet::new();
        for via in service.nodes() {
            of_client.insert(
                service
                    .ask(PageRequest {
                        from,
                        via: Some(via),
                        ..PageRequest::of(path)
                    })
                    .await
                    .instance(),
            );
        }
        instances.push(of_client);
    }
    instances
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_line_of_the_meeting_service() {
    const DOMAIN: &str = "meeting.example.com";
    const UPSTREAMS: [&str; 3] = ["multiparty-1", "multiparty-2", "multiparty-3"];
    let Some(mut service) = Service::start(DOMAIN, &UPSTREAMS).await else {
        return;
    };
    let mut file = UncheckedLines::of("meeting.Caddyfile");
    // The instance responds with errors.
    service.set_behaviour("multiparty-3", ResponseMode::Errors);
    let begun = Instant::now();
    service.adapt_and_apply("meeting.Caddyfile", &["--site", "gra"]);
    service.wait_for_verdicts(&[("multiparty-1", "healthy"), ("multiparty-2", "healthy")]);
    let well = ["multiparty-1", "multiparty-2"].map(|name| service.place(name).name.to_string());
    let known_well = begun.elapsed();

    file.cover("meeting.example.com");
    let to_https = service
        .ask(PageRequest {
            in_clear: true,
            ..PageRequest::of("/room?a=b")
        })
        .await;
    let location = to_https.header("location");
    assert_eq!(
        (to_https.status, location),
        (308, Some("https://meeting.example.com/room?a=b"))
    );

    file.cover("encode gzip zstd");
    check_compression(&service).await;

    file.cover("header");
    let page = service.get("/").await;
    for header in [
        "X-Forwarded-Proto {scheme}",
        "X-Forwarded-Host {host}",
        "X-Real-IP {remote_host}",
    ] {
        file.cover(header);
        // These headers are meant for upstreams and useless to clients, so `adapt` warns.
        let name = header.split(' ').next().unwrap().to_lowercase();
        assert_eq!(page.header(&name), None, "{page:?}");
        assert!(
            service
                .warnings
                .contains(&format!("`{name}` is set on answers")),
            "{}",
            service.warnings
        );
    }

    file.cover("handle /health");
    let health = service.get("/health").await.json();
    assert_eq!(health["status"], "ok", "{health}");

    file.cover("handle /socket.io/*");
    file.cover("lb_policy ip_hash");
    // Only the instance that opened a session knows it, so the client must reach that instance
    // through either node.
    let [one, other] = service.nodes();
    for from in 0..8 {
        let poll = "/socket.io/?EIO=4&transport=polling";
        let opened = service
            .ask(PageRequest {
                from,
                via: Some(one),
                ..PageRequest::of(poll)
            })
            .await;
        let opened = String::from_utf8(opened.body).unwrap();
        let sid = opened
            .split('"')
            .nth(3)
            .unwrap_or_else(|| panic!("no session: {opened}"));

        let wrong = format!("/socket.io/?EIO=4&transport=websocket&sid={sid}");
        let answer = service
            .ask(PageRequest {
                from,
                via: Some(other),
                ..PageRequest::of(&wrong)
            })
            .await
            .json();
        assert_eq!(
            answer["code"], 3,
            "another transport of a known session: {answer}"
        );
    }
    let mut guests = Guests::join(&service, "board room");
    let together = guests.together();
    assert!(well.contains(&together.instance), "{together:?}");
    check_guests(&together, DOMAIN);
    file.cover("header_up X-Forwarded-Proto {scheme}");
    file.cover("header_up X-Forwarded-Host {host}");
    file.cover("header_up X-Real-IP {remote_host}");
    guests.lose_connections();
    assert_eq!(guests.together().instance, together.instance);

    file.cover("transport http");
    file.cover("versions h2c 1.1");
    // Node does not support h2c, and all of the above worked.
    assert_eq!(page.json()["request"]["httpVersion"], "1.1");
    file.cover("read_timeout 600s");
    file.cover("write_timeout 600s");
    check_idle_timeouts(&service);

    file.cover("handle /static/*");
    file.cover("lb_policy round_robin");
    let mut seen = BTreeSet::new();
    // Each core has its own round robin, so one more request than cores reaches the second
    // instance.
    for _ in 0..=std::thread::available_parallelism().unwrap().get() {
        let page = service.get("/static/app.js").await;
        seen.insert(page.instance());
        assert_eq!(
            page.header("cache-control"),
            Some("public, max-age=31536000, immutable")
        );
        assert_eq!(page.seen("x-forwarded-proto").as_deref(), Some("https"));
    }
    assert!(seen.iter().eq(&well), "{seen:?}");
    file.cover("header_up X-Forwarded-Proto {scheme}");
    file.cover("header Cache-Control \"public, max-age=31536000, immutable\"");

    file.cover("handle");
    file.cover("lb_policy ip_hash");
    let of_clients = instances(&service, "/").await;
    assert!(
        of_clients.iter().all(|instances| instances.len() == 1),
        "{of_clients:?}"
    );
    assert!(
        of_clients
            .iter()
            .flatten()
            .collect::<BTreeSet<_>>()
            .into_iter()
            .eq(&well),
        "{of_clients:?}"
    );
    assert_eq!(
        page.header("cache-control"),
        Some("no-store"),
        "not the one of /static/*"
    );
    check_headers(
        &|name| page.seen(name),
        DOMAIN,
        &service.client(0).to_string(),
    );
    file.cover("header_up X-Forwarded-Proto {scheme}");
    file.cover("header_up X-Forwarded-Host {host}");
    file.cover("header_up X-Real-IP {remote_host}");

    for _ in 0..4 {
        file.cover("reverse_proxy multiparty-1:3443 multiparty-2:3443 multiparty-3:3443");
    }
    for _ in 0..2 {
        file.cover("health_uri /health");
        file.cover("health_interval 30s");
    }
    service.wait_for_verdicts(&[("multiparty-3", "unhealthy")]);
    assert!(probes(&page) >= 2.0);
    // With that interval, a dead instance would stay in use, so `adapt` keeps the default. The
    // file's interval would have delayed the first verdict by a quarter of its length.
    let limit = twinsite_test_support::time_limit(Duration::from_secs(6));
    assert!(known_well < limit, "{known_well:?}");
    assert_eq!(file.0, [""; 0], "nobody has looked at these");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_line_of_the_meeting_service_at_two_sites() {
    const DOMAIN: &str = "meet.example.org";
    const UPSTREAMS: [&str; 4] = ["gra-1", "gra-2", "sbg-1", "sbg-2"];
    let Some(mut service) = Service::start(DOMAIN, &UPSTREAMS).await else {
        return;
    };
    let mut file = UncheckedLines::of("meeting-ha.Caddyfile");
    file.cover("(instances)");
    file.cover("health_uri /health");
    file.cover("health_status 2xx");
    service.set_behaviour("sbg-1", ResponseMode::Errors);
    file.cover("health_timeout 2s");
    // Slower than twinsite's default timeout.
    service.set_behaviour("sbg-2", ResponseMode::Slow);
    service.adapt_and_apply("meeting-ha.Caddyfile", &[]);
    let verdicts = [
        ("gra-1", "healthy"),
        ("gra-2", "healthy"),
        ("sbg-1", "unhealthy"),
        ("sbg-2", "healthy"),
    ];
    service.wait_for_verdicts(&verdicts);
    let [one, other] = service.nodes();
    // A node may use a verdict later than the leader shows it.
    let deadline = Instant::now() + Duration::from_mins(1);
    for node in [one, other] {
        while let page = service.through(node, "/").await
            && page.instance() != service.place("gra-1").name.as_str()
        {
            let status = || service.lab.ask(&["status"]).out;
            assert!(
                Instant::now() < deadline,
                "{node} does not use the first upstream: {page:?}\n{}",
                status()
            );
        }
    }
    let probes_before = probes(&service.through(one, "/").await);
    let known_well = Instant::now();
    let [first, second] = ["gra-1", "gra-2"].map(|name| service.place(name).clone());
    let first_name = first.name.to_string();
    let second_name = second.name.to_string();

    // No authority is asked, so the address is unused.
    file.cover("email {$ACME_EMAIL:admin@example.com}");
    assert!(
        service.warnings.contains("keeps the [[certificate]] files"),
        "{}",
        service.warnings
    );

    file.cover("http://{$DOMAIN:meeting.example.com}");
    file.cover("redir https://{host}{uri} permanent");
    let to_https = service
        .ask(PageRequest {
            in_clear: true,
            ..PageRequest::of("/room?a=b")
        })
        .await;
    assert_eq!(
        (to_https.status, to_https.header("location")),
        (301, Some("https://meet.example.org/room?a=b"))
    );

    file.cover("{$DOMAIN:meeting.example.com}");
    file.cover("encode gzip zstd");
    check_compression(&service).await;

    file.cover("header");
    let page = service.get("/").await;
    file.cover("-Server");
    file.cover("-Content-Security-Policy");
    assert_eq!(
        (
            page.header("server"),
            page.header("content-security-policy")
        ),
        (None, None),
        "{page:?}"
    );
    file.cover("Strict-Transport-Security \"max-age=31536000; includeSubDomains\"");
    let strict = page.header("strict-transport-security");
    assert_eq!(strict, Some("max-age=31536000; includeSubDomains"));

    file.cover("handle");
    file.cover("import instances first");
    file.cover("lb_policy {args[0]}");
    let of_clients = instances(&service, "/").await;
    assert!(
        of_clients
            .iter()
            .flatten()
            .all(|instance| *instance == first_name),
        "{of_clients:?}"
    );
    check_headers(
        &|name| page.seen(name),
        DOMAIN,
        &service.client(0).to_string(),
    );
    file.cover("header_up X-Forwarded-For {remote_host}");
    file.cover("header_up X-Forwarded-Proto {scheme}");
    file.cover("header_up X-Forwarded-Host {host}");
    file.cover("header_up X-Forwarded-Port {port}");
    file.cover("header_up X-Real-IP {remote_host}");

    file.cover("max_fails 3");
    for fails in [2, 3] {
        assert_eq!(
            service.through(other, "/").await.instance(),
            first_name,
            "fewer failures in a row have no effect"
        );
        for _ in 0..fails {
            assert_eq!(service.through(other, "/hang-up").await.status, 502);
        }
    }
    assert_eq!(service.through(other, "/").await.instance(), second_name);
    let left_out = Instant::now();

    file.cover("@websockets");
    file.cover("path /socket.io/*");
    file.cover("header Connection *Upgrade*");
    file.cover("header Upgrade websocket");
    file.cover("handle @websockets");
    file.cover("import instances ip_hash");
    let mut rooms = (0..).map(|number| format!("room-{number}"));
    // Find a room on the first instance, so that it is lost with that instance.
    let room = loop {
        let room = rooms.next().unwrap();
        if service.get(&format!("/?roomId={room}")).await.instance() == first_name {
            break room;
        }
    };
    let mut guests = Guests::join(&service, &room);
    let together = guests.together();
    assert_eq!(together.instance, first_name);
    check_guests(&together, DOMAIN);
    for node in service.nodes() {
        let answers = |route: &str, class: &str| {
            let name =
                format!("twinsite_route_answers_total{{route=\"{route}\",class=\"{class}\"}}");
            metric(SocketAddr::new(node, METRICS_PORT), &name).unwrap_or_default()
        };
        assert!(
            answers("socket-io", "1xx") >= 2.0,
            "WebSockets of both ways that have some"
        );
        assert!(answers("socket-io", "2xx") < 1.0, "a poll is none");
        assert!(
            answers("rest", "1xx") < 1.0,
            "a WebSocket is not for the rest"
        );
    }
    guests.lose_connections();
    assert_eq!(guests.together().instance, first_name);

    for _ in 0..2 {
        file.cover("reverse_proxy gra-1:3443 gra-2:3443 sbg-1:3443 sbg-2:3443");
        file.cover("transport http");
        file.cover("dial_timeout 2s");
    }
    file.cover("read_timeout 600s");
    file.cover("write_timeout 600s");
    check_idle_timeouts(&service);
    file.cover("fail_duration 30s");
    // With its default, twinsite would have readmitted the upstream by now.
    tokio::time::sleep(Duration::from_secs(6).saturating_sub(left_out.elapsed())).await;
    let now = service.through(other, "/").await.instance();
    assert!(
        now == second_name || left_out.elapsed() >= Duration::from_secs(30),
        "{:?}",
        left_out.elapsed()
    );
    file.cover("health_interval 5s");
    // `adapt` keeps the shorter default, so two nodes probe more often than that interval allows.
    let elapsed = known_well.elapsed();
    let more = probes(&service.through(one, "/").await) - probes_before;
    assert!(
        more > 2.0 * (elapsed.as_secs_f64() / 4.5 + 2.0),
        "{more} probes in {elapsed:?}"
    );

    file.cover("lb_try_duration 2s");
    service
        .lab
        .cluster
        .kill(&ProcessName::Instance(first.name.clone()))
        .await
        .unwrap();
    let silent = FullListener::at(first.address).await;
    let requested_at = Instant::now();
    assert_eq!(
        service.through(one, "/").await.instance(),
        second_name,
        "another is tried"
    );
    let waited = requested_at.elapsed();
    assert!(
        (1_900..10_000).contains(&waited.as_millis()),
        "not taken within 2 s: {waited:?}"
    );
    drop(silent);
    assert_ne!(guests.together().instance, first_name);
    assert_eq!(file.0, [""; 0], "nobody has looked at these");
}

/// A listener with a full queue, which accepts no connections. It behaves like a dead host.
struct FullListener(#[allow(dead_code, reason = "held")] (std::net::TcpListener, Vec<TcpStream>));

impl FullListener {
    async fn at(address: SocketAddr) -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind(address).unwrap();
        let listener = socket.listen(1).unwrap().into_std().unwrap();
        let mut waiting = Vec::new();

        // Keep every connection that succeeds. The first timeout shows that the queue is full.
        let connect_timeout = Duration::from_millis(300);
        while let Ok(stream) =
            tokio::time::timeout(connect_timeout, TcpStream::connect(address)).await
        {
            waiting.push(stream.unwrap());
        }

        Self((listener, waiting))
    }
}
