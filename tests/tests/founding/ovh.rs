//! The recommended layout, as the command for OVH in `HA_SETUP.md` gives it: a routed address, and
//! the standby's IPv6 address as a second entrance.
//!
//! The operator's machine is also the router between the hosts, and runs the simulated provider.

use super::SOON;
use super::hosts::{DESK, Hosts, SPARE};
use std::fs;
use std::net::SocketAddr;
use twinsite_tests::{retry, wait_until};

pub(super) const GRA: &str = "192.0.2.10";
pub(super) const SBG: &str = "198.51.100.10";
pub(super) const WITNESS: &str = "203.0.113.30";
pub(super) const FIRST_ENTRANCE: &str = "198.51.100.7";
pub(super) const SECOND_ENTRANCE: &str = "2001:db8:2::1";
/// The provider's name for [`SPARE`].
pub(super) const SPARE_SERVER: &str = "ns3000003.ip-203-0-113.eu";
/// The provider's name for a machine that replaces [`SBG`].
pub(super) const NEW_SBG_SERVER: &str = "ns3000004.ip-203-0-113.eu";

impl Hosts {
    /// Creates the hosts and their network, and starts the provider.
    pub(super) fn at_ovh() -> Self {
        let this = Self::without_addresses(&[GRA, SBG, WITNESS]);

        // After a redirect, a host would ignore the provider's next route.
        let router = format!(
            "sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
             sysctl -qw net.ipv4.conf.all.send_redirects=0 net.ipv4.conf.eth0.send_redirects=0
             ip address add {DESK} dev eth0
             ip address add fe80::1/64 dev eth0 nodad
             ip address add 2001:db8::9/32 dev eth0 nodad"
        );
        this.run(DESK, &router);

        for (number, host) in (1..).zip(this.servers()) {
            let connect = format!(
                "ip address add {host} peer {DESK} dev eth0
                 ip route add default via {DESK}
                 ip address add 2001:db8:{number}::1/64 dev eth0 nodad
                 ip route add default via fe80::1 dev eth0"
            );
            this.run(host, &connect);
            this.run(DESK, &format!("ip route add {host} dev eth0"));
        }

        this.start_provider();
        this
    }

    fn start_provider(&self) {
        // Each `check` calls the provider, and a test starts hosts faster than an operator would.
        let config = format!(
            "listen = '{DESK}:8443'
             tasks.takes = '1s'
             ovh.requests_per_minute = 600
             address = [{{ block = '{FIRST_ENTRANCE}', routed_to = 'ns3000001.ip-203-0-113.eu' }}]
             server = [
               {{ name = 'ns3000001.ip-203-0-113.eu', region = 'eu-west-gra', via = '{GRA}' }},
               {{ name = 'ns3000002.ip-203-0-113.eu', region = 'eu-west-sbg', via = '{SBG}' }},
               {{ name = '{SPARE_SERVER}', region = 'eu-west-gra', via = '{SPARE}' }},
               {{ name = '{NEW_SBG_SERVER}', region = 'eu-west-sbg', via = '{SBG}' }},
             ]"
        );
        fs::write(self.folder.path().join("provider.toml"), config).unwrap();

        let simulator = "twinsite simulate-provider --directory provider";
        let start = format!("setsid {simulator} ovh --config provider.toml >/dev/null 2>&1 &");
        self.run(DESK, &start);

        let status = format!("{simulator} status");
        wait_until("the provider", SOON, || {
            self.shell(DESK, &status).status.success()
        });
    }

    /// Runs the guide's `init` with the simulator's credentials, and copies each host's files.
    pub(super) fn found_at_ovh(&self, init: &str) {
        self.run(DESK, "cp provider/ovh.conf .");
        // No authority issues a certificate here, and both entrances would count as down.
        self.run(DESK, &init.replace(" --https meet.example.org", ""));
        self.copy_folder("meet");
    }

    /// Returns curl's exit code for a request to an entrance.
    pub(super) fn request(&self, entrance: &str) -> Option<i32> {
        let address = SocketAddr::new(entrance.parse().unwrap(), 80);
        let curl = format!("curl -gsf -m 5 --noproxy '*' 'http://{address}/'");
        self.shell(DESK, &curl).status.code()
    }

    /// Waits until an instance responds through the first entrance, and through this second one.
    #[track_caller]
    pub(super) fn wait_for_entrances(&self, second: &str) {
        retry("a response at both entrances", SOON, || {
            let codes = [FIRST_ENTRANCE, second].map(|entrance| self.request(entrance));
            (codes == [Some(0); 2])
                .then_some(())
                .ok_or_else(|| format!("curl exits with {codes:?}\n{}", self.cluster_view()))
        });
    }

    /// Returns what the cluster says of itself, for the message of a failure.
    fn cluster_view(&self) -> String {
        let commands = "export TWINSITE_CLIENT=meet/people/admin/client.toml
                        twinsite status || true
                        twinsite explain";
        String::from_utf8_lossy(&self.shell(DESK, commands).stdout).into_owned()
    }
}
