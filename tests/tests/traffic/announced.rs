//! `announcedIp` changes in a running Node process that uses the config.js from `twinsite render`.

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use twinsite_lab::layout::METRICS_PORT;
use twinsite_tests::{CommandOutput, LoneNode, profile, require, retry, run};

const SOON: Duration = Duration::from_secs(30);
/// A stand-in for the meeting server: loads `config.js` the same way, and reads it for each
/// transport.
const SERVER: &str = r"
const config = { cookieName: 'edumeet.sid', mediasoup: { webRtcTransport: { listenIps: [ { announcedIp: null } ] } } };
Object.assign(config, require('./config.js'));
require('http').createServer((request, response) => {
  if (request.url === '/health') return response.end(JSON.stringify({ status: 'ok' }));
  const fs = require('fs');
  if (request.url === '/announced' && fs.existsSync('page.json')) return response.end(fs.readFileSync('page.json'));
  if (request.url !== '/transport') return response.end('<html>every other path is the page</html>');
  const options = { ...config.mediasoup.webRtcTransport, appData: {} };
  const listenIps = options.listenIps.map(({ ip, announcedIp }) => ({ ip, announcedIp }));
  response.end(JSON.stringify({ pid: process.pid, listenIps, worker: config.mediasoup.worker }));
}).listen(config.listeningPort, config.listeningHost);
";

/// A node that holds the floating IP, and one instance of its site. All processes stop on drop.
struct Site {
    files: LoneNode,
    processes: Vec<Child>,
    endpoint: SocketAddr,
}

impl Site {
    /// Starts the server that reads a rendered configuration, unless `restart` gives a command that
    /// manages another one.
    fn start(media_port: u16, restart: Option<&str>) -> Self {
        let files = LoneNode::single(profile());
        // The server binds its last media port on all addresses, so each test needs a range of its
        // own.
        let media = format!("\n[media]\nports = \"{media_port}-{}\"\n", media_port + 999);
        files.write("cluster.toml", &(files.read("cluster.toml") + &media));

        let place = &files.layout.nodes[0];
        let endpoint = SocketAddr::new(place.ip, 7103);
        let instance = files.layout.instances[0].name.to_string();
        let more = format!(
            "\n\
             [announce]\n\
             listen = \"{endpoint}\"\n\n\
             [[instance]]\n\
             upstream = \"{instance}\"\n\
             announced_file = \"announced\"\n"
        );

        let more = restart.map_or(more.clone(), |command| {
            format!("{more}restart = \"{command}\"\n")
        });
        let metrics = format!("\n[metrics]\nlisten = \"{}:{METRICS_PORT}\"\n", place.ip);
        files.write("node.toml", &(files.read("node.toml") + &metrics + &more));

        let config = files.path("node.toml").display().to_string();
        let rendered = run(&["render", "config-js", &instance, "--config", &config]);
        assert_eq!(rendered.code, 0, "{rendered:?}");

        files.write("config.js", &rendered.out);
        files.write("server.js", SERVER);
        let mut server = Command::new("node");
        server
            .arg("server.js")
            .current_dir(files.folder.path())
            .env("COOKIE_SECRET", "a secret")
            .stdin(Stdio::null());
        server.stderr(File::create(files.path("server.log")).unwrap());

        let mut processes = vec![files.spawn("guardian"), files.spawn("node")];
        if restart.is_none() {
            processes.push(server.spawn().unwrap());
        }

        Self {
            files,
            processes,
            endpoint,
        }
    }

    fn ask(&self, arguments: &[&str]) -> CommandOutput {
        let client = self.files.path("client.toml").display().to_string();
        run(&[arguments, &["--client", &client]].concat())
    }

    /// Returns the transport that a new participant would get, with the server's PID.
    fn transport(&self) -> Option<Value> {
        serde_json::from_str(&get(
            self.files.layout.instances[0].address,
            "/transport",
            "*/*",
        )?)
        .ok()
    }

    #[track_caller]
    fn announces(&self, address: &str) -> Value {
        self.until(&format!("it announces {address}"), || {
            self.transport()
                .filter(|transport| transport["listenIps"][0]["announcedIp"] == address)
        })
    }

