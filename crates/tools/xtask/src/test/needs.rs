//! The tools that each test needs. A test whose tool is missing here is skipped, which fails
//! under `CI`.

use crate::prerequisites::Need::{
    self, Debian, DebianRoot, GuestKit, MediaWorker, NodeJs, Npm, PreviousPackage, PythonGrpc,
    PythonRedis, SecondProgram,
};

const ANSIBLE: Need = Debian("ansible-playbook", "ansible-core");
const BIND: Need = Debian("named", "bind9");
const BUILDAH: Need = Debian("buildah", "buildah");
const CADDY: Need = Debian("caddy", "caddy");
const CHROMIUM: Need = Debian("chromium", "chromium");
const COMPOSE: Need = Debian("docker-compose", "docker-compose");
const COTURN: Need = Debian("turnserver", "coturn");
const CURL: Need = Debian("curl", "curl");
const ETCD: Need = Debian("etcd", "etcd-server");
const FIREFOX: Need = Debian("firefox-esr", "firefox-esr");
const FONT: Need = Debian(
    "/usr/share/fonts/truetype/dejavu/DejaVuSans.ttf",
    "fonts-dejavu-core",
);
const GO: Need = Debian("go", "golang-go");
const GROFF: Need = Debian("groff", "groff-base");
const HAPROXY: Need = Debian("haproxy", "haproxy");
const IP: Need = Debian("ip", "iproute2");
const JQ: Need = Debian("jq", "jq");
const KEEPALIVED: Need = Debian("keepalived", "keepalived");
const KNOT: Need = Debian("knotd", "knot");
const NFT: Need = Debian("nft", "nftables");
const NGINX: Need = Debian("nginx", "nginx");
const NGINX_STREAM: Need = Debian(
    "/usr/lib/nginx/modules/ngx_stream_module.so",
    "libnginx-mod-stream",
);
const OPENSSL: Need = Debian("openssl", "openssl");
const PATRONI: Need = Debian("patroni", "patroni");
const PEBBLE: Need = Debian("pebble", "pebble");
const PODMAN: Need = Debian("podman", "podman");
const POSTGRESQL: Need = Debian("psql", "postgresql");
const PROMTOOL: Need = Debian("promtool", "prometheus");
const PYTHON: Need = Debian("python3", "python3");
const PYTHON_ETCD: Need = Debian(
    "/usr/lib/python3/dist-packages/etcd/__init__.py",
    "python3-etcd",
);
const QEMU: Need = Debian("qemu-system-x86_64", "qemu-system-x86");
const REDIS: Need = Debian("redis-server", "redis-server");
const RUNC: Need = Debian("runc", "runc");
const SCP: Need = Debian("scp", "openssh-client");
const SCRIPT: Need = Debian("script", "bsdutils");
const SFTP: Need = Debian("/usr/lib/openssh/sftp-server", "openssh-sftp-server");
const STRESS: Need = Debian("stress", "stress");
const TCPDUMP: Need = Debian("tcpdump", "tcpdump");
const SOCKET_IO: Need = Npm("socketio");
const FAKETIME: Need = if cfg!(target_arch = "aarch64") {
    Debian(
        "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1",
        "libfaketime",
    )
} else {
    Debian(
        "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1",
        "libfaketime",
    )
};

/// The needs of the crates' tests, by package or by test program.
const OF_CRATES: &[(&str, &[Need])] = &[
    ("twinsite-floating-ip", &[IP, NFT]),
    ("twinsite-lab", &[IP, NFT, REDIS]),
    ("twinsite-provider-simulator::provider", &[IP]),
    ("twinsite-providers", &[PYTHON, BIND, KNOT]),
    (
        "twinsite-proxy::proxy",
        &[CURL, HAPROXY, NGINX, NGINX_STREAM],
    ),
    ("twinsite-redis-endpoint::endpoint", &[REDIS]),
    ("twinsite-rooms::stores", &[REDIS]),
];

