//! Test values for the routes and upstreams of formats 11 and 15.

use super::spec;
use crate::spec::{ClusterSpec, HumanDuration, ProxyProtocol};

const PROXIED: &str = r#"
name = "api"
path = "/api/*"
normalize_path = true
strip_prefix = "/api"
rewrite = [
    { to = "/v2{path}?{query}" },
    { strip_prefix = "/v2" },
    { strip_suffix = ".json" },
    { find = "a", replace = "b", limit = 1 },
    { regex = "^/(x+)", replace = "/$1" },
    { root = "/srv", try_files = ["{path}"] },
]
upgrades = ["tcp", "SPDY/3.1"]
hash_key = "{header.X-User}"
body_bytes_max = 1000
eject_status = ["5xx", "429"]
eject_latency = "3s"
response_headers.default.cache-control = "no-store"
response_headers.replace = [{ name = "location", regex = "^http:", replace = "https:" }]

[match]
ports = [8080]
paths = ["*.json", "/api/*/files"]
path_regex = "^/api/(.*)"
header_regex.user-agent = "^curl"
client_ips = ["10.0.0.0/8"]
remote_ips = ["fd00::/8"]
not = [{ hosts = ["a.example.org"] }, { file = { root = "/srv", try_files = ["{path}"] } }]
all = [{ after_rewrite = [{ strip_prefix = "/api" }], paths = ["/v1/*"] }]
"#;

const FILES: &str = r#"
name = "app"

[files]
root = "/srv/app"
try_files = ["{path}", "/index.html"]
index = ["index.htm"]
precompressed = ["br", "zstd", "gzip"]
hide = [".git", "/private"]
"#;

/// A specification whose routes use every key of format 11.
pub(crate) fn spec_with_rewrites() -> ClusterSpec {
    ClusterSpec {
        routes: [PROXIED, FILES]
            .map(|route| toml::from_str(route).unwrap())
            .into(),
        ..spec()
    }
}

const PROTECTED: &str = r#"
name = "board"
basic_auth.realm = "board"
basic_auth.users.anna = "$2a$04$aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"
error_pages = [
    { on = ["5xx"], status = 503, body = "Back soon.", headers.retry-after = "10" },
    { file = "/srv/{status}.html" },
]
"#;

/// A specification that uses every key of format 15.
pub(crate) fn spec_with_passwords() -> ClusterSpec {
    let mut spec = ClusterSpec {
        routes: vec![toml::from_str(PROTECTED).unwrap()],
        ..spec()
    };
    spec.upstreams[0].connections_max = Some(100);
    spec.upstreams[0].keep_alive_timeout = Some(HumanDuration(std::time::Duration::from_secs(1)));
    spec.upstreams[0].proxy_protocol = Some(ProxyProtocol::V1);
    spec.upstreams[1].proxy_protocol = Some(ProxyProtocol::V2);
    spec
}
