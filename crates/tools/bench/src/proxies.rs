//! The compared proxies: their equivalent configurations and their processes.

mod far;

use crate::accounting;
use crate::error::BenchError;
use crate::programs::Programs;
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};
use twinsite_model::{ClusterName, NodeId};
use twinsite_pki::CertificateAuthority;

/// Time for a graceful end. An owner first waits for a successor, and an instrumented node writes
/// its counts only at its exit.
const END_TIMEOUT: Duration = Duration::from_mins(1);

/// The processor of the measured proxies. All other processes use the other one.
pub(crate) const PROXY_PROCESSOR: usize = 0;
/// The processor of upstreams and generators.
pub(crate) const OTHER_PROCESSOR: usize = 1;
/// Number of consecutive ports that a proxy may use.
const BLOCK_PORTS: u16 = 10;
/// Timeout for a proxy to become ready.
const READY_SECONDS: u64 = 20;

/// A proxy under test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ProxyKind {
    Twinsite,
    /// Another build of twinsite, which `--baseline` selects
    #[value(skip)]
    Baseline,
    Nginx,
    Haproxy,
    Caddy,
    /// The simplest program that copies the same bytes
    Floor,
}

impl ProxyKind {
    pub(crate) const ALL: [Self; 6] = [
        Self::Twinsite,
        Self::Baseline,
        Self::Nginx,
        Self::Haproxy,
        Self::Caddy,
        Self::Floor,
    ];
    pub(crate) const PEERS: [Self; 3] = [Self::Nginx, Self::Haproxy, Self::Caddy];

    pub(crate) const fn is_node(self) -> bool {
        matches!(self, Self::Twinsite | Self::Baseline)
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Twinsite => "twinsite",
            Self::Baseline => "baseline",
            Self::Nginx => "nginx",
            Self::Haproxy => "HAProxy",
            Self::Caddy => "Caddy",
            Self::Floor => "floor",
        }
    }
}

impl fmt::Display for ProxyKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[derive(Debug, Clone)]
pub(crate) struct ListenAddresses {
    pub(crate) proxy: SocketAddr,
    pub(crate) upstreams: [SocketAddr; 3],
    /// Whether `proxy` is the port of a TCP route.
    pub(crate) is_tcp: bool,
    /// Whether a second process stands before the upstreams, with TLS between the two.
    pub(crate) is_far: bool,
}

impl ListenAddresses {
    /// Finds a block of free ports for the shared upstreams, and one for each proxy. Each proxy
    /// also gets its own loopback address.
    pub(crate) fn find_free() -> Result<BTreeMap<ProxyKind, Self>, BenchError> {
        let mut blocks = (21_000..22_000_u16).step_by(BLOCK_PORTS.into());
        let mut next_block = |ip: Ipv4Addr| {
            let is_free = |port: u16| {
                [Ipv4Addr::LOCALHOST, ip]
                    .iter()
                    .all(|ip| TcpListener::bind((*ip, port)).is_ok())
            };
            blocks
                .find(|first| (*first..*first + BLOCK_PORTS).all(is_free))
                .ok_or_else(|| BenchError::io("ports")(std::io::ErrorKind::AddrInUse.into()))
        };

        let first = next_block(Ipv4Addr::LOCALHOST)?;
        let upstreams = [0, 1, 2].map(|offset| (Ipv4Addr::LOCALHOST, first + offset).into());

        let mut all = BTreeMap::new();
        for (host, kind) in (10..).zip(ProxyKind::ALL) {
            let ip = Ipv4Addr::new(127, 0, 0, host);
            let places = Self {
                proxy: (ip, next_block(ip)?).into(),
                upstreams,
                is_tcp: false,
                is_far: false,
            };
            all.insert(kind, places);
        }
        Ok(all)
    }

    /// Returns the proxy's TLS address.
    pub(crate) fn tls(&self) -> SocketAddr {
        SocketAddr::new(self.proxy.ip(), self.proxy.port() + 6)
    }
}