    /// Returns the instance's status once the cluster has committed that it announces this address.
    fn recorded(&self, address: &str) -> Option<Value> {
        let status: Value = serde_json::from_str(&self.ask(&["status", "--json"]).out).ok()?;
        let name = self.files.layout.instances[0].name.as_str();
        let upstream = status["upstreams"]
            .as_array()?
            .iter()
            .find(|upstream| upstream["name"] == name)?
            .clone();
        (upstream["announced"] == address).then_some(upstream)
    }

    /// Switches the site to announcing its own address.
    fn announce_own(&self) {
        let spec = self.ask(&["spec", "show"]).out;
        assert!(spec.contains("announce = \"floating\""), "{spec}");
        self.files.write(
            "new.toml",
            &spec.replace("announce = \"floating\"", "announce = \"site\""),
        );
        self.ask(&["apply", &self.files.path("new.toml").display().to_string()])
            .assert_success();
    }

    #[track_caller]
    fn until<T>(&self, what: &str, wanted: impl Fn() -> Option<T>) -> T {
        retry(what, SOON, || {
            wanted().ok_or_else(|| self.files.read("server.log"))
        })
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for process in self.processes.iter_mut().rev() {
            LoneNode::end(process);
        }
        // A server started by the restart command is not a child of this process.
        let pid = std::fs::read_to_string(self.files.path("server.pid")).ok();
        if let Some(pid) = pid.and_then(|pid| Pid::from_raw(pid.trim().parse().ok()?)) {
            kill_process(pid, Signal::KILL).ok();
        }
    }
}

