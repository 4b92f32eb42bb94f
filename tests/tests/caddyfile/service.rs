//! A cluster configured from a Caddyfile, in front of real Socket.IO instances under the file's
//! host names.

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::Value;
use std::fs;
use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use twinsite_drill::http_client::connect;
use twinsite_drill::scenario::response_mode::ResponseMode;
use twinsite_drill::scenario::topology::{ClusterShape, StoreChoice};
use twinsite_lab::layout::{HTTP_PORT, HTTPS_PORT, InstanceLayout};
use twinsite_lab::process::{ClusterOptions, Launcher, MeetingProgram};
use twinsite_model::Profile;
use twinsite_model::spec::CertificateSpec;
use twinsite_tests::{
    CommandOutput, SocketIo, TestCluster, owner, program, run_command, skip, wait_until,
};

/// Timeout for any response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// The cluster, and data about its Caddyfile.
pub(crate) struct Service {
    pub(crate) lab: TestCluster,
    pub(crate) programs: SocketIo,
    domain: &'static str,
    /// The instance behind each host name in the file.
    upstreams: Vec<(&'static str, InstanceLayout)>,
    tls: Arc<ClientConfig>,
    /// The warnings and notes of `adapt`.
    pub(crate) warnings: String,
    folder: tempfile::TempDir,
}

impl Service {
    /// Starts a cluster whose nodes resolve these upstream names. If this machine cannot, records
    /// the test as skipped and returns `None`.
    pub(crate) async fn start(domain: &'static str, upstreams: &[&'static str]) -> Option<Self> {
        let programs = SocketIo::installed()?;
        let unshare = Command::new("unshare")
            .args(["--mount", "true"])
            .stderr(Stdio::null())
            .status();
        if !unshare.is_ok_and(|status| status.success()) {
            skip("names of its own need root, and `unshare`");
            return None;
        }
        let folder = tempfile::tempdir().unwrap();
        let meeting = MeetingProgram::Other {
            words: programs.meeting().parse().unwrap(),
            folder: folder.path().to_owned(),
        };
        let shape = ClusterShape {
            nodes_per_site: 1,
            instances_per_site: 2,
            https: true,
            ..ClusterShape::default()
        };
        let lab = TestCluster::start_as(ClusterOptions {
            launcher: Launcher {
                meeting,
                ..Launcher::new(with_own_hosts(folder.path()))
            },
            directory: None,
            profile: Profile::Wan,
            shape,
            store: StoreChoice::Embedded,
            lab: None,
        })
        .await;
        // If an instance at `sbg` starts first, the address begins there, and the nodes prefer that
        // site's upstreams.
        let status = lab.wait("an owner", RESPONSE_TIMEOUT, |status| {
            owner(status).is_some()
        });
        if owner(&status).as_deref() != Some("gra-1") {
            wait_until("a standby at gra", RESPONSE_TIMEOUT, || {
                lab.is_ready_for_moves()
            });
            lab.ask(&["switchover", "--to", "gra"]).assert_success();
        }

        let places = lab.cluster.layout().instances.iter().cloned();
        let upstreams: Vec<_> = upstreams.iter().copied().zip(places).collect();
        let hosts = upstreams
            .iter()
            .map(|(name, place)| format!("{} {name}\n", place.address.ip()));
        // Overwrite the file in place, because the nodes have it bind-mounted.
        fs::write(
            folder.path().join("hosts"),
            hosts.collect::<Vec<_>>().concat(),
        )
        .unwrap();
        Some(Self {
            tls: certificate(folder.path(), domain),
            lab,
            programs,
            domain,
            upstreams,
            warnings: String::new(),
            folder,
        })
    }

    /// Runs `adapt`, for a cluster with certificate files, and then `apply`, as an operator would.
    pub(crate) fn adapt_and_apply(&mut self, file: &str, options: &[&str]) {
        let before = self.folder.path().join("before.toml");
        let after = self.folder.path().join("after.toml");
        let mut spec = self.lab.cluster.layout().spec();
        let key = self.folder.path().join("key.pem");
        spec.certificates = vec![CertificateSpec {
            name: "meeting".parse().unwrap(),
            chain: self.certificate(),
            key,
        }];
        fs::write(&before, toml::to_string(&spec).unwrap()).unwrap();

        let mut adapt = Command::new(program());
        adapt
            .args(["adapt", "--notes"])
            .arg(example(file))
            .arg("--cluster")
            .arg(&before)
            .args(options);
        adapt.env("DOMAIN", self.domain);
        let adapted = run_command(adapt);
        assert_eq!(adapted.code, 0, "{adapted:?}");
        assert!(
            !adapted.out.contains("[acme]"),
            "the cluster must contact no authority: {adapted:?}"
        );
        fs::write(&after, &adapted.out).unwrap();
        self.warnings = adapted.err;
        self.lab
            .ask(&["apply", &after.display().to_string()])
            .assert_success();
    }