/// The host in every certificate and request.
pub(crate) const HOST: &str = "bench.example";

/// A running proxy, stopped on drop.
#[derive(Debug)]
pub(crate) struct ProxyProcess {
    peer: ProxyKind,
    child: Child,
    /// The guardian that a twinsite node requires. It takes no part in requests.
    guardian: Option<Child>,
    /// The process at the upstreams' site.
    far: Option<Child>,
    log: PathBuf,
}

impl ProxyProcess {
    /// Starts the proxy and waits until it responds.
    pub(crate) fn start(
        peer: ProxyKind,
        programs: &Programs,
        places: &ListenAddresses,
        folder: &Path,
    ) -> Result<Self, BenchError> {
        let home = folder.join(peer.name());
        // Remove the files of an earlier run, or the proxy would read them.
        fs::remove_dir_all(&home).ok();
        fs::create_dir_all(&home).map_err(BenchError::io(home.display().to_string()))?;

        let (program, arguments) = configured(peer, programs, places, &home)?;
        let log = home.join("log");
        let out = File::create(&log).map_err(BenchError::io(log.display().to_string()))?;
        let error_out = out
            .try_clone()
            .map_err(BenchError::io(log.display().to_string()))?;
        let guardian = peer
            .is_node()
            .then(|| guardian(programs.node(peer), &home))
            .transpose()?;
        let mut command = Command::new("taskset");
        command
            .args(["--cpu-list", &PROXY_PROCESSOR.to_string()])
            .arg(&program)
            .args(arguments);

        command
            .env("GOMAXPROCS", "1")
            .env("XDG_DATA_HOME", &home)
            .env("XDG_CONFIG_HOME", &home);
        command.stdin(Stdio::null()).stdout(out).stderr(error_out);

        let child = command.spawn().map_err(|source| BenchError::Start {
            program: program.display().to_string(),
            source,
        })?;
        let mut running = Self {
            peer,
            child,
            guardian,
            far: None,
            log,
        };
        if places.is_far {
            running.far = Some(far::start(peer, &program, places, &home)?);
        }
        running.wait_ready(places.proxy)?;
        Ok(running)
    }

    fn wait_ready(&mut self, at: SocketAddr) -> Result<(), BenchError> {
        let deadline = Instant::now() + Duration::from_secs(READY_SECONDS);
        while !answers(at) {
            let ended = matches!(self.child.try_wait(), Ok(Some(_)));
            if ended || Instant::now() > deadline {
                // The last log line is the best diagnostic available.
                let log = fs::read_to_string(&self.log).unwrap_or_default();
                let last_line = log.lines().next_back().unwrap_or("nothing").to_owned();
                return Err(BenchError::NotReady {
                    proxy: self.peer.to_string(),
                    seconds: READY_SECONDS,
                    last_line,
                });
            }
            sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    /// Returns the proxy's process and its workers.
    pub(crate) fn processes(&self) -> Result<BTreeSet<u32>, BenchError> {
        let mut all = accounting::process_tree(self.child.id()).map_err(BenchError::io("/proc"))?;
        all.extend(self.far.as_ref().map(Child::id));
        Ok(all)
    }
}

impl Drop for ProxyProcess {
    fn drop(&mut self) {
        // A node would wait seconds for a successor. Only an instrumented one needs its graceful
        // end.
        if self.guardian.is_some() && std::env::var_os("LLVM_PROFILE_FILE").is_none() {
            self.child.kill().ok();
        }
        end(&mut self.child);
        for other in self.guardian.iter_mut().chain(&mut self.far) {
            other.kill().ok();
            other.wait().ok();
        }
    }
}

/// Stops a program with SIGTERM first. Workers exit with their master only on a graceful stop, and
/// an instrumented binary then writes its counters.
pub(crate) fn end(child: &mut Child) {
    if let Ok(pid) = i32::try_from(child.id())
        && let Some(pid) = rustix::process::Pid::from_raw(pid)
    {
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).ok();
    }

    let deadline = Instant::now() + END_TIMEOUT;
    while Instant::now() < deadline {
        if !matches!(child.try_wait(), Ok(None)) {
            return;
        }
        sleep(Duration::from_millis(20));
    }

    anstream::eprintln!(
        "process {} did not end in time, and is killed; a training run lacks its counts",
        child.id()
    );
    child.kill().ok();
    child.wait().ok();
}

fn guardian(twinsite: &Path, home: &Path) -> Result<Child, BenchError> {
    let mut command = Command::new("taskset");
    command
        .args(["--cpu-list", &OTHER_PROCESSOR.to_string()])
        .arg(twinsite)
        .args(["guardian", "--config"]);
    command
        .arg(home.join("node.toml"))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());