/// Returns the body of a successful response.
fn get(from: SocketAddr, path: &str, accept: &str) -> Option<String> {
    let mut stream = TcpStream::connect_timeout(&from, Duration::from_secs(1)).ok()?;
    stream.set_read_timeout(Some(SOON)).unwrap();
    let request =
        format!("GET {path} HTTP/1.1\r\nHost: a\r\nAccept: {accept}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).ok()?;

    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    let (head, body) = answer.split_once("\r\n\r\n")?;

    // Node sends chunked responses.
    let body = if head.to_lowercase().contains("chunked") {
        body.lines().nth(1).unwrap_or_default().to_owned()
    } else {
        body.to_owned()
    };
    head.starts_with("HTTP/1.1 200").then_some(body)
}

#[test]
fn an_address_changes_in_a_running_server() {
    if require("node").is_none() {
        return;
    }
    let site = Site::start(20_000, None);
    let layout = &site.files.layout;
    let floating = layout.floating.ip().to_string();
    let own = layout.site_address(&layout.sites[0]).to_string();
    let first = site.announces(&floating);
    assert_eq!(
        (
            &first["worker"]["rtcMinPort"],
            &first["worker"]["rtcMaxPort"]
        ),
        (&20_000.into(), &20_998.into())
    );

    // The server reports the address through the endpoint, which is its only way to do so.
    let name = layout.instances[0].name.to_string();
    let upstream = site.until("its announcement is committed", || site.recorded(&floating));
    assert!(
        upstream["announced_since_ms"].as_u64() > Some(0),
        "{upstream}"
    );

    // A client long-polls for the next address.
    let endpoint = site.endpoint;
    let path = format!("/v1/announced-ip?upstream={name}&after={floating}&wait=30s");
    let waiting = std::thread::spawn(move || get(endpoint, &path, "text/plain"));
    site.announce_own();
    let second = site.announces(&own);
    assert_eq!(first["pid"], second["pid"], "without a restart");
    assert_eq!(waiting.join().unwrap(), Some(format!("{own}\n")));
    site.until("the change is agreed on", || site.recorded(&own));
    let explained = site.ask(&["explain"]).out;
    assert!(
        explained.contains(&format!("{name} at gra: {own} for ")),
        "{explained}"
    );

    // The server also responds to the nodes' media probes.
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_read_timeout(Some(SOON)).unwrap();
    let question = format!("{:<128}", "twinsite-media 1 0123456789abcdef");
    for request in [
        "twinsite-media 1 0123456789abcdef",
        "something else",
        &question,
    ] {
        socket
            .send_to(request.as_bytes(), ("127.0.0.1", 20_999))
            .unwrap();
    }
    let mut buffer = [0; 256];
    let length = socket.recv(&mut buffer).unwrap();
    assert_eq!(
        buffer[..length],
        *format!("twinsite-media 1 0123456789abcdef {name}").as_bytes()
    );
    socket
        .set_read_timeout(Some(Duration::from_millis(200)))
        .unwrap();
    assert!(
        socket.recv(&mut buffer).is_err(),
        "shorter questions and others get no answer"
    );
}

/// A server that reads its address only at start-up, and its restart script.
const SIMPLE_SERVER: &str = r"
require('http').createServer((request, response) => response.end(request.url === '/transport'
  ? JSON.stringify({ pid: process.pid, listenIps: [ { announcedIp: process.env.ANNOUNCED_IP } ] })
  : JSON.stringify({ status: 'ok' }))).listen(process.argv[3], process.argv[2]);
";
const RESTART: &str = r#"cd "$(dirname "$0")" || exit 1
[ -e server.pid ] && kill "$(cat server.pid)"
ANNOUNCED_IP="$(cat announced)" node simple.js HOST PORT >simple.log 2>&1 </dev/null &
echo $! >server.pid
"#;

#[test]
fn a_server_without_live_updates_is_restarted() {
    if require("node").is_none() {
        return;
    }

    let folder = tempfile::tempdir().unwrap();
    // The node needs the script's path before the site's folder exists.
    let link = folder.path().join("site");
    let site = Site::start(21_000, Some(&format!("sh {}/restart.sh", link.display())));
    std::os::unix::fs::symlink(site.files.folder.path(), &link).unwrap();

    let layout = &site.files.layout;
    let floating = layout.floating.ip().to_string();
    let own = layout.site_address(&layout.sites[0]).to_string();
    let address = layout.instances[0].address;
    site.files.write("simple.js", SIMPLE_SERVER);

    let restart = RESTART
        .replace("HOST", &address.ip().to_string())
        .replace("PORT", &address.port().to_string());
    site.files.write("restart.sh", &restart);
    site.until("the node names the address to announce", || {
        site.files.path("announced.started").exists().then_some(())
    });
    assert!(
        Command::new("sh")
            .arg(link.join("restart.sh"))
            .status()
            .unwrap()
            .success()
    );

    let first = site.announces(&floating);
    site.until("its initial address is committed", || {
        site.recorded(&floating)
    });
    site.announce_own();

    let second = site.announces(&own);
    assert_ne!(first["pid"], second["pid"]);
    site.until("the change is agreed on", || site.recorded(&own));
}

#[test]
fn an_invalid_announcement_is_shown_verbatim() {
    if require("node").is_none() {
        return;
    }

    let site = Site::start(22_000, None);
    let floating = site.files.layout.floating.ip().to_string();
    let announce = |text: &str| {
        site.files.write(
            "page.json",
            &serde_json::json!({ "announcedIp": text }).to_string(),
        );
    };
    announce(&floating);
    site.until("the address is recorded", || site.recorded(&floating));

    for (text, shown) in [
        (
            "meet.exmaple.org",
            "`meet.exmaple.org`, which is no address",
        ),
        ("", "nothing"),
    ] {
        announce(text);
        let line = format!("announces {shown}, and should announce {floating}");
        site.until(&line, || {
            site.ask(&["status"]).out.contains(&line).then_some(())
        });
        assert_eq!(site.recorded(&floating), None);
    }

    let metrics = SocketAddr::new(site.endpoint.ip(), METRICS_PORT);
    site.until("the alarm", || {
        get(metrics, "/metrics", "*/*")
            .filter(|page| page.contains("twinsite_alarm{alarm=\"drift\"} 1"))
    });
    announce(&floating);
    site.until("the address is shown again", || site.recorded(&floating));
}
