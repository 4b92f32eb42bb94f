//! Three bare hosts that know each other only by public addresses, as in the guide for failover by DNS.
//! The operator's machine is the router between them, and the name server.

use super::SOON;
use super::deploy::{GRA, SBG, WITNESS, bare_hosts};
use super::field::{DESK, Field};
use crate::founding::name_server;
use serde_json::Value;
use twinsite_tests::{require, retry};

const GUIDE: &str = include_str!("../../../../docs/guides/dns-failover.md");
pub(super) const PUBLIC_A: &str = "192.0.2.10";
pub(super) const PUBLIC_B: &str = "198.51.100.10";
const PUBLIC_C: &str = "203.0.113.10";
const CAPTURE: &str = "between-hosts.pcap";

/// The sites `a`, `b` and `c` are the hosts `GRA`, `SBG` and `WITNESS`.
pub(super) struct Hosters(pub(super) Field);

/// Returns the guide's `init` and `deploy`, with the services of this field.
pub(super) fn guide_commands() -> (String, String) {
    let (_, rest) = GUIDE.split_once("```sh\n").unwrap();
    let (block, _) = rest.split_once("```").unwrap();
    let services = format!("rfc2136 --dns-server {DESK} --webhook-file webhook-url");
    let (init, deploy) = block.trim().rsplit_once('\n').unwrap();
    (init.replace("cloudflare", &services), deploy.to_owned())
}

impl Hosters {
    /// With `has_nat`, the host at `b` lacks its public address.
    pub(super) fn if_possible(has_nat: bool) -> Option<Self> {
        require("tcpdump")?;
        let mut field = bare_hosts()?;
        let bind = name_server::prepare(field.desk.path(), DESK, "")?;
        field.stop("dns");
        field.start("dns", &bind);

        field.type_in(
            "cd /proc/sys/net/ipv4; echo 1 > ip_forward
             echo 0 | tee conf/all/send_redirects conf/switch/send_redirects",
        );
        for (host, public) in [(GRA, PUBLIC_A), (SBG, PUBLIC_B), (WITNESS, PUBLIC_C)] {
            field.type_in(&format!(
                "ip route add {public} via {host}; sed -i 's/^{host} /{public} /' known_hosts"
            ));
            field.host(host).must(&format!(
                "ip route delete 203.0.113.0/24
                 rm -f /etc/resolv.conf; echo nameserver {DESK} > /etc/resolv.conf"
            ));

            if has_nat && host == SBG {
                field.type_in(&translation(host, public));
            } else {
                field.host(host).must(&format!(
                    "ip address add {public}/32 dev eth0
                     ip route replace default via {DESK} src {public}"
                ));
            }
        }
        Some(Self(field))
    }

    /// Runs the sample instance on a host, as soon as the program is installed there.
    pub(super) fn start_instance(&self, host: &str, name: &str) {
        self.0.host(host).must(&format!(
            "systemd-run --unit instance --property LimitNOFILE=20000 sh -c 'until twinsite \
             meeting-instance --listen 0.0.0.0:3000 --name {name} --announced-file none --redis \
             127.0.0.1:6379; do sleep 1; done'"
        ));
    }

    #[track_caller]
    pub(super) fn twinsite(&self, arguments: &str) -> String {
        let line = format!("twinsite {arguments} --client wiki/people/admin/client.toml");
        retry(arguments, SOON, || {
            let output = self.0.try_out(&line);
            if output.code == 0 {
                Ok(output.out)
            } else {
                Err(output.out + &output.err)
            }
        })
    }

    #[track_caller]
    pub(super) fn wait(&self, what: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        let line = "twinsite status --json --client wiki/people/admin/client.toml";
        retry(what, SOON, || self.0.try_out(line).json_if(&wanted))
    }

    #[track_caller]
    pub(super) fn wait_until_good(&self) -> Value {
        self.wait("GOOD", |status| status["headline"]["severity"] == "good")
    }

    /// Pulls or plugs in a host's cable.
    pub(super) fn set_cable(&self, host: &str, state: &str) {
        let init = self.0.host(host).init();
        self.0.type_in(&format!("ip link set port{init} {state}"));
    }

    /// Waits until the Redis and the upstream at `b` take no connection from `a`.
    pub(super) fn assert_ports_close(&self) {
        for port in [3_000, 6_380] {
            let connect = format!("timeout 1 bash -c 'exec 3<>/dev/tcp/{PUBLIC_B}/{port}'");
            self.0.host(GRA).wait(&format!("{connect}; [ $? = 124 ]"));
        }
    }

    pub(super) fn redis_password(&self) -> String {
        let password = self
            .0
            .type_in("cat wiki/hosts/a-1/credentials/redis.password");
        password.trim().to_owned()
    }

    /// Begins to record all packets between the hosts.
    pub(super) fn start_capture(&mut self) {
        self.0.type_in(&format!("rm -f {CAPTURE}"));
        let options = "--packet-buffered --buffer-size=65536 --relinquish-privileges=root";
        let command = format!("tcpdump {options} -i switch -w {CAPTURE} ip and not host {DESK}");
        self.0.start("capture", &command);
        self.wait_for_marker("the-capture-begins");
    }

    /// Ends the capture, and returns the secrets that it has in clear text.
    pub(super) fn readable<'a>(&mut self, secrets: &'a [String]) -> Vec<&'a str> {
        self.wait_for_marker("the-capture-ends");
        self.0.stop("capture");

        let secrets = secrets.iter().map(String::as_str);
        secrets.filter(|it| self.has_captured(it)).collect()
    }

    /// The marker also shows that the capture can see clear text.
    fn wait_for_marker(&self, marker: &str) {
        retry(marker, SOON, || {
            for host in [GRA, SBG] {
                let send = format!("bash -c 'echo {marker} > /dev/udp/{PUBLIC_C}/9'");
                self.0.host(host).must(&send);
            }
            self.has_captured(marker)
                .then_some(())
                .ok_or_else(String::new)
        });
    }

    fn has_captured(&self, text: &str) -> bool {
        let search = format!("grep --quiet --text --fixed-strings -e '{text}' {CAPTURE}");
        self.0.try_out(&search).code == 0
    }
}

/// Returns the command that makes the router translate an address, without hairpin.
fn translation(inner: &str, public: &str) -> String {
    let inward = format!("ip saddr != {inner} ip daddr {public} dnat to {inner}");
    let outward = format!("ip saddr {inner} snat to {public}");
    let chains = [
        ("prerouting", &inward),
        ("output", &inward),
        ("postrouting", &outward),
    ];
    let chains = chains.map(|(hook, rule)| {
        format!("chain at-{hook} {{ type nat hook {hook} priority 0; {rule}; }};")
    });
    format!("nft 'table ip translation {{ {} }}'", chains.join(" "))
}