    let child = command.spawn().map_err(|source| BenchError::Start {
        program: "guardian".to_owned(),
        source,
    })?;
    let deadline = Instant::now() + Duration::from_secs(READY_SECONDS);
    while !home.join("data/guardian.sock").exists() && Instant::now() < deadline {
        sleep(Duration::from_millis(20));
    }
    Ok(child)
}

/// Whether one request succeeds.
fn answers(at: SocketAddr) -> bool {
    let ask = || -> std::io::Result<String> {
        let mut stream = TcpStream::connect_timeout(&at, Duration::from_millis(500))?;
        stream.set_read_timeout(Some(Duration::from_millis(500)))?;
        stream.write_all(
            b"GET /small HTTP/1.1\r\nHost: bench.example\r\nConnection: close\r\n\r\n",
        )?;
        let mut head = [0; 16];
        stream.read_exact(&mut head)?;
        Ok(String::from_utf8_lossy(&head).into_owned())
    };
    ask().is_ok_and(|head| head.starts_with("HTTP/1.1 200"))
}

/// Writes the configuration, and returns the program with its arguments.
fn configured(
    peer: ProxyKind,
    programs: &Programs,
    places: &ListenAddresses,
    home: &Path,
) -> Result<(PathBuf, Vec<String>), BenchError> {
    let path = |name: &str| home.join(name);
    let write = |name: &str, text: &str| {
        let path = path(name);
        fs::write(&path, text).map_err(BenchError::io(path.display().to_string()))
    };

    let word = |name: &str| path(name).display().to_string();
    let (cert, signing_key) = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
        .and_then(|key| {
            Ok((
                CertificateParams::new([HOST.to_owned()])?.self_signed(&key)?,
                key,
            ))
        })
        .map_err(std::io::Error::other)
        .map_err(BenchError::io("a certificate"))?;
    write("tls.pem", &cert.pem())?;
    write("tls.key", &signing_key.serialize_pem())?;
    write("both.pem", &(cert.pem() + &signing_key.serialize_pem()))?;

    Ok(match peer {
        ProxyKind::Nginx => {
            write("nginx.conf", &nginx(places, home))?;
            (
                programs.nginx.clone(),
                ["-e", "stderr", "-p", &word(""), "-c", &word("nginx.conf")]
                    .map(str::to_owned)
                    .into(),
            )
        }
        ProxyKind::Haproxy => {
            write("haproxy.cfg", &haproxy(places, home))?;
            (
                programs.haproxy.clone(),
                vec!["-db".into(), "-f".into(), word("haproxy.cfg")],
            )
        }
        ProxyKind::Caddy => {
            write("Caddyfile", &caddy(places, home))?;
            let arguments = ["run", "--adapter", "caddyfile", "--config"].map(str::to_owned);
            (
                programs.caddy.clone(),
                arguments.into_iter().chain([word("Caddyfile")]).collect(),
            )
        }
        ProxyKind::Floor => {
            let addresses =
                [places.proxy, places.tls(), places.upstreams[0]].map(|it| it.to_string());
            let arguments = [&["floor".to_owned()], &addresses[..], &[word("both.pem")]].concat();
            (
                std::env::current_exe().map_err(BenchError::io("this program"))?,
                arguments,
            )
        }
        ProxyKind::Twinsite | ProxyKind::Baseline => {
            write("cluster.toml", &cluster(places, home))?;
            write("node.toml", NODE)?;
            let cluster: ClusterName = ClusterName::new("bench")
                .map_err(std::io::Error::other)
                .map_err(BenchError::io("bench"))?;
            let authority = CertificateAuthority::new(&cluster)?;
            let identity = authority.node(NodeId(1), &[IpAddr::V4(Ipv4Addr::LOCALHOST)])?;
            write("ca.pem", authority.pem())?;
            write("node.pem", &identity.certificate)?;
            write("node.key", &identity.key)?;
            if places.is_far {
                let identity = authority.node(NodeId(2), &[IpAddr::V4(Ipv4Addr::LOCALHOST)])?;
                write("far.pem", &identity.certificate)?;
                write("far.key", &identity.key)?;
            }
            (
                programs.node(peer).clone(),
                vec!["node".into(), "--config".into(), word("node.toml")],
            )
        }
    })
}

