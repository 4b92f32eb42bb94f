//! Tests of the probes against a misbehaving server.

use super::*;
use crate::check::{judge_handshake, judge_response};
use crate::exchange::ProbeResponse;
use crate::{AnnouncedPage, AnnouncementPoller};
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use twinsite_model::spec::{ProbeKind, UpstreamProtocol};

/// A test server that sends `answer(n)` on its nth connection and records the request heads.
struct Server {
    address: String,
    heads: Arc<Mutex<Vec<String>>>,
    task: tokio::task::JoinHandle<()>,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Server {
    async fn start(answer: impl Fn(usize) -> Vec<u8> + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let heads: Arc<Mutex<Vec<String>>> = Arc::default();
        let seen = Arc::clone(&heads);
        let count = AtomicUsize::new(0);

        let answer = Arc::new(answer);
        let task = tokio::spawn(async move {
            loop {
                let Ok((mut stream, _)) = listener.accept().await else {
                    return;
                };

                let number = count.fetch_add(1, Ordering::Relaxed);
                let seen = Arc::clone(&seen);
                let answer = Arc::clone(&answer);
                tokio::spawn(async move {
                    let mut head = Vec::new();
                    while !head.ends_with(b"\r\n\r\n") {
                        let Ok(byte) = stream.read_u8().await else {
                            return;
                        };
                        head.push(byte);
                    }

                    seen.lock().push(String::from_utf8(head).unwrap());
                    let answer = answer(number);
                    drop(stream.write_all(&answer).await);
                    if answer.ends_with(b"HANG") {
                        std::future::pending::<()>().await;
                    }
                });
            }
        });

        Self {
            address,
            heads,
            task,
        }
    }

    fn heads(&self) -> Vec<String> {
        self.heads.lock().clone()
    }
}

fn answer(status: &str, extra: &str, body: &str) -> Vec<u8> {
    format!(
        "HTTP/1.1 {status}\r\ncontent-length: {}\r\n{extra}\r\n{body}",
        body.len()
    )
    .into_bytes()
}

/// A timeout that no passing test reaches.
const SOON: Duration = Duration::from_secs(30);

/// Returns a socket that keeps a port closed, and its address.
fn closed_port() -> (tokio::net::TcpSocket, String) {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap().to_string();
    (socket, address)
}

/// Returns the first status from probes with a short timeout.
async fn impatient_opinion(target: UpstreamTarget) -> HealthStatus {
    let probes = UpstreamProbes::start(DialMap::default(), 1);
    let mut health = quick();
    health.timeout.0 = Duration::from_millis(300);
    probes.configure(&health, vec![target]);
    first_opinion(&probes).await
}

fn quick() -> HealthSpec {
    use twinsite_model::spec::HumanDuration;
    HealthSpec {
        interval: HumanDuration(Duration::from_millis(40)),
        timeout: HumanDuration(SOON),
        ..HealthSpec::default()
    }
}

fn name() -> UpstreamName {
    UpstreamName::new("one").unwrap()
}

fn target(address: &str) -> UpstreamTarget {
    UpstreamTarget {
        name: name(),
        target: ConnectTarget::cleartext(address),
        overrides: ProbeOverrides::default(),
    }
}

async fn opinion_of_target(target: UpstreamTarget) -> HealthStatus {
    let probes = UpstreamProbes::start(DialMap::default(), 1);
    probes.configure(&quick(), vec![target]);
    first_opinion(&probes).await
}

async fn opinion_of(server: &Server, health: HealthSpec) -> HealthStatus {
    let probes = UpstreamProbes::start(DialMap::default(), 1);
    probes.configure(&health, vec![target(&server.address)]);
    first_opinion(&probes).await
}

async fn first_opinion(probes: &UpstreamProbes) -> HealthStatus {
    let mut opinions = probes.opinions();
    let found = opinions.wait_for(|opinions| opinions.contains_key(&name()));
    let found = tokio::time::timeout(SOON, found).await.unwrap().unwrap();
    found[&name()].clone()
}

#[tokio::test]
async fn a_good_response_passes_and_its_cookie_is_kept() {
    let server = Server::start(|_| {
        answer(
            "200 OK",
            "set-cookie: sid=abc; Path=/; Secure\r\n",
            "{\"status\":\"ok\"}",
        )
    })
    .await;
    let opinion = opinion_of(&server, quick()).await;
    assert!(opinion.healthy, "{opinion:?}");

    let heads = server.heads();
    assert!(
        heads
            .iter()
            .all(|head| head.contains("x-forwarded-proto: https"))
    );
    assert!(!heads[0].contains("cookie"));
    assert!(heads[1].contains("cookie: sid=abc\r\n"), "{}", heads[1]);
}

#[tokio::test]
async fn a_failure_tells_a_rejection_from_an_error_and_a_closed_port() {
    for (status, rejection) in [("400 Bad Request", Some(400)), ("503 Unavailable", None)] {
        let server = Server::start(move |_| answer(status, "", "")).await;
        let failure = opinion_of(&server, quick()).await.failure.unwrap();
        assert_eq!((failure.is_reached, failure.rejection), (true, rejection));
    }

    let (_socket, address) = closed_port();
    let failure = opinion_of_target(target(&address)).await.failure.unwrap();
    assert!(!failure.is_reached);
}

#[tokio::test]
async fn an_incomplete_body_times_out() {
    let server = Server::start(|_| {
        b"HTTP/1.1 200 OK\r\ncontent-length: 500\r\n\r\n{\"status\":\"ok\"HANG".to_vec()
    })
    .await;
    let opinion = impatient_opinion(target(&server.address)).await;
    assert_eq!(
        (opinion.healthy, opinion.gone, &*opinion.detail),
        (false, false, "late, no whole answer within 300 ms")
    );
    assert!(opinion.failure.unwrap().detection >= Duration::from_millis(3 * 300));
}

#[tokio::test]
async fn bad_status_fields_codes_and_truncated_responses_fail() {
    let server = Server::start(|_| answer("200 OK", "", "{\"status\":\"down\"}")).await;
    assert_eq!(
        opinion_of(&server, quick()).await.detail,
        "sick, reports the status \"down\""
    );

    let server = Server::start(|_| answer("503 Service Unavailable", "", "")).await;
    assert_eq!(
        opinion_of(&server, quick()).await.detail,
        "sick, answers 503 Service Unavailable at /health"
    );

    let server =
        Server::start(|_| b"HTTP/1.1 200 OK\r\ncontent-length: 500\r\n\r\nshort".to_vec()).await;
    assert!(!opinion_of(&server, quick()).await.healthy);

    let server = Server::start(|_| answer("200 OK", "", "<html>")).await;
    assert!(
        opinion_of(&server, quick()).await.healthy,
        "a body that is not JSON has no status"
    );
}

#[tokio::test]
async fn the_socket_io_handshake_is_checked_if_enabled() {
    let server = Server::start(|number| {
        let body = if number % 2 == 0 {
            "ok"
        } else {
            "0{\"sid\":\"x\"}"
        };
        answer("200 OK", "", body)
    })
    .await;
    assert!(
        opinion_of(
            &server,
            HealthSpec {
                socket_io: true,
                ..quick()
            }
        )
        .await
        .healthy
    );
    assert!(server.heads()[1].starts_with("GET /socket.io/?EIO=4&transport=polling "));

    let server = Server::start(|_| answer("200 OK", "", "ok")).await;
    let opinion = opinion_of(
        &server,
        HealthSpec {
            socket_io: true,
            ..quick()
        },
    )
    .await;
    assert_eq!(opinion.detail, "sick, Socket.IO opens no session");
}

#[tokio::test]
async fn suspicion_triggers_a_probe_and_removal_clears_the_status() {
    use twinsite_model::spec::HumanDuration;
    let server =
        Server::start(|number| answer(if number < 2 { "200 OK" } else { "500 Broken" }, "", ""))
            .await;
    let health = HealthSpec {
        interval: HumanDuration(Duration::from_millis(400)),
        fall: 1,
        ..quick()
    };
    let slow = HealthSpec {
        interval: HumanDuration(Duration::from_secs(4)),
        ..health
    };
    let probes = UpstreamProbes::start(DialMap::default(), 1);
    let target = target(&server.address);
    probes.configure(&slow, vec![target.clone()]);
    assert!(first_opinion(&probes).await.healthy);
    let began = Instant::now();
    probes.suspect(&name());
    let mut opinions = probes.opinions();
    drop(
        opinions
            .wait_for(|opinions| !opinions[&name()].healthy)
            .await
            .unwrap(),
    );
    assert!(
        began.elapsed() < Duration::from_secs(3),
        "waited for the next probe: {:?}",
        began.elapsed()
    );

    probes.configure(&slow, vec![target]);
    assert!(
        opinions.borrow().contains_key(&name()),
        "an unchanged target keeps its results"
    );
    probes.configure(&slow, Vec::new());
    assert!(opinions.borrow().is_empty());
}

#[tokio::test]
async fn new_settings_keep_the_status_but_a_new_address_does_not() {
    let server = Server::start(|_| answer("200 OK", "", "")).await;
    let probes = UpstreamProbes::start(DialMap::default(), 1);
    probes.configure(&quick(), vec![target(&server.address)]);
    let first = first_opinion(&probes).await;
    let cautious = HealthSpec {
        rise: 1_000,
        ..quick()
    };
    probes.configure(&cautious, vec![target(&server.address)]);

    let mut opinions = probes.opinions();
    assert!(opinions.borrow_and_update()[&name()].healthy);
    while opinions.borrow()[&name()].probed_at == first.probed_at {
        sleep(Duration::from_millis(10)).await;
    }

    let other = Server::start(|_| answer("200 OK", "", "")).await;
    probes.configure(&cautious, vec![target(&other.address)]);
    assert!(opinions.borrow().is_empty());
}

#[tokio::test]
async fn a_closed_port_fails_with_a_reason() {
    let (_socket, closed) = closed_port();
    let probes = UpstreamProbes::start(DialMap::default(), 1);
    probes.configure(&quick(), vec![target(&closed)]);
    let opinion = first_opinion(&probes).await;
    assert_eq!(
        (opinion.gone, &*opinion.detail),
        (true, "gone, cannot connect: connection refused")
    );
}

#[tokio::test]
async fn the_socket_io_probe_reads_only_the_head_and_revalidates() {
    let script = b"HTTP/1.1 200 OK\r\netag: \"4\"\r\ncontent-length: 150000\r\n\r\nHANG";
    let server = Server::start(|number| {
        if number == 0 {
            script.to_vec()
        } else {
            answer("304 Not Modified", "", "")
        }
    })
    .await;
    assert!(
        opinion_of(
            &server,
            HealthSpec {
                probe: ProbeKind::SocketIo,
                ..quick()
            }
        )
        .await
        .healthy
    );

    let second = &server.heads()[1];
    assert!(
        second.starts_with("GET /socket.io/socket.io.js ")
            && second.contains("if-none-match: \"4\""),
        "{second}"
    );
}

#[tokio::test]
async fn an_error_page_at_the_default_path_is_alive() {
    for body in ["{\"status\":404}".to_owned(), "x".repeat(200_000)] {
        let server = Server::start(move |_| answer("404 Not Found", "", &body)).await;
        assert!(opinion_of(&server, quick()).await.healthy);
    }
}

#[tokio::test]
async fn an_upstream_has_its_own_timings() {
    let server = Server::start(|_| answer("200 OK", "", "")).await;
    let mut common = quick();
    let mut target = target(&server.address);
    target.overrides.interval = Some(common.interval);
    target.overrides.rise = Some(7);
    common.interval.0 = Duration::from_hours(1);

    let probes = UpstreamProbes::start(DialMap::default(), 1);
    probes.configure(&common, vec![target]);
    assert!(first_opinion(&probes).await.healthy);
    assert!(server.heads().len() >= 7);
}

#[tokio::test]
async fn a_closed_health_port_is_no_denial() {
    let server = Server::start(|_| answer("503 Unavailable", "", "")).await;
    let mut target = target(&server.address);
    let streak = opinion_of_target(target.clone()).await.streak.unwrap();
    assert!(streak.is_denied && streak.ends_with_denial);

    let (closed, _) = closed_port();
    target.overrides.port = Some(closed.local_addr().unwrap().port());
    assert_eq!(opinion_of_target(target).await.streak.unwrap().denials, 0);
}

#[tokio::test]
async fn an_upstream_has_its_own_path_host_port_and_status() {
    let service = Server::start(|_| answer("500 Broken", "", "")).await;
    let admin = Server::start(|_| answer("401 Unauthorized", "", "")).await;
    let overrides = ProbeOverrides {
        probe: None,
        path: Some("/up?full=1".to_owned()),
        host: Some("app.example.org".to_owned()),
        port: admin.address.rsplit(':').next().unwrap().parse().ok(),
        status: vec![401],
        ..ProbeOverrides::default()
    };
    let target = UpstreamTarget {
        overrides,
        ..target(&service.address)
    };
    assert!(opinion_of_target(target.clone()).await.healthy);
    let head = &admin.heads()[0];
    assert!(
        head.starts_with("GET /up?full=1 ") && head.contains("host: app.example.org\r\n"),
        "{head}"
    );

    drop(admin);
    let opinion = opinion_of_target(target).await;
    assert!(
        !opinion.gone && opinion.detail.starts_with("sick, health port"),
        "{opinion:?}"
    );
}

#[tokio::test]
async fn a_stopped_process_is_late_in_every_protocol_and_passes_a_tcp_probe() {
    let stopped = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut target = target(&stopped.local_addr().unwrap().to_string());
    target.target.tls.verify = false;
    for protocol in [
        UpstreamProtocol::Http,
        UpstreamProtocol::H2c,
        UpstreamProtocol::Https,
    ] {
        target.target.protocol = protocol;
        let opinion = impatient_opinion(target.clone()).await;
        assert!(
            !opinion.gone && opinion.detail.starts_with("late"),
            "{protocol:?}: {opinion:?}"
        );
    }
    target.overrides.probe = Some(ProbeKind::Tcp);
    assert!(opinion_of_target(target).await.healthy);
}

#[tokio::test]
async fn the_read_back_keeps_its_session_and_reports_any_text() {
    let pages = ["<html>", "{\"announcedIp\":\"10.0.0.5, oops\"}"];
    let shown = Arc::new(AtomicUsize::new(0));
    let index = Arc::clone(&shown);
    let server = Server::start(move |_| {
        answer(
            "200 OK",
            "set-cookie: sid=abc\r\n",
            pages[index.load(Ordering::Relaxed)],
        )
    })
    .await;
    let read_back = AnnouncementPoller::start(DialMap::default(), Duration::from_millis(300));
    read_back.configure(vec![(name(), ConnectTarget::cleartext(&*server.address))]);

    let mut announced = read_back.announced();
    for page in [
        AnnouncedPage::Absent,
        AnnouncedPage::Text("10.0.0.5, oops".to_owned()),
    ] {
        let seen = announced.wait_for(|pages| pages.get(&name()) == Some(&page));
        drop(tokio::time::timeout(SOON, seen).await.unwrap());
        shown.store(1, Ordering::Relaxed);
    }

    let last = server.heads().pop().unwrap();
    assert!(
        last.contains("cookie: sid=abc") && last.contains("x-forwarded-proto: https"),
        "{last}"
    );
}

proptest::proptest! {
    #![proptest_config(twinsite_fuzz::config())]

    /// For any body, an error status code fails the check, and so does a `status` field that is an
    /// object, an array or null.
    #[test]
    fn fuzz_health_answer(
        body in twinsite_fuzz::mutated(
            [r#"{"status":"ok","rooms":3}"#, r#"{"status":503}"#, r#"0{"sid":"x","upgrades":[]}"#].map(Vec::from).into()
        ),
        status in 200_u16..600,
    ) {
        let status = http::StatusCode::from_u16(status).unwrap();
        let answer = ProbeResponse { status, headers: http::HeaderMap::new(), body: body.clone().into() };
        let settings = HealthSpec { path: "/up".to_owned(), ..quick() }.probe_with(&ProbeOverrides::default());
        let (well, opens) = (judge_response(&settings, &answer).is_ok(), judge_handshake(&answer).is_ok());
        proptest::prop_assert!(status.is_success() || !well && !opens);
        if let Ok(json) = serde_json::from_slice::<serde_json::Value>(&body)
            && json.get("status").is_some_and(|status| status.is_object() || status.is_array() || status.is_null())
        {
            proptest::prop_assert!(!well, "{}", json);
        }
    }
}

#[tokio::test]
async fn first_probes_are_spread_over_the_interval() {
    use twinsite_model::spec::HumanDuration;

    let (_socket, closed) = closed_port();
    let target = |number| UpstreamTarget {
        name: format!("m{number:03}").parse().unwrap(),
        ..target(&closed)
    };
    let health = HealthSpec {
        interval: HumanDuration(Duration::from_secs(1)),
        fall: 1,
        ..HealthSpec::default()
    };
    let probes = UpstreamProbes::start(DialMap::default(), 1);
    let began = Instant::now();
    probes.configure(&health, (0..500).map(target).collect());

    let statuses = probes
        .opinions()
        .wait_for(|statuses| statuses.len() == 500)
        .await
        .unwrap()
        .clone();
    for (status, place) in statuses.values().zip(0..) {
        assert!(
            status.probed_at >= began + Duration::from_millis(2) * place,
            "probe {place} was early"
        );
    }
}

#[tokio::test]
async fn failed_requests_and_an_ejection_change_only_the_detail() {
    let server = Server::start(|_| answer("200 OK", "", "")).await;
    let probes = UpstreamProbes::start(DialMap::default(), 1);
    probes.configure(&quick(), vec![target(&server.address)]);
    first_opinion(&probes).await;
    probes.show_ejected([name()].into());

    while server.heads().len() < 20 {
        let opinion = first_opinion(&probes).await;
        assert_eq!(
            (opinion.healthy, opinion.gone, &*opinion.detail),
            (true, false, "ejected for failed requests; answers")
        );
        probes.suspect(&name());
        sleep(Duration::from_millis(1)).await;
    }
    probes.show_ejected(BTreeSet::new());
    assert_eq!(first_opinion(&probes).await.detail, "answers");
}

/// Runs itself again in a process with few descriptors, because the limit applies to all tests of a
/// process.
#[tokio::test]
async fn a_lack_of_descriptors_is_no_failure_of_the_upstream() {
    const IS_LIMITED: &str = "TWINSITE_TEST_IS_LIMITED";

    if std::env::var_os(IS_LIMITED).is_none() {
        let mut again = std::process::Command::new("sh");
        again
            .args(["-c", "ulimit -n 64; exec \"$0\" a_lack_of_descriptors"])
            .arg(std::env::current_exe().unwrap());
        let output = again.env(IS_LIMITED, "1").output().unwrap();
        assert!(
            String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"),
            "{output:?}"
        );
        return;
    }

    let listener = std::net::TcpListener::bind("127.44.9.3:0").unwrap();
    let probes = UpstreamProbes::start(DialMap::default(), 1);
    let health = HealthSpec {
        probe: ProbeKind::Tcp,
        fall: 1,
        ..quick()
    };
    probes.configure(
        &health,
        vec![target(&listener.local_addr().unwrap().to_string())],
    );
    assert!(first_opinion(&probes).await.healthy);

    let mut files = Vec::new();
    while first_opinion(&probes).await.detail == "answers" {
        files.extend(std::iter::from_fn(|| std::fs::File::open("/dev/null").ok()));
        sleep(Duration::from_millis(1)).await;
    }

    let opinion = first_opinion(&probes).await;
    assert!(
        opinion.healthy && !opinion.gone && opinion.detail.contains("no free file descriptor"),
        "{opinion:?}"
    );

    drop((files, listener));
    probes
        .opinions()
        .wait_for(|opinions| opinions[&name()].gone)
        .await
        .unwrap();
}

#[tokio::test]
async fn a_full_queue_is_late_while_open_connections_acknowledge() {
    let (socket, address) = closed_port();
    let _listener = socket.listen(0).unwrap();
    let _queued = tokio::net::TcpStream::connect(&address).await.unwrap();
    let probes = UpstreamProbes::start(DialMap::default(), 1);
    let mut health = quick();
    health.timeout.0 = Duration::from_millis(50);
    probes.configure(&health, vec![target(&address)]);

    let mut opinions = probes.opinions();
    for (is_gone, word) in [(true, "gone"), (false, "late"), (true, "gone")] {
        let found = opinions.wait_for(|all| all.get(&name()).is_some_and(|it| it.gone == is_gone));
        let status = tokio::time::timeout(SOON, found).await.unwrap().unwrap()[&name()].clone();
        assert!(
            status.may_be_busy && status.detail.starts_with(word),
            "{status:?}"
        );
        probes.record_acknowledgement(&name(), Duration::from_secs(if is_gone { 0 } else { 9 }));
    }
}

/// The regular probes would wait for an hour, so every change comes from the silence of the site.
#[tokio::test]
async fn an_upstream_is_lost_with_its_site_only_without_any_sign_of_life() {
    let (socket, address) = closed_port();
    let hour = HumanDuration(Duration::from_hours(1));
    let listener = socket.listen(0).unwrap();
    let probes = UpstreamProbes::start(DialMap::default(), 1);
    let mut upstream = target(&address);
    upstream.overrides.probe = Some(ProbeKind::Tcp);
    probes.configure(
        &HealthSpec {
            interval: hour,
            timeout: hour,
            rise: 1,
            ..quick()
        },
        vec![upstream],
    );
    let mut opinions = probes.opinions();
    let mut wait_for = async |wanted: fn(&HealthStatus) -> bool| {
        let found = opinions.wait_for(|all| all.get(&name()).is_some_and(wanted));
        tokio::time::timeout(SOON, found).await.unwrap().unwrap()[&name()].clone()
    };
    let fall_silent = |since| {
        probes.suspect_site_loss(
            &name(),
            SiteSilence {
                since,
                connect_timeout: Duration::from_millis(100),
            },
        );
    };
    wait_for(|status| status.healthy).await;
    drop(listener.accept().await);

    // It accepts the quick connection and the regular one after it. That one stays in the queue,
    // and fills it.
    fall_silent(Instant::now());
    drop(listener.accept().await);
    sleep(KEEP_ALIVE_ANSWERED).await;
    assert!(wait_for(|_| true).await.healthy);

    let since = Instant::now() - KEEP_ALIVE_ANSWERED;
    probes.record_acknowledgement(&name(), Duration::ZERO);
    fall_silent(since);
    sleep(KEEP_ALIVE_ANSWERED).await;
    assert!(wait_for(|_| true).await.healthy, "an open connection works");

    fall_silent(Instant::now());
    assert!(!wait_for(|status| status.gone).await.healthy);
}

#[tokio::test]
async fn the_full_queue_of_a_unix_socket_is_late() {
    let folder = tempfile::tempdir().unwrap();
    let socket = tokio::net::UnixSocket::new_stream().unwrap();
    let path = folder.path().join("socket");
    socket.bind(&path).unwrap();

    let _listener = socket.listen(0).unwrap();
    let _queued = tokio::net::UnixStream::connect(&path).await.unwrap();
    let status = impatient_opinion(target(&format!("unix:{}", path.display()))).await;
    assert!(
        !status.gone && status.detail.starts_with("late"),
        "{status:?}"
    );
}

#[tokio::test]
async fn a_probe_can_expect_a_text() {
    for (body, is_healthy) in [("all Healthy", true), ("Unhealthy", false)] {
        let server = Server::start(move |_| answer("200 OK", "", body)).await;
        let mut target = target(&server.address);
        target.overrides.contains = Some("Healthy".to_owned());
        assert_eq!(opinion_of_target(target).await.healthy, is_healthy);
    }
}

#[tokio::test]
async fn an_own_interval_also_holds_between_failures() {
    let interval = Duration::from_millis(400);
    let status = |number| if number < 2 { "200 OK" } else { "503 No" };
    let server = Server::start(move |number| answer(status(number), "", "")).await;
    let mut target = target(&server.address);
    target.overrides.interval = Some(HumanDuration(interval));

    let probes = UpstreamProbes::start(DialMap::default(), 1);
    probes.configure(&quick(), vec![target]);
    let mut opinions = probes.opinions();
    let failed = opinions.wait_for(|all| all.get(&name()).is_some_and(|it| !it.healthy));
    let failed = tokio::time::timeout(SOON, failed).await.unwrap().unwrap();
    assert!(failed[&name()].failure.unwrap().detection >= 2 * interval);
}
