//! Automatic HTTPS, and sites at other ports.

use super::{adapt_options, adapted, assert_error, document, routes};
use crate::adapt::adapt;
use crate::adapt_options::AdaptOptions;
use twinsite_model::spec::{AcmeSpec, ClusterSpec, KeyType, from_toml, validate};

#[track_caller]
fn assert_acme(text: &str, keys: &str) {
    let expected: AcmeSpec = toml::from_str(&format!("accept_terms = true\n{keys}")).unwrap();
    let adapted = adapted(text);
    assert!(!format!("{adapted:?}").contains("SECRET"), "{adapted:?}");
    assert_eq!(adapted.acme, Some(expected), "{text}");
}

fn example() -> ClusterSpec {
    from_toml(include_str!(
        "../../../../../../deploy/example/cluster.toml"
    ))
    .unwrap()
}

#[track_caller]
fn merged(text: &str, mut cluster: ClusterSpec) -> ClusterSpec {
    adapted(text).put_into(&mut cluster);
    assert_eq!(validate::check(&cluster), []);
    cluster
}

#[test]
fn each_tls_option_loads_alone() {
    let account =
        "external_account = { key_id = 'id', key_file = '/etc/twinsite/acme-account.key' }";

    for (tls, keys) in [
        ("", ""),
        ("tls ops@a.org", "contact = ['ops@a.org']"),
        (
            "tls {\nca https://ca.org/dir\nca_root /ca.pem\n}",
            "directory = 'https://ca.org/dir'\nca_file = '/ca.pem'",
        ),
        (
            "tls {\nkey_type rsa4096\nprotocols tls1.2 tls1.3\n}",
            "key_type = 'rsa4096'",
        ),
        ("tls {\neab id SECRET\n}", account),
        (
            "tls {\ndns ovh {\napplication_secret SECRET\n}\n}",
            "dns = 'ovh'",
        ),
        ("tls {\ndns cloudflare SECRET\n}", "dns = 'cloudflare'"),
        ("tls {\ndns hetzner SECRET\n}", "dns = 'hetzner-cloud'"),
        (
            "tls {\ndns route53 SECRET\npropagation_delay 2m\n}",
            "dns = 'exec'\ndns_delay = '2m'",
        ),
        (
            "tls {\nissuer acme {\ndisable_http_challenge\n}\n}",
            "challenges = ['tls-alpn-01']",
        ),
        (
            "tls {\nissuer acme\nissuer acme https://b.org/dir\n}",
            "fallback.directory = 'https://b.org/dir'",
        ),
    ] {
        assert_acme(&format!("a.org {{\n{tls}\nrespond x\n}}"), keys);
    }

    assert_acme(
        "{\n\
         email ops@a.org\n\
         acme_ca https://ca.org/dir\n\
         acme_dns ovh SECRET\n\
         key_type p384\n\
         acme_eab {\n\
         key_id id\n\
         mac_key SECRET\n\
         }\n\
         }\n\
         *.a.org {\n\
         respond x\n\
         }",
        &format!(
            "contact = ['ops@a.org']\n\
             directory = 'https://ca.org/dir'\n\
             dns = 'ovh'\n\
             key_type = 'p384'\n\
             {account}"
        ),
    );
}

#[test]
fn no_error_quotes_a_secret() {
    for line in [
        "eab SECRET",
        "eab id SECRET SECRET",
        "issuer zerossl SECRET",
        "issuer acme {\neab SECRET\n}",
    ] {
        let errors = adapt(
            &document(&format!("a.org {{\ntls {{\n{line}\n}}\n}}")),
            &adapt_options(),
        )
        .unwrap_err();
        assert!(!format!("{errors:?}").contains("SECRET"), "{errors:?}");
    }
}

#[test]
fn only_hosts_that_caddy_orders_get_a_certificate() {
    let text = "a.org, localhost, *.a.org {\n\
         respond x\n\
         }\n\
         b.org {\n\
         tls /c.pem /k.pem\n\
         respond x\n\
         }\n\
         c.org {\n\
         tls internal\n\
         respond x\n\
         }";
    assert_acme(text, "certificate = [{ hosts = ['a.org'] }]");
    assert_eq!(adapted(text).certificates.len(), 1);

    for option in ["auto_https off", "auto_https disable_certs", "local_certs"] {
        assert_eq!(
            adapted(&format!("{{\n{option}\n}}\na.org {{\nrespond x\n}}")).acme,
            None,
            "{option}"
        );
    }

    let with_files = AdaptOptions {
        has_certificates: true,
        ..adapt_options()
    };
    assert_eq!(
        adapt(&document("a.org {\nrespond x\n}"), &with_files)
            .unwrap()
            .acme,
        None
    );
}

#[test]
fn sites_share_one_authority() {
    let two =
        |tls: &str| format!("a.org {{\nrespond x\n}}\nb.org {{\ntls {{\n{tls}\n}}\nrespond x\n}}");
    assert_error(&two("ca https://ca.org/dir"), "4:1", "one authority");
    assert_acme(
        &two("dns ovh"),
        "dns = 'ovh'\nchallenges = ['http-01', 'tls-alpn-01', 'dns-01']",
    );
}

#[test]
fn the_cluster_serves_the_ports_of_all_sites() {
    let ports = |text: &str| {
        let ip = merged(text, example())
            .floating_ips
            .with_spares_mut()
            .remove(0);
        (ip.ports, ip.tls_ports)
    };
    assert_eq!(ports("a.org {\nrespond x\n}"), (vec![80, 443], vec![443]));
    assert_eq!(ports("http://a.org {\nrespond x\n}"), (vec![80], vec![]));
    assert_eq!(
        ports("a.org:8448, :8080 {\nrespond x\n}"),
        (vec![80, 443, 8080, 8448], vec![443, 8448])
    );
}

#[test]
fn the_acme_settings_of_the_cluster_stay() {
    let own = AcmeSpec {
        key_type: KeyType::P384,
        contact: vec!["old@a.org".to_owned()],
        ..AcmeSpec::default()
    };
    let cluster = ClusterSpec {
        acme: Some(own),
        ..example()
    };

    let acme = merged("a.org {\ntls new@a.org\nrespond x\n}", cluster.clone())
        .acme
        .unwrap();
    assert_eq!(
        (acme.key_type, acme.contact),
        (KeyType::P384, vec!["new@a.org".to_owned()])
    );
    assert_eq!(merged("http://a.org {\nrespond x\n}", cluster).acme, None);
}

#[test]
fn a_port_serves_only_its_own_sites() {
    let text =
        "a.org {\nrespond a\n}\na.org:8448, b.org:8448 {\nrespond b\n}\n:8080 {\nrespond c\n}";
    assert_eq!(
        routes(text),
        [
            "answer: http:///* :8080 -> 200 \"c\"",
            "answer-2: https://a.org,b.org/* :8448 -> 200 \"b\"",
            "port-8448: any:///* :8448 -> 404 \"\"",
            "answer-3: https://a.org/* -> 200 \"a\"",
            "to-https: http://a.org/* -> 308 https://{host}{uri}",
            "to-https-2: http://b.org/* -> 308 https://{host}:8448{uri}",
        ]
    );
    assert_error("a.org:81 {\n}\n:81 {\n}", "3:1", "both HTTP and HTTPS");
}