/// nginx closes connections that wait for their request when fewer than a sixteenth of its slots
/// are free. It therefore gets more than the 18,000 slots that 9,000 tunnels need.
fn nginx(places: &ListenAddresses, home: &Path) -> String {
    let mut servers = String::new();
    for one in places.upstreams {
        servers += &format!("    server {one} max_fails=3 fail_timeout=10s;\n");
    }

    format!(
        r"daemon off;
# Only root can change the user. The default user may not exist, and cannot write here.
user root;
worker_processes 1;
worker_rlimit_nofile 20000;
pid {home}/nginx.pid;
error_log stderr crit;
events {{
  worker_connections 19900;
}}
http {{
  access_log off;
  client_body_temp_path {home}/body;
  proxy_temp_path {home}/proxy;
  fastcgi_temp_path {home}/fastcgi;
  uwsgi_temp_path {home}/uwsgi;
  scgi_temp_path {home}/scgi;
  keepalive_requests 1000000000;
  upstream instances {{
    ip_hash;
{servers}    keepalive 256;
    keepalive_requests 1000000000;
  }}
  map $http_upgrade $connection_upgrade {{
    default upgrade;
    '' '';
  }}
  server {{
    listen {proxy} backlog=4096;
    listen {tls} ssl http2 backlog=4096;
    ssl_certificate {home}/tls.pem;
    ssl_certificate_key {home}/tls.key;
    ssl_protocols TLSv1.2 TLSv1.3;
    tcp_nodelay on;
    location / {{
      proxy_pass http://instances;
      proxy_http_version 1.1;
      proxy_set_header Host $host;
      proxy_set_header Connection $connection_upgrade;
      proxy_set_header Upgrade $http_upgrade;
      proxy_set_header X-Real-IP $remote_addr;
      proxy_set_header X-Forwarded-For $remote_addr;
      proxy_set_header X-Forwarded-Proto $scheme;
      proxy_set_header X-Forwarded-Host $host;
      proxy_set_header X-Forwarded-Port $server_port;
      proxy_read_timeout 600s;
    }}
  }}
}}
",
        home = home.display(),
        proxy = places.proxy,
        tls = places.tls()
    )
}

