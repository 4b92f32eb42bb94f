//! Real routing changes between a router and two servers, each in its own network namespace.

use crate::client::{ADDRESS, Client, GRA, SBG, fault, simulator};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::fs::File;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::process::Command;
use std::time::Duration;
use twinsite_provider_simulator::SimulatedProvider;
use twinsite_test_support::skip;

const PORT: u16 = 7;

/// The test's namespaces, deleted on drop.
struct Network(String);

impl Network {
    fn make() -> Result<Self, String> {
        if !rustix::process::geteuid().is_root() {
            return Err("making network namespaces needs root".to_owned());
        }
        if Command::new("ip").arg("-V").output().is_err() {
            return Err("`ip` is not installed".to_owned());
        }

        let network = Self(format!("twsim{}", std::process::id()));
        let router = network.name("router");
        run(&format!("netns add {router}"))?;
        for (number, server) in (1..).zip(["gra", "sbg"]) {
            let host = network.name(server);
            run(&format!("netns add {host}"))?;
            run(&format!(
                "-netns {host} link add eth0 type veth peer name {server} netns {router}"
            ))?;
            run(&format!("-netns {host} link set lo up"))?;
            run(&format!("-netns {host} link set eth0 up"))?;
            run(&format!(
                "-netns {host} address add 10.99.{number}.2/24 dev eth0"
            ))?;

            // Every server has the address, and only one gets its packets.
            run(&format!("-netns {host} address add {ADDRESS}/32 dev lo"))?;
            run(&format!("-netns {router} link set {server} up"))?;
            run(&format!(
                "-netns {router} address add 10.99.{number}.1/24 dev {server}"
            ))?;
        }

        Ok(network)
    }

    fn name(&self, host: &str) -> String {
        format!("{}-{host}", self.0)
    }

    /// Runs `work` on a thread in the host's namespace.
    fn inside<T: Send + 'static>(
        &self,
        host: &str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let namespace = self.name(host);
        let visit = move || {
            let place = File::open(format!("/run/netns/{namespace}")).unwrap();
            move_into_link_name_space(place.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
            work()
        };
        std::thread::spawn(visit).join().unwrap()
    }

    /// Starts a server that responds with its name until the process exits.
    fn serve(&self, server: &'static str) {
        let listener = self.inside(server, || TcpListener::bind(("0.0.0.0", PORT)).unwrap());
        std::thread::spawn(move || {
            while let Ok((mut stream, _)) = listener.accept() {
                drop(stream.write_all(server.as_bytes()));
            }
        });
    }

    /// Returns the name of the server that the router's clients reach at the address.
    fn answers(&self) -> Result<String, String> {
        self.inside("router", || {
            let address = SocketAddr::new(ADDRESS.parse().unwrap(), PORT);
            let connected = TcpStream::connect_timeout(&address, Duration::from_secs(2));
            let mut stream = connected.map_err(|error| error.to_string())?;
            let mut name = String::new();
            stream
                .read_to_string(&mut name)
                .map_err(|error| error.to_string())?;
            Ok(name)
        })
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for host in ["gra", "sbg", "router"] {
            drop(run(&format!("netns delete {}", self.name(host))));
        }
    }
}

fn run(arguments: &str) -> Result<(), String> {
    let output = Command::new("ip")
        .args(arguments.split(' '))
        .output()
        .map_err(|error| error.to_string())?;
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    if output.status.success() {
        Ok(())
    } else {
        Err(format!("ip {arguments}: {stderr}"))
    }
}

#[tokio::test]
async fn packets_follow_the_providers_routing() {
    let network = match Network::make() {
        Ok(network) => network,
        Err(why) => return skip(&why),
    };
    network.serve("gra");
    network.serve("sbg");

    let namespace = format!(
        "namespace = \"{}\"\ntime_scale = 1000",
        network.name("router")
    );
    let replaced = [
        ("time_scale = 1000", namespace.as_str()),
        ("number = 1", "number = 1\nvia = \"10.99.1.2\""),
        (
            "number = 2",
            "number = 2\nvia = \"10.99.2.2\"\ndevice = \"sbg\"",
        ),
        // Only IPv4 is routed here.
        (
            "[[address]]\nblock = \"2001:db8:f::/64\"\nrouted_to = \"ns1.ip-203-0-113.eu\"\n",
            "",
        ),
    ];
    let simulator = simulator(SimulatedProvider::Ovh, &replaced).await;
    let client = Client::new(&simulator);
    assert_eq!(network.answers().as_deref(), Ok("gra"), "from the start");

    let task = client.begin(SBG).await;
    client.until(task, "done").await;
    assert_eq!(
        network.answers().as_deref(),
        Ok("sbg"),
        "when it reports its end"
    );

    simulator.fault(fault("task-ends how=not-routed")).unwrap();
    let task = client.begin(GRA).await;
    client.until(task, "done").await;
    assert_eq!(
        network.answers().as_deref(),
        Ok("sbg"),
        "only the report changed"
    );
    simulator.stop().await;
    network.answers().unwrap_err();
}
