use super::*;
use twinsite_model::schema::secrets::{MARK, key_schema};
use twinsite_node_config::schemas;

const CLUSTER: &str = r#"
# basic_auth.users.ben = "SECRET-0"
[health]
path = "/ready?key=SECRET-1"
[[route]]
name = "board"
basic_auth.users.anna = "SECRET-2"
request_headers.set.Authorization = 'Bearer "SECRET-3"'
match.not = [{ paths = ["/open"], all = [{ headers.X-Api-Key = "SECRET-4" }] }]
rewrite = [{ to = "/v2{path}?token=SECRET-5" }]
basic_auht.users.anna = "SECRET-6"
"#;
const NODE: &str = r#"
provider.exec = { program = "/bin/route", arguments = ["--token", "SECRET-7"] }
notify.mail = [{ server = "smtp://ops:SECRET'8@mail", from = "a@example.org" }]
sessions = "SECRET-9"
"#;

/// The keys with free text that hold no secret, by their table. Keys that end with `file` name a
/// file.
const OPEN: &str = "
AcmeCertificateSpec: hosts
AcmeSpec: contact directory
AuthoritySpec: directory
BasicAuthSpec: realm
CertificateSpec: chain key
ErrorPageSpec: body
FileCondition: root try_files
FilesSpec: hide index root try_files
FloatingIpSpec: address gateway probe_target records
HealthSpec: host
MatchSpec: hosts methods path_regex paths
NodeSpec: api http https peer public_addresses
ProbeOverrides: contains host
RedisSentinelSpec: addresses name
RedisServerSpec: address
RedisSpec: url
RewriteSpec: regex root strip_prefix strip_suffix try_files
RouteSpec: hash_key hosts path room_path room_query strip_prefix upgrades
SessionsSpec: url
SiteSpec: announced_ip announced_name
TcpRouteSpec: alpn server_names
UpstreamSpec: address
UpstreamTlsSpec: authorities name
AnnounceConfig: listen
ExecSection: program
HetznerSection: endpoint
MailConfig: from to
MetricsConfig: listen
OvhSection: endpoint token_endpoint
RedisEndpointConfig: listen socket
Rfc2136Section: server
TlsConfig: ca cert key
TokenSection: endpoint
NodeConfig: access_log data";

#[test]
fn marked_and_unknown_keys_are_masked_in_every_part() {
    let mut secrets = Secrets::default();
    let spec: Value = toml::from_str(CLUSTER).unwrap();
    let history = serde_json::json!({ "earlier": [{ "spec": spec }] }).to_string();
    let parts = [
        secrets.mask_toml(CLUSTER, &schemas::cluster()),
        secrets.mask_history(&history, &schemas::cluster()),
        secrets.mask_toml(NODE, &schemas::node()),
        secrets.mask_toml("password = SECRET", &schemas::node()),
        secrets.mask_text(r#"/bin/route --token SECRET-7 {"sent":"Bearer \"SECRET-3\""}"#),
    ]
    .concat();
    assert!(!parts.contains("SECRET"), "{parts}");

    for kept in [
        "anna",
        "Authorization",
        "/open",
        "/ready?(masked)",
        "/v2{path}?(masked)",
        "/bin/route",
        "a@example.org",
    ] {
        assert!(parts.contains(kept), "{kept}: {parts}");
    }
}

#[test]
fn the_example_loses_only_the_value_of_its_header() {
    let text = include_str!("../../../../../../../../deploy/example/cluster.toml");
    let masked = Secrets::default().mask_toml(text, &schemas::cluster());
    let expected = text.replace("public, max-age=31536000, immutable", MASK);
    assert_eq!(
        masked.parse::<toml::Table>().unwrap(),
        expected.parse().unwrap()
    );
}

/// Whether a schema allows a text of any form, directly or in a list or a table.
fn has_free_text(schema: &Value) -> bool {
    let is_text = schema["type"] == "string" || schema["type"][0] == "string";
    let is_free = schema["pattern"]
        .as_str()
        .is_none_or(|pattern| pattern.ends_with(".*$"));
    let inner = key_schema(schema, "").or_else(|| schema.get("items"));
    (is_text && is_free) || inner.is_some_and(has_free_text)
}

#[test]
fn every_key_with_free_text_is_marked_secret_or_listed_as_open() {
    let mut undecided = Vec::new();
    for root in [schemas::cluster(), schemas::node()] {
        let named = root["$defs"]
            .as_object()
            .unwrap()
            .iter()
            .map(|(name, table)| (name.as_str(), table));

        for (name, table) in named.chain([(root["title"].as_str().unwrap(), &root)]) {
            let open = OPEN
                .lines()
                .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
                .unwrap_or_default();
            for (key, schema) in table["properties"].as_object().into_iter().flatten() {
                let is_open = key.ends_with("file") || open.split(' ').any(|open| open == key);
                if has_free_text(schema) && schema[MARK].is_null() && !is_open {
                    undecided.push(format!("{name}.{key}"));
                }
            }
        }
    }

    assert!(
        undecided.is_empty(),
        "mark these with `x-secret`, or add them to OPEN: {undecided:?}"
    );
}

#[test]
fn passwords_in_urls_are_masked() {
    let text = "url = \"redis://ada:se@c'ret@10.3.0.9:6379/0\"\n\
         see https://example.org/a@b and smtps://x:y@mail";
    let clean = "url = \"redis://(masked)@10.3.0.9:6379/0\"\nsee https://example.org/a@b and smtps://(masked)@mail";
    assert_eq!(without_passwords(text), clean);
    assert_eq!(without_passwords("nothing ://"), "nothing ://");
}