fn haproxy(places: &ListenAddresses, home: &Path) -> String {
    let mut servers = String::new();
    for (number, one) in places.upstreams.iter().enumerate() {
        let far = places.is_far.then(|| far::haproxy_server(places, number));
        let target = far.unwrap_or_else(|| one.to_string());
        servers += &format!("  server s{number} {target} check inter 1s\n");
    }

    if places.is_tcp {
        return format!(
            "global\n  nbthread 1\n  maxconn 9500\n\
             listen public\n  mode tcp\n  bind {}\n  timeout connect 2s\n  timeout client \
             600s\n  timeout server 600s\n  balance source\n  hash-type consistent\n\
             {servers}",
            places.proxy
        );
    }

    format!(
        "global
  nbthread 1
  maxconn 9500
defaults
  mode http
  timeout connect 2s
  timeout client 60s
  timeout server 60s
  timeout tunnel 600s
  timeout http-keep-alive 75s
frontend public
  bind {}
  bind {} ssl crt {} alpn h2,http/1.1
  default_backend instances
backend instances
  balance source
  hash-type consistent
  http-reuse always
  option forwardfor
  option httpchk GET /health
  http-request set-header X-Real-IP %[src]
  http-request set-header X-Forwarded-Proto http
  http-request set-header X-Forwarded-Host %[req.hdr(host)]
  http-request set-header X-Forwarded-Port %[dst_port]
{servers}",
        places.proxy,
        places.tls(),
        home.join("both.pem").display()
    )
}

fn caddy(places: &ListenAddresses, home: &Path) -> String {
    let upstreams = places.upstreams.map(|one| one.to_string()).join(" ");
    format!(
        "{{
	admin off
	auto_https off
}}
(instances) {{
	bind {}
	reverse_proxy {upstreams} {{
		lb_policy ip_hash
		health_uri /health
		health_interval 1s
		header_up X-Real-IP {{remote_host}}
		header_up X-Forwarded-Port {{port}}
	}}
}}
http://:{} {{
	import instances
}}
https://:{} {{
	tls {home}/tls.pem {home}/tls.key
	import instances
}}
",
        places.proxy.ip(),
        places.proxy.port(),
        places.tls().port(),
        home = home.display()
    )
}

const NODE: &str = r#"node = "gra-1"
cluster_file = "cluster.toml"
bootstrap = true
data = "data"
cores = 1

[tls]
ca = "ca.pem"
cert = "node.pem"
key = "node.key"
"#;

/// The clients use a floating IP, as real ones do. So each read and write checks the lease.
fn cluster(places: &ListenAddresses, home: &Path) -> String {
    let protocol = if places.is_tcp { "tcp" } else { "http" };
    let site = if places.is_far { "sbg" } else { "gra" };
    let far_node = places.is_far.then(|| far::specification(places));

    let numbered = places.upstreams.iter().enumerate();
    let upstreams = numbered.map(|(number, one)| {
        format!(
            "[[upstream]]\n\
             name = \"meet-{number}\"\n\
             site = \"{site}\"\n\
             address = \"{one}\"\n\
             protocol = \"{protocol}\"\n\n"
        )
    });

    let ip = Ipv4Addr::LOCALHOST;
    let port = places.proxy.port();
    let (ports, route) = if places.is_tcp {
        let route = format!(
            "[[tcp_route]]\nport = {port}\nupstreams = [\"meet-0\", \"meet-1\", \"meet-2\"]"
        );
        (format!("{}, {port}", port + 8), route)
    } else {
        (port.to_string(), "[[route]]".to_owned())
    };

    format!(
        r#"version = 1
cluster = "bench"

[[site]]
name = "gra"
announced_ip = "192.0.2.10"

[[site]]
name = "sbg"
announced_ip = "192.0.2.20"

[[node]]
id = 1
name = "gra-1"
site = "gra"
peer = "{ip}:{}"
api = "{ip}:{}"
http = ["{ip}:{}"]

{far_node}
[[floating_ip]]
name = "public"
provider = "loopback"
address = "{floating}"
ports = [{ports}, {tls}]
tls_ports = [{tls}]
sites = ["gra"]

[[certificate]]
name = "bench"
chain = "{home}/tls.pem"
key = "{home}/tls.key"

{}{route}
name = "all"
balance = "ip_hash"
"#,
        port + 1,
        port + 2,
        port + 7,
        upstreams.collect::<String>(),
        far_node = far_node.unwrap_or_default(),
        floating = places.proxy.ip(),
        tls = places.tls().port(),
        home = home.display()
    )
}
