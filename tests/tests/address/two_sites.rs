//! A small lab whose address OVH's simulator can route.

use super::routed::Client;
use serde_json::Value;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;
use twinsite_model::ClusterSpec;
use twinsite_model::spec::{self, HumanDuration, ProviderKind, ServerName};
use twinsite_provider_simulator::{Config, ScheduledApiFault, SimulatedProvider, Simulator};
use twinsite_tests::{PersistentLab, in_namespace, retry};

pub(super) const ROUTED: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 7);
pub(super) const ROUTED_SPARE: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 23);
pub(super) const SECOND_PORT: u16 = 8081;
/// A move may have to wait a minute for OVH's rate limit.
const WAIT_MAX: Duration = Duration::from_mins(2);

/// A lab with one node at each site, and the specification that a test applies to it.
pub(super) struct TwoSites {
    pub(super) lab: PersistentLab,
    pub(super) spec: ClusterSpec,
}

impl TwoSites {
    pub(super) fn up(name: &str) -> Self {
        let layout = "--nodes-per-site 1 --instances-per-site 1 --profile wan";
        let lab = PersistentLab::up(name, &layout.split(' ').collect::<Vec<_>>(), &[]);
        let mut spec = spec::from_toml(&lab.ask(&["spec", "show"]).out).unwrap();
        spec.floating_ips[0].ports.push(SECOND_PORT);
        Self { lab, spec }
    }

    pub(super) fn host(&self, index: usize) -> IpAddr {
        self.spec.nodes[index].http[0].ip()
    }

    /// Lets a simulator of OVH route the address. The witness has a service account, whose rights
    /// show only in use.
    pub(super) fn route_at_ovh(&mut self) -> (Simulator, tokio::runtime::Runtime) {
        let [gra, sbg] = [0, 1].map(|index| self.host(index));
        let clients = self.lab.namespace("clients");
        let mut config: Config = format!(
            "namespace = '{clients}'\n\
             server = [{{ name = 'gra', via = '{gra}' }}, {{ name = 'sbg', via = '{sbg}' }}]\n\
             address = [{{ block = '{ROUTED}', routed_to = 'gra' }},\
                        {{ block = '{ROUTED_SPARE}', routed_to = 'gra' }}]\n\
             tasks = {{ takes = '1s', listed_after = '0s' }}\n\
             ovh.account = [{{ client_id = 'twinsite', client_secret = 'secret' }}]\n"
        )
        .parse()
        .unwrap();
        let routes = self.lab.run_on("wit-1", "ip -4 route show default");
        let router = routes.split(' ').nth(2).unwrap();
        config.listen = SocketAddr::new(router.parse().unwrap(), 0);

        let (simulator, runtime) = in_namespace(&clients, move || {
            let mut builder = tokio::runtime::Builder::new_multi_thread();
            let runtime = builder.worker_threads(1).enable_all().build().unwrap();
            let started = Simulator::start(SimulatedProvider::Ovh, config, None);
            (runtime.block_on(started).unwrap(), runtime)
        });

        let directory = self.lab.directory().join("wit-1");
        let node = fs::read_to_string(directory.join("node.toml")).unwrap();
        let node = format!(
            "{node}\n[provider.ovh]\nendpoint = '{}'\ntoken_endpoint = '{}'\nca_file = 'ovh.pem'\n\
             client_id = 'twinsite'\nclient_secret_file = 'ovh.secret'\n",
            simulator.url(),
            simulator.url().replace("/1.0", "/auth/oauth2/token")
        );
        fs::write(directory.join("node.toml"), node).unwrap();
        fs::write(directory.join("ovh.pem"), simulator.authority()).unwrap();
        self.write_secret();
        self.lab.done("kill", &["wit-1"]);
        self.lab.done("start", &["wit-1"]);

        for (node, server) in self.spec.nodes.iter_mut().zip(["gra", "sbg"]) {
            node.provider_server = ServerName::new(server).ok();
        }
        self.spec.timing.provider_call = Some(HumanDuration(Duration::from_secs(2)));
        let ip = &mut self.spec.floating_ips[0];
        ip.address = Some(ROUTED.into());
        ip.provider = ProviderKind::Ovh;
        ip.interface = "lo".to_owned().try_into().ok();
        (simulator, runtime)
    }

    pub(super) fn write_secret(&self) {
        fs::write(self.lab.directory().join("wit-1/ovh.secret"), "secret").unwrap();
    }

    /// Applies the specification, and starts a client once gra-1 serves.
    pub(super) fn serve(&self) -> Client {
        self.lab.apply(&self.spec);
        let ip = &self.spec.floating_ips[0];
        self.wait("a good status", |status| {
            status["floating_ips"][0]["address"] == ip.address.unwrap().to_string()
                && status["headline"]["severity"] == "good"
        });
        if self.lab.owner() != "gra-1" {
            self.lab
                .ask(&["switchover", "--to", "gra"])
                .assert_success();
        }
        Client::start(&self.lab, SocketAddr::new(ip.address.unwrap(), ip.ports[0]))
    }

    #[track_caller]
    pub(super) fn wait(&self, what: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        retry(what, WAIT_MAX, || {
            self.lab.ask(&["status", "--json"]).json_if(&wanted)
        })
    }
}

/// Makes this the simulator's only fault. It has the words of `simulate-provider fault add`.
pub(super) fn set_fault(simulator: &Simulator, words: &str) {
    let words: Vec<_> = words.split(' ').map(str::to_owned).collect();
    let fault = ScheduledApiFault::from_words(&words[0], &words[1..]);
    simulator.heal(None).unwrap();
    simulator.fault(fault.unwrap()).unwrap();
}
