//! Sends the same requests to Caddy and to a cluster with the adapted Caddyfile. Compares the
//! responses, and the requests that reach the upstreams.

mod client;
mod differences;
mod fixture;

use client::Case;
use differences::{DIFFERENCES, Mismatch};
use fixture::{Fields, Upstreams};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use twinsite_drill::scenario::topology::{ClusterShape, StoreChoice};
use twinsite_lab::layout::HTTP_PORT;
use twinsite_model::Profile;
use twinsite_model::spec::{AnnounceMode, ClusterSpec, from_toml, to_toml};
use twinsite_tests::{CommandOutput, TestCluster, program, retry, run_command, skip, wait_until};

const TIMEOUT: Duration = Duration::from_secs(30);
const COMMON_REQUESTS: &str = include_str!("comparison/requests.txt");

fn caddyfiles() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/caddyfile/comparison/files");
    let mut files: Vec<_> = fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    files.sort();
    assert_eq!(files.len(), 12);
    files
}

/// The directory and the upstreams that the Caddyfiles name by variables.
struct Environment {
    folder: tempfile::TempDir,
    upstreams: Upstreams,
    variables: Vec<(&'static str, String)>,
}

impl Environment {
    fn new(scheme: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let upstreams = Upstreams::default();
        fixture::write_site(folder.path());
        let variables = vec![
            ("SCHEME", scheme.to_owned()),
            ("ROOT", folder.path().join("site").display().to_string()),
            ("APP", upstreams.start("app").to_string()),
            ("APP_REPLICA", upstreams.start("app").to_string()),
            ("API", upstreams.start("api").to_string()),
            (
                "DYNAMIC_PORT",
                upstreams.start("replica").port().to_string(),
            ),
        ];

        Self {
            folder,
            upstreams,
            variables,
        }
    }

    /// Returns a command that sees only these variables, and has a temporary home.
    fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new(program);
        command
            .env_clear()
            .envs(self.variables.clone())
            .env("HOME", self.folder.path());
        command.env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.folder.path().join(name);
        fs::write(&path, text).unwrap();
        path
    }

    fn adapt(&self, file: &Path, cluster: &ClusterSpec) -> CommandOutput {
        let mut adapt = self.command(program());
        adapt.args(["adapt", "--notes"]).arg(file).args([
            "--site",
            cluster.sites[0].name.as_str(),
            "--cluster",
        ]);
        adapt.arg(self.write("before.toml", &to_toml(cluster).unwrap()));
        run_command(adapt).assert_success()
    }

    /// Applies the adapted file, and waits until the floating IP serves it at all its ports.
    fn start_twinsite(&self, file: &Path, lab: &TestCluster) {
        let mut spec = from_toml(&self.adapt(file, &lab.cluster.layout().spec()).out).unwrap();
        assert_eq!(spec.acme, None, "the cluster must contact no authority");
        let name = file.file_stem().unwrap().to_str().unwrap();
        let marker = format!("name = 'marker'\npath = '/marker'\nrespond.body = '{name}'");
        spec.routes.insert(0, toml::from_str(&marker).unwrap());
        lab.ask(&[
            "apply",
            self.write("after.toml", &to_toml(&spec).unwrap())
                .to_str()
                .unwrap(),
        ])
        .assert_success();

        let ip = &spec.floating_ips[0];
        for port in &ip.ports {
            let answer = || Case(&format!("GET :{port}/marker")).send(ip.address.unwrap());
            wait_until("the new routes", TIMEOUT, || {
                answer().is_ok_and(|fields| fields["body"] == name)
            });
        }
    }

    /// Starts Caddy at one loopback address, without its admin endpoint and without automatic
    /// HTTPS.
    fn start_caddy(&self, file: &Path, ip: IpAddr) -> Caddy {
        let mut adapt = self.command("caddy");
        adapt
            .args(["adapt", "--adapter", "caddyfile", "--config"])
            .arg(file);

        let mut http = run_command(adapt).assert_success().json()["apps"]["http"].take();
        let mut addresses = Vec::new();
        for server in http["servers"].as_object_mut().unwrap().values_mut() {
            let port = server["listen"][0]
                .as_str()
                .unwrap()
                .trim_start_matches(':')
                .parse()
                .unwrap();
            let address = format!("{ip}:{}", if port == 80 { HTTP_PORT } else { port });
            server["listen"] = json!([address]);
            server["automatic_https"] = json!({ "disable": true });
            addresses.push(address);
        }

        let config: Value = json!({ "admin": { "disabled": true }, "apps": { "http": http } });
        let mut run = self.command("caddy");
        run.args(["run", "--config"])
            .arg(self.write("caddy.json", &config.to_string()));

        let caddy = Caddy(
            run.stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
                .unwrap(),
        );
        for address in addresses {
            retry("Caddy's port", TIMEOUT, || TcpStream::connect(&address));
        }
        caddy
    }