/// The needs of the end-to-end tests, by module. A module also has the needs of its parents.
const OF_END_TO_END: &[(&str, &[Need])] = &[
    ("address", &[IP, NFT]),
    ("caddyfile", &[IP, SOCKET_IO]),
    ("caddyfile::comparison", &[CADDY]),
    ("cluster::busy_host", &[STRESS]),
    ("cluster::certificates", &[FAKETIME]),
    ("cluster::kills", &[REDIS]),
    ("founding", &[IP, NFT, SCP, SFTP, CURL, OPENSSL]),
    ("founding::acme", &[PEBBLE]),
    ("founding::calls", &[CHROMIUM, MediaWorker]),
    ("founding::calls::entrances", &[FIREFOX]),
    ("founding::calls::firefox", &[FIREFOX]),
    ("founding::names", &[BIND]),
    ("founding::operate", &[JQ]),
    ("founding::former_owner", &[QEMU, GuestKit]),
    ("founding::proofs", &[REDIS, NodeJs]),
    ("founding::services", &[PYTHON]),
    (
        "founding::services::patroni",
        &[POSTGRESQL, ETCD, PATRONI, PYTHON_ETCD],
    ),
    ("founding::services::turn", &[COTURN]),
    ("founding::tutorial", &[PYTHON]),
    ("meetings", &[REDIS, SOCKET_IO]),
    ("operation::alarm_delivery", &[IP]),
    (
        "operation::lifecycle",
        &[IP, NFT, SCP, CURL, PEBBLE, TCPDUMP, DebianRoot],
    ),
    ("operation::lifecycle::names", &[BIND]),
    ("operation::lifecycle::transit", &[BIND, PreviousPackage]),
    ("operation::lifecycle::upgrade", &[PreviousPackage]),
    ("operation::monitoring::rules", &[PROMTOOL]),
    ("operation::package", &[BUILDAH, DebianRoot]),
    (
        "operation::package::three_hosts_in_containers_fail_over",
        &[IP, CURL, JQ, REDIS, COMPOSE, PODMAN, RUNC],
    ),
    ("operation::playbooks", &[IP, ANSIBLE, DebianRoot]),
    (
        "operation::rendered",
        &[IP, NFT, GROFF, PROMTOOL, SOCKET_IO],
    ),
    ("programs", &[CURL]),
    ("programs::access", &[OPENSSL]),
    ("programs::clients", &[JQ, Npm("api-clients"), PythonGrpc]),
    ("programs::clients::manual", &[GO]),
    (
        "programs::console",
        &[CHROMIUM, FONT, SCRIPT, Npm("browser")],
    ),
    ("redis", &[REDIS]),
    ("redis::histories", &[IP, NFT]),
    ("redis::logins", &[SOCKET_IO]),
    ("redis::redis_clients", &[Npm("redis-clients"), PythonRedis]),
    (
        "redis::workers",
        &[IP, NFT, Npm("redis-clients"), PythonRedis],
    ),
    ("rehearsal", &[IP, REDIS]),
    ("rehearsal::drills", &[PYTHON]),
    ("rehearsal::lab", &[NFT, KEEPALIVED, SecondProgram]),
    ("rehearsal::simulation", &[SecondProgram]),
    ("traffic::announced", &[NodeJs]),
    ("traffic::media", &[IP, NFT]),
    ("traffic::rooms", &[REDIS]),
    ("traffic::socketio", &[IP, SOCKET_IO]),
    ("traffic::traffic_faults", &[IP]),
];

/// Returns the needs of a test. `line` has its program and its path, as `nextest list` prints them.
pub fn of_test(line: &str) -> impl Iterator<Item = Need> {
    let (table, path) = match line.split_once(' ').unwrap_or_default() {
        ("twinsite-tests::e2e", test) => (OF_END_TO_END, test),
        (program, _) => (OF_CRATES, program),
    };

    let rows = table
        .iter()
        .filter(move |(parent, _)| is_within(path, parent));
    rows.flat_map(|(_, needs)| needs.iter().copied())
}

fn is_within(path: &str, parent: &str) -> bool {
    path.strip_prefix(parent)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_has_only_the_needs_of_its_own_modules() {
        let needs = |line| of_test(line).collect::<Vec<_>>();

        assert_eq!(
            needs("twinsite-tests::e2e redis::logins::survive"),
            [REDIS, SOCKET_IO]
        );
        assert_eq!(
            needs("twinsite-tests::e2e redis::logins_of_another_module"),
            [REDIS]
        );
        assert_eq!(needs("twinsite-rooms::stores a_pin_survives"), [REDIS]);
        assert_eq!(needs("twinsite-rooms redis::tests::a_key"), []);
    }
}
