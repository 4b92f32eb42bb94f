//! Media through a floating IP reaches the instance that owns the port, on any host and through any
//! owner.

use std::fs;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;
use twinsite_drill::scenario::topology::{ClusterShape, NetworkMode, StoreChoice};
use twinsite_lab::layout::Layout;
use twinsite_model::UpstreamName;
use twinsite_model::spec::{MediaPlan, from_toml, to_toml};
use twinsite_tests::{PersistentLab, in_namespace, lab_is_possible, wait_until};

const SOON: Duration = Duration::from_secs(40);

struct Cluster(PersistentLab);

impl Cluster {
    fn apply(&self, text: &str) {
        let file = self.0.directory().join("new.toml");
        fs::write(&file, text).unwrap();
        self.0
            .ask(&["apply", file.to_str().unwrap()])
            .assert_success();
    }

    /// Responds on an instance's ports with its name: to clients, and to the nodes' probes as
    /// config.js would.
    fn receive_media(&self, upstream: &UpstreamName, ports: [u16; 2]) {
        for port in ports {
            let name = upstream.to_string();
            let socket = in_namespace(&self.0.namespace(&name), move || {
                UdpSocket::bind(("0.0.0.0", port)).unwrap()
            });
            std::thread::spawn(move || {
                let mut buffer = [0; 256];
                while let Ok((length, from)) = socket.recv_from(&mut buffer) {
                    let request = String::from_utf8_lossy(&buffer[..length]).trim().to_owned();
                    socket
                        .send_to(format!("{request} {name}").as_bytes(), from)
                        .ok();
                }
            });
        }
    }

    /// Returns the instance that responds to a client at a port of the floating IP.
    fn answer(&self, to: SocketAddr) -> Option<String> {
        in_namespace(&self.0.namespace("clients"), move || {
            let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
            socket.connect(to).unwrap();
            socket
                .set_read_timeout(Some(Duration::from_millis(300)))
                .unwrap();
            socket.send(b"who").ok()?;

            let mut buffer = [0; 256];
            let length = socket.recv(&mut buffer).ok()?;
            Some(
                String::from_utf8_lossy(&buffer[..length])
                    .trim_start_matches("who ")
                    .to_owned(),
            )
        })
    }

    /// Asserts that every instance receives its media, and that the other sites' probes confirm it.
    #[track_caller]
    fn media_arrives(&self, when: &str, floating: IpAddr, plan: &MediaPlan) {
        for (upstream, ports) in plan.iter() {
            let to = SocketAddr::new(floating, ports.media().first());
            wait_until(&format!("{when}: {upstream} answers at {to}"), SOON, || {
                self.answer(to).as_deref() == Some(upstream.as_str())
            });
        }

        let owner = self.0.owner();
        let site = owner.split('-').next().unwrap().to_owned();
        let all = plan.iter().count() as u64;
        self.0
            .wait(&format!("{when}: the other sites reach all"), |status| {
                let media = status["floating_ips"][0]["media"]
                    .as_array()
                    .unwrap()
                    .clone();
                let far = media
                    .iter()
                    .filter(|by| !by["asked_by"].as_str().unwrap().starts_with(&site));
                let far: Vec<_> = far.collect();
                far.len() >= 2
                    && far
                        .iter()
                        .all(|by| by["reached"] == all && by["lost"].as_array().unwrap().is_empty())
            });
    }
}

#[test]
fn media_reaches_its_instance_before_and_after_a_move() {
    if !lab_is_possible() {
        return;
    }
    let cluster = Cluster(PersistentLab::up("media", &[], &[]));
    let lab = &cluster.0;
    let mut spec = from_toml(&lab.ask(&["spec", "show"]).out).unwrap();
    // Forwarding needs IP addresses instead of names.
    let layout = Layout::on(
        NetworkMode::Lab,
        0,
        spec.profile,
        &ClusterShape::default(),
        StoreChoice::Embedded,
    );
    for (upstream, instance) in spec.upstreams.iter_mut().zip(&layout.instances) {
        upstream.address = instance.address.to_string();
    }
    let before = to_toml(&spec).unwrap();
    let floating = spec.floating_ips[0].address.unwrap();
    let plan = MediaPlan::of(&spec).unwrap();
    for (upstream, ports) in plan.iter() {
        cluster.receive_media(upstream, [ports.media().first(), ports.probe()]);
    }
    let (_, first) = plan.iter().next().unwrap();
    let to = SocketAddr::new(floating, first.media().first());
    assert_eq!(cluster.answer(to), None, "no instance has requested it yet");
    let nodes: Vec<_> = spec
        .nodes
        .iter()
        .filter(|node| node.kind.may_own())
        .collect();
    for node in &nodes {
        // The setting that `twinsite render systemd` asks operators to put in sysctl.d.
        let set = || fs::write("/proc/sys/net/ipv4/ip_forward", "1").unwrap();
        in_namespace(&lab.namespace(node.name.as_str()), set);
    }

    let mut forwarding = spec.clone();
    forwarding.media.forward = true;
    cluster.apply(&to_toml(&forwarding).unwrap());
    cluster.media_arrives("before", floating, &plan);
    let holder = lab.owner();
    lab.run_on(&holder, "nft flush ruleset");
    cluster.media_arrives("after a flush of the rules", floating, &plan);

    let site = if holder.starts_with("gra") {
        "sbg"
    } else {
        "gra"
    };
    lab.ask(&["switchover", "--to", site]).assert_success();
    assert_ne!(lab.owner(), holder);
    cluster.media_arrives("after", floating, &plan);

    cluster.apply(&before);
    for node in &nodes {
        wait_until("the rules are gone", SOON, || {
            !lab.run_on(node.name.as_str(), "nft list tables")
                .contains("twinsite_media")
        });
    }
    assert_eq!(cluster.answer(to), None);
}