    /// Waits until the cluster has these verdicts on these upstreams of the file.
    pub(crate) fn wait_for_verdicts(&self, wanted: &[(&str, &str)]) {
        self.lab
            .wait(&format!("{wanted:?}"), RESPONSE_TIMEOUT, |status| {
                let upstreams = status["upstreams"].as_array().into_iter().flatten();
                let verdicts: Vec<_> = upstreams
                    .map(|one| {
                        (
                            one["name"].as_str().unwrap(),
                            one["verdict"].as_str().unwrap(),
                        )
                    })
                    .collect();
                wanted.iter().all(|verdict| verdicts.contains(verdict))
            });
    }

    /// Returns the location of one of the file's upstreams.
    pub(crate) fn place(&self, upstream: &str) -> &InstanceLayout {
        let mut upstreams = self.upstreams.iter();
        let found = upstreams.find(|(name, _)| *name == upstream);
        &found
            .unwrap_or_else(|| panic!("{upstream} is none of {:?}", self.upstreams))
            .1
    }

    /// Sets how an upstream responds.
    pub(crate) fn set_behaviour(&self, upstream: &str, answers: ResponseMode) {
        self.lab
            .cluster
            .set_answers(&self.place(upstream).name, answers)
            .unwrap();
    }

    /// The addresses of both nodes.
    pub(crate) fn nodes(&self) -> [IpAddr; 2] {
        let nodes = self
            .lab
            .cluster
            .layout()
            .nodes
            .iter()
            .filter(|node| node.kind.serves());
        nodes
            .map(|node| node.ip)
            .collect::<Vec<_>>()
            .try_into()
            .unwrap()
    }

    /// The address of a client.
    pub(crate) fn client(&self, number: usize) -> IpAddr {
        self.lab.cluster.layout().client(number)
    }

    pub(crate) fn certificate(&self) -> PathBuf {
        self.folder.path().join("chain.pem")
    }

    pub(crate) fn url(&self) -> String {
        format!("https://{}:{HTTPS_PORT}", self.domain)
    }

    /// `spec show`, as a value.
    pub(crate) fn agreed(&self) -> toml::Table {
        let CommandOutput { out, .. } = self.lab.ask(&["spec", "show"]);
        out.parse().unwrap()
    }

    /// Requests a page by HTTPS at the floating IP.
    pub(crate) async fn get(&self, path: &str) -> Page {
        self.ask(PageRequest::of(path)).await
    }

    /// Requests a page by HTTPS at a node's own address.
    pub(crate) async fn through(&self, node: IpAddr, path: &str) -> Page {
        self.ask(PageRequest {
            via: Some(node),
            ..PageRequest::of(path)
        })
        .await
    }

    /// Sends one request on a new connection.
    pub(crate) async fn ask(&self, asking: PageRequest<'_>) -> Page {
        let PageRequest {
            path,
            from,
            via,
            headers,
            in_clear,
        } = asking;

        let via = via.unwrap_or(self.lab.cluster.layout().floating.ip());
        let to = SocketAddr::new(via, if in_clear { HTTP_PORT } else { HTTPS_PORT });
        let stream = connect(self.client(from), to, RESPONSE_TIMEOUT)
            .await
            .unwrap()
            .into_std()
            .unwrap();
        stream.set_nonblocking(false).unwrap();
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT)).unwrap();

        let domain = self.domain;
        let request =
            format!("GET {path} HTTP/1.1\r\nHost: {domain}\r\nConnection: close\r\n{headers}\r\n");
        let answer = if in_clear {
            exchange(stream, &request)
        } else {
            let name = ServerName::try_from(domain).unwrap();
            let tls = ClientConnection::new(Arc::clone(&self.tls), name).unwrap();
            exchange(StreamOwned::new(tls, stream), &request)
        };
        Page::read(&answer.unwrap_or_else(|error| panic!("{path}: {error}")))
    }
}

