//! A single node reports the faults that its probes of the upstream cannot show.

use serde_json::Value;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use twinsite_model::Profile;
use twinsite_tests::{
    LoneNode, http_get, http_ok, in_namespace, lab_is_possible, retry, run, wait_until,
};

const SOON: Duration = Duration::from_secs(40);

/// A node with one upstream, which always passes its probes. The node ejects it after one failed
/// request.
struct Service {
    files: LoneNode,
    processes: [Child; 2],
    /// Whether the upstream responds to `/shop` with 500.
    is_broken: Arc<AtomicBool>,
}

impl Service {
    /// Starts the service with this route in first place, and waits until it serves.
    fn start(route: &str) -> Self {
        let files = LoneNode::single(Profile::Wan);
        files.replace(
            "cluster.toml",
            "[[route]]",
            &format!("[[route]]\n{route}\n\n[[route]]"),
        );

        let mut spec: toml::Table = files.read("cluster.toml").parse().unwrap();
        spec["health"]
            .as_table_mut()
            .unwrap()
            .insert("eject_after".to_owned(), 1.into());
        files.write("cluster.toml", &spec.to_string());

        let listener = TcpListener::bind(files.layout.instances[0].address).unwrap();
        let is_broken = Arc::<AtomicBool>::default();
        let breaks = Arc::clone(&is_broken);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let breaks = Arc::clone(&breaks);
                std::thread::spawn(move || respond(&stream, &breaks));
            }
        });

        let processes = ["node", "guardian"].map(|command| files.spawn(command));
        let this = Self {
            files,
            processes,
            is_broken,
        };
        this.wait("a healthy upstream", |status| {
            status["upstreams"][0]["verdict"] == "healthy"
        });
        wait_until("the node serves", SOON, || http_ok(this.address(), "/shop"));
        this
    }

    fn address(&self) -> std::net::SocketAddr {
        self.files.layout.own_http(&self.files.layout.nodes[0])
    }

    /// Sends requests as a client, until `status` meets a condition.
    fn wait(&self, what: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        let client = self.files.path("client.toml").display().to_string();
        retry(what, SOON, || {
            http_get(self.address(), "/shop");
            std::thread::sleep(Duration::from_millis(100));
            run(&["status", "--json", "--client", &client]).json_if(&wanted)
        })
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        for process in &mut self.processes {
            LoneNode::end(process);
        }
    }
}

fn respond(mut stream: &TcpStream, is_broken: &AtomicBool) {
    let lines = BufReader::new(stream).lines().map_while(Result::ok);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let fails = head.first().is_some_and(|line| line.contains("/shop"))
        && is_broken.load(Ordering::Relaxed);
    let status = if fails { "500 Broken" } else { "200 OK" };
    drop(write!(
        stream,
        "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: 0\r\n\r\n"
    ));
}

/// Whether an alarm of this name has a text.
fn has_alarm(status: &Value, name: &str, text: &str) -> bool {
    let mut alarms = status["alarms"].as_array().into_iter().flatten();
    alarms.any(|alarm| alarm["name"] == name && alarm.to_string().contains(text))
}

#[test]
fn failing_requests_and_a_missing_root_raise_alarms_until_the_repair() {
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path().join("app").display().to_string();
    let service = Service::start(&format!(
        "name = 'shop'\n\
         path = '/shop'\n\
         eject_status = ['5xx']\n\n\
         [[route]]\n\
         name = 'app'\n\
         path = '/app/*'\n\
         files.root = '{root}'"
    ));
    service.is_broken.store(true, Ordering::Relaxed);

    let upstream = &service.files.layout.instances[0].name;
    let cause = format!("route shop get 5xx responses from upstream {upstream}");
    let status = service.wait("both alarms and the ejection", |status| {
        has_alarm(status, "requests-fail", &cause)
            && has_alarm(status, "node-degraded", &root)
            && status["upstreams"][0]["evidence"]
                .to_string()
                .contains("good (ejected")
    });
    assert_eq!(status["upstreams"][0]["verdict"], "healthy");

    service.is_broken.store(false, Ordering::Relaxed);
    fs::create_dir(&root).unwrap();
    service.wait("the end of both alarms", |status| {
        !has_alarm(status, "requests-fail", "") && !has_alarm(status, "node-degraded", &root)
    });
}

#[test]
fn a_node_without_upstreams_is_a_ready_candidate() {
    let files = LoneNode::single(Profile::Wan);
    let mut spec: toml::Table = files.read("cluster.toml").parse().unwrap();
    spec.remove("upstream").unwrap();
    spec.extend(
        "route = [{ name = 'all', respond = { status = 200 } }]"
            .parse::<toml::Table>()
            .unwrap(),
    );
    files.write("cluster.toml", &spec.to_string());

    let processes = ["node", "guardian"].map(|command| files.spawn(command));
    let service = Service {
        files,
        processes,
        is_broken: Arc::default(),
    };
    let client = service.files.path("client.toml").display().to_string();
    retry("a ranked candidate", SOON, || {
        run(&["explain", "--json", "--client", &client])
            .json_if(|it| it.to_string().contains(r#""rank":0"#))
    });
}

/// A network namespace that is deleted on drop.
struct Namespace(String);

impl Drop for Namespace {
    fn drop(&mut self) {
        drop(
            Command::new("ip")
                .args(["netns", "delete", &self.0])
                .status(),
        );
    }
}

#[test]
fn used_up_ports_raise_an_alarm_and_change_no_vote() {
    if !lab_is_possible() {
        return;
    }

    let namespace = Namespace(format!("twinsite-ports-{}", std::process::id()));
    for arguments in [
        &["netns", "add", &namespace.0][..],
        &["-n", &namespace.0, "link", "set", "lo", "up"],
    ] {
        assert!(
            Command::new("ip")
                .args(arguments)
                .status()
                .unwrap()
                .success()
        );
    }

    in_namespace(&namespace.0, || {
        fs::write("/proc/sys/net/ipv4/ip_local_port_range", "50000 50099").unwrap();
        fs::write("/proc/sys/net/ipv4/tcp_max_tw_buckets", "0").unwrap();
        let service = Service::start("name = 'shop'\npath = '/shop'");
        let held = std::cell::RefCell::new(Vec::new());
        let status = service.wait("the alarm", |status| {
            let connect = || TcpStream::connect(service.files.layout.instances[0].address).ok();
            held.borrow_mut().extend(std::iter::from_fn(connect));
            let evidence = status["upstreams"][0]["evidence"].to_string();
            assert!(
                !evidence.contains("bad (") && !evidence.contains("ejected"),
                "{evidence}"
            );
            let is_old = status["upstreams"][0]["evidence_age_ms"].as_u64() > Some(4_000);
            has_alarm(status, "node-degraded", "no free port")
                && evidence.contains("not sent")
                && is_old
        });
        assert_eq!(status["upstreams"][0]["verdict"], "healthy");
    });
}