    /// Returns the response to a request, together with the request that reached an upstream.
    fn observe(&self, case: Case<'_>, ip: IpAddr) -> Fields {
        let mut fields = case
            .send(ip)
            .unwrap_or_else(|error| panic!("{case:?} at {ip}: {error}"));
        fields.extend(self.upstreams.take());
        fields
    }
}

/// A running Caddy.
struct Caddy(Child);

impl Drop for Caddy {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

#[test]
fn with_https_each_file_orders_certificates_for_port_443() {
    let environment = Environment::new("https");
    let cluster = from_toml(include_str!("../../../deploy/example/cluster.toml")).unwrap();
    for file in caddyfiles() {
        let adapted = environment.adapt(&file, &cluster);
        let spec = from_toml(&adapted.out).unwrap();
        assert!(
            spec.acme_certificates()
                .iter()
                .any(|hosts| hosts.covers("example.org")),
            "{adapted:?}"
        );

        assert!(
            spec.floating_ips[0].tls_ports.contains(&443)
                && adapted.err.contains("terms of service"),
            "{adapted:?}"
        );
        assert!(
            !format!("{adapted:?}").contains("c2VjcmV0"),
            "a secret is shown: {adapted:?}"
        );
    }
}

mod sample {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn caddy_and_twinsite_answer_alike() {
        // The allowed differences are those of one release.
        if !Command::new("caddy")
            .arg("version")
            .output()
            .is_ok_and(|version| String::from_utf8_lossy(&version.stdout).contains("2.6."))
        {
            return skip("caddy 2.6 is not installed");
        }

        let shape = ClusterShape {
            nodes_per_site: 1,
            instances_per_site: 1,
            announce: AnnounceMode::Site,
            ..ClusterShape::default()
        };
        let lab = TestCluster::start_shaped(StoreChoice::Embedded, Profile::Wan, shape).await;
        let floating = lab.cluster.layout().floating.ip();
        let beside = lab.cluster.layout().client(0);
        let environment = Environment::new("http");
        let mut unexpected = Vec::new();

        let mut seen = BTreeSet::new();
        for file in caddyfiles() {
            let _caddy = environment.start_caddy(&file, beside);
            environment.start_twinsite(&file, &lab);
            let text = fs::read_to_string(&file).unwrap();
            let cases: Vec<_> = Case::all_in(COMMON_REQUESTS)
                .chain(Case::all_in(&text))
                .collect();
            assert_eq!(cases.len(), 50, "{}", file.display());

            for case in cases {
                let caddy = environment.observe(case, beside);
                let twinsite = environment.observe(case, floating);
                let fields: BTreeSet<_> = caddy.keys().chain(twinsite.keys()).collect();

                for field in fields
                    .into_iter()
                    .filter(|field| caddy.get(*field) != twinsite.get(*field))
                {
                    let mismatch = Mismatch {
                        case,
                        field,
                        caddy: &caddy,
                        twinsite: &twinsite,
                    };

                    if let Some(difference) = DIFFERENCES
                        .iter()
                        .find(|difference| (difference.covers)(&mismatch))
                    {
                        seen.insert(difference.name);
                    } else {
                        let [caddy, twinsite] = [&caddy, &twinsite]
                            .map(|all| all.get(field).map(|value| format!("{value:.100}")));
                        let name = file.file_stem().unwrap().display();
                        unexpected.push(format!(
                            "{name}: {}: {field}: Caddy {caddy:?}, twinsite {twinsite:?}",
                            case.0
                        ));
                    }
                }
            }
        }

        assert!(unexpected.is_empty(), "{}", unexpected.join("\n"));
        for difference in DIFFERENCES {
            assert!(
                seen.contains(difference.name),
                "no request shows the difference `{}`",
                difference.name
            );
        }
    }

    #[test]
    fn each_allowed_difference_is_documented() {
        let page = include_str!("../../../docs/guides/migration.md");
        for difference in DIFFERENCES {
            assert!(
                page.contains(&format!("\n| {} |", difference.name)),
                "{}",
                difference.name
            );
        }
    }
}