/// A request to send.
#[derive(Clone, Copy)]
pub(crate) struct PageRequest<'a> {
    pub(crate) path: &'a str,
    /// The number of the client.
    pub(crate) from: usize,
    /// The node to contact; `None` for the floating IP.
    pub(crate) via: Option<IpAddr>,
    /// Extra headers, each with its line ending.
    pub(crate) headers: &'a str,
    pub(crate) in_clear: bool,
}

impl<'a> PageRequest<'a> {
    pub(crate) fn of(path: &'a str) -> Self {
        Self {
            path,
            from: 0,
            via: None,
            headers: "",
            in_clear: false,
        }
    }
}

/// A response.
#[derive(Debug)]
pub(crate) struct Page {
    pub(crate) status: u16,
    head: String,
    pub(crate) body: Vec<u8>,
}

impl Page {
    fn read(answer: &[u8]) -> Self {
        let end = answer.windows(4).position(|four| four == b"\r\n\r\n");
        let end = end.unwrap_or_else(|| panic!("no answer: {:?}", String::from_utf8_lossy(answer)));
        let head = String::from_utf8_lossy(&answer[..end]).into_owned();
        let status = head[9..12].parse().unwrap();
        let page = Self {
            status,
            head,
            body: answer[end + 4..].to_vec(),
        };

        if page.header("transfer-encoding").is_some() {
            Self {
                body: dechunk(&page.body),
                ..page
            }
        } else {
            page
        }
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let mut pairs = self
            .head
            .lines()
            .skip(1)
            .filter_map(|line| line.split_once(": "));
        pairs
            .find(|(header, _)| header.eq_ignore_ascii_case(name))
            .map(|(_, value)| value)
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// The instance that answered.
    pub(crate) fn instance(&self) -> String {
        assert_eq!(self.status, 200, "{self:?}");
        self.json()["instance"].as_str().unwrap().to_owned()
    }

    /// Returns a request header as the instance saw it.
    pub(crate) fn seen(&self, name: &str) -> Option<String> {
        Some(self.json()["request"]["headers"][name].as_str()?.to_owned())
    }
}

/// Decodes a chunked body.
pub(crate) fn dechunk(mut chunks: &[u8]) -> Vec<u8> {
    let mut body = Vec::new();
    loop {
        let line = chunks.windows(2).position(|two| two == b"\r\n").unwrap();
        let length =
            usize::from_str_radix(std::str::from_utf8(&chunks[..line]).unwrap(), 16).unwrap();
        if length == 0 {
            return body;
        }
        body.extend_from_slice(&chunks[line + 2..][..length]);
        chunks = &chunks[line + 2 + length + 2..];
    }
}

fn exchange(mut stream: impl Read + Write, request: &str) -> io::Result<Vec<u8>> {
    stream.write_all(request.as_bytes())?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer)?;
    Ok(answer)
}

/// Path of the service's Caddyfile in the repository.
pub(crate) fn example(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../deploy/example")
        .join(file)
}

/// Returns a wrapper that runs the program with a private `/etc/hosts`.
///
/// The files name their upstreams (`multiparty-1:3443`) and must be used unmodified. A node's
/// `dial` map covers only addresses, so the names have to resolve. A test must not change the
/// machine's own `/etc/hosts`.
fn with_own_hosts(folder: &Path) -> PathBuf {
    let hosts = folder.join("hosts");
    let script = folder.join("twinsite");
    fs::write(&hosts, "").unwrap();

    // `exec` keeps the PID, to which the cluster sends signals.
    let text = format!(
        "#!/bin/sh\n\
         exec unshare --mount sh -c 'mount --bind \"$0\" /etc/hosts && exec \"$@\"' '{}' '{}' \
         \"$@\"\n",
        hosts.display(),
        program().display()
    );
    fs::write(&script, text).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o700)).unwrap();
    script
}

/// Writes a certificate for the domain, and returns a client configuration that trusts it.
fn certificate(folder: &Path, domain: &str) -> Arc<ClientConfig> {
    let made = rcgen::generate_simple_self_signed([domain.to_owned()]).unwrap();
    let chain = folder.join("chain.pem");
    fs::write(&chain, made.cert.pem()).unwrap();
    fs::write(folder.join("key.pem"), made.signing_key.serialize_pem()).unwrap();

    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_file(&chain).unwrap())
        .unwrap();

    let provider = Arc::new(twinsite_connector::crypto_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap();
    Arc::new(builder.with_root_certificates(roots).with_no_client_auth())
}
