//! Media through a floating IP: from a client on a network of its own to the instance whose ports they are, wherever that runs
//! and whoever holds the address.

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::fs;
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use twinsite_model::spec::{MediaPlan, from_toml};
use twinsite_model::{ClusterSpec, UpstreamName};
use twinsite_tests::{Said, in_namespace, lab_is_possible, owner, program, run};

const SOON: Duration = Duration::from_secs(40);

/// A cluster in a lab, until this is dropped.
struct Cluster {
    demo: Child,
    folder: tempfile::TempDir,
}

impl Cluster {
    fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mut command = Command::new(program());
        command.args(["demo", "--lab", "--embedded", "--directory"]).arg(folder.path().join("cluster"));
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut demo = command.spawn().unwrap();
        let mut lines = BufReader::new(demo.stdout.take().unwrap()).lines();
        let mut said = Vec::new();
        while !said.iter().any(|line: &String| line.contains("Ctrl-C ends everything")) {
            said.push(lines.next().unwrap_or_else(|| panic!("{said:?}")).unwrap());
        }
        // It goes on talking.
        std::thread::spawn(move || lines.for_each(drop));
        Self { demo, folder }
    }

    fn path(&self, file: &str) -> PathBuf {
        self.folder.path().join(file)
    }

    fn ask(&self, arguments: &[&str]) -> Said {
        let client = self.path("cluster/client.toml").display().to_string();
        run(&[arguments, &["--client", &client]].concat())
    }

    fn status(&self) -> Value {
        self.ask(&["status", "--json"]).json()
    }

    fn spec(&self) -> ClusterSpec {
        from_toml(&self.ask(&["spec", "show"]).out).unwrap()
    }

    fn apply(&self, text: &str) {
        let file = self.path("new.toml");
        fs::write(&file, text).unwrap();
        let said = self.ask(&["apply", &file.display().to_string()]);
        assert_eq!(said.code, 0, "{said:?}");
    }

    fn namespace(&self, host: &str) -> String {
        format!("twinsite-lab-{}-{host}", self.demo.id())
    }

    /// Answers at every port of an instance that is asked: with its name to clients, and as its config.js does to nodes.
    fn receive_media(&self, upstream: &UpstreamName, ports: [u16; 2]) {
        for port in ports {
            let name = upstream.to_string();
            let socket =
                in_namespace(&self.namespace(&name), move || UdpSocket::bind(("0.0.0.0", port)).unwrap());
            std::thread::spawn(move || {
                let mut buffer = [0; 256];
                while let Ok((length, from)) = socket.recv_from(&mut buffer) {
                    let asked = String::from_utf8_lossy(&buffer[..length]).trim().to_owned();
                    socket.send_to(format!("{asked} {name}").as_bytes(), from).ok();
                }
            });
        }
    }

    /// Who answers a client at a port of the floating IP.
    fn answer(&self, to: SocketAddr) -> Option<String> {
        in_namespace(&self.namespace("clients"), move || {
            let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
            socket.connect(to).unwrap();
            socket.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
            socket.send(b"who").ok()?;
            let mut buffer = [0; 256];
            let length = socket.recv(&mut buffer).ok()?;
            Some(String::from_utf8_lossy(&buffer[..length]).trim_start_matches("who ").to_owned())
        })
    }

    /// Every instance gets what is meant for it, and the nodes of the other sites have found so too.
    #[track_caller]
    fn media_arrives(&self, when: &str, floating: IpAddr, plan: &MediaPlan) {
        for (upstream, ports) in plan.iter() {
            let to = SocketAddr::new(floating, ports.media().first());
            wait(&format!("{when}: {upstream} answers at {to}"), || {
                self.answer(to).as_deref() == Some(upstream.as_str())
            });
        }
        let owner = owner(&self.status()).unwrap();
        let site = owner.split('-').next().unwrap().to_owned();
        let all = plan.iter().count() as u64;
        wait(&format!("{when}: the other sites reach all"), || {
            let status = self.status();
            let media = status["floating_ips"][0]["media"].as_array().unwrap().clone();
            let far = media.iter().filter(|by| !by["asked_by"].as_str().unwrap().starts_with(&site));
            let far: Vec<_> = far.collect();
            far.len() >= 2
                && far.iter().all(|by| by["reached"] == all && by["lost"].as_array().unwrap().is_empty())
        });
    }

    fn rules(&self, host: &str) -> String {
        let output = Command::new("ip")
            .args(["netns", "exec", &self.namespace(host), "nft", "list", "tables"])
            .output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        kill_process(Pid::from_child(&self.demo), Signal::INT).ok();
        self.demo.wait().ok();
    }
}

#[track_caller]
fn wait(what: &str, wanted: impl Fn() -> bool) {
    let deadline = Instant::now() + SOON;
    while !wanted() {
        assert!(Instant::now() < deadline, "{what}: not within {SOON:?}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn media_reaches_its_instance_before_and_after_a_move() {
    if !lab_is_possible("media through a floating IP") {
        return;
    }
    let cluster = Cluster::start();
    let before = cluster.ask(&["spec", "show"]).out;
    let spec = cluster.spec();
    let (floating, plan) = (spec.floating_ips[0].address, MediaPlan::of(&spec).unwrap());
    for (upstream, ports) in plan.iter() {
        cluster.receive_media(upstream, [ports.media().first(), ports.probe()]);
    }
    let (_, first) = plan.iter().next().unwrap();
    let to = SocketAddr::new(floating, first.media().first());
    assert_eq!(cluster.answer(to), None, "nobody has asked for it yet");
    let nodes: Vec<_> = spec.nodes.iter().filter(|node| node.kind.may_own()).collect();
    for node in &nodes {
        // What `twinsite render systemd` has an operator write into sysctl.d.
        let set = || fs::write("/proc/sys/net/ipv4/ip_forward", "1").unwrap();
        in_namespace(&cluster.namespace(node.name.as_str()), set);
    }

    cluster.apply(&format!("{before}\n[media]\nforward = true\n"));
    cluster.media_arrives("before", floating, &plan);
    let holder = owner(&cluster.status()).unwrap();
    let flush = ["netns", "exec", &cluster.namespace(&holder), "nft", "flush", "ruleset"];
    assert!(Command::new("ip").args(flush).status().unwrap().success());
    cluster.media_arrives("after somebody flushed the rules", floating, &plan);

    let site = if holder.starts_with("gra") { "sbg" } else { "gra" };
    let moved = cluster.ask(&["switchover", "--to", site]);
    assert_eq!(moved.code, 0, "{moved:?}");
    assert_ne!(owner(&cluster.status()), Some(holder));
    cluster.media_arrives("after", floating, &plan);

    cluster.apply(&before);
    for node in &nodes {
        wait("the rules are gone", || !cluster.rules(node.name.as_str()).contains("twinsite_media"));
    }
    assert_eq!(cluster.answer(to), None);
}
