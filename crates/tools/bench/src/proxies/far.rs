//! The second process of a proxy, which stands for the upstreams' site. It ends the TLS between the
//! sites and copies the bytes. It shares the first one's processor, and counts in the figure.

use super::{ListenAddresses, PROXY_PROCESSOR, ProxyKind};
use crate::error::BenchError;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::{Child, Command, Stdio};

const NODE: &str = r#"node = "sbg-1"
cluster_file = "cluster.toml"
data = "far-data"
cores = 1

[tls]
ca = "ca.pem"
cert = "far.pem"
key = "far.key"
"#;

/// Returns one of the three addresses of the second process.
fn address(places: &ListenAddresses, number: usize) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, places.proxy.port() + 3 + number as u16).into()
}

/// Returns the tables of `cluster.toml` that add the second node.
pub(super) fn specification(places: &ListenAddresses) -> String {
    let [peer, api, http] = [0, 1, 2].map(|number| address(places, number));
    format!(
        r#"[[node]]
id = 2
name = "sbg-1"
site = "sbg"
kind = "edge"
peer = "{peer}"
api = "{api}"
http = ["{http}"]

[policy]
encrypt_private = true
healthy_upstreams_min = 0
"#
    )
}

/// Returns how the first HAProxy reaches an upstream. Only handshakes would differ with verification.
pub(super) fn haproxy_server(places: &ListenAddresses, number: usize) -> String {
    format!("{} ssl verify none", address(places, number))
}

/// The mode `tcp` is HAProxy's cheapest way to do this.
fn haproxy(places: &ListenAddresses, home: &Path) -> String {
    let mut text = "global\n  nbthread 1\n  maxconn 9500\n\
                    defaults\n  mode tcp\n  timeout connect 2s\n  timeout client 600s\n  \
                    timeout server 600s\n"
        .to_owned();

    for (number, upstream) in places.upstreams.iter().enumerate() {
        text += &format!(
            "listen far{number}\n  bind {} ssl crt {}\n  server only {upstream}\n",
            address(places, number),
            home.join("both.pem").display()
        );
    }
    text
}

pub(super) fn start(
    proxy: ProxyKind,
    program: &Path,
    places: &ListenAddresses,
    home: &Path,
) -> Result<Child, BenchError> {
    let (file, text, arguments) = if proxy.is_node() {
        ("far.toml", NODE.to_owned(), ["node", "--config"])
    } else {
        ("far.cfg", haproxy(places, home), ["-db", "-f"])
    };
    let file = home.join(file);
    fs::write(&file, text).map_err(BenchError::io(file.display().to_string()))?;

    let mut command = Command::new("taskset");
    command.args(["--cpu-list", &PROXY_PROCESSOR.to_string()]);
    command.arg(program).args(arguments).arg(file);
    command.stdin(Stdio::null()).stdout(Stdio::null());
    command.stderr(Stdio::null());
    command.spawn().map_err(|source| BenchError::Start {
        program: program.display().to_string(),
        source,
    })
}
