//! Each test runs against BIND and against Knot.

use super::*;
use crate::RoutedApi;
use crate::dns::tests::{
    FOREIGN_ADDRESS, LEFT, LEFT_ADDRESS, NAME, RIGHT, RIGHT_ADDRESS, Software, ZoneServer,
    assert_lines, move_to, move_within, refusal, route_with, target_of, targets,
};
use proptest::prelude::*;
use twinsite_connector::name_servers::RESPONSE_BYTES_MAX;

const KEY: &str = "hmac-sha256:twinsite:c2VjcmV0";

async fn both_servers(records: &str) -> Vec<ZoneServer> {
    let mut servers = Vec::new();
    for software in [Software::Bind, Software::Knot] {
        servers.extend(ZoneServer::start(software, records).await);
    }
    servers
}

fn route_at(server: &ZoneServer, key: &str, name: &str) -> impl RoutedApi + use<> {
    route_with(&server.client(key), targets(&[name]), server.name_servers())
}

#[tokio::test]
async fn an_update_replaces_our_record_and_keeps_its_ttl_and_foreign_records() {
    let zone = format!("wiki 90 A {LEFT_ADDRESS}\nwiki 90 A {FOREIGN_ADDRESS}");
    for server in both_servers(&zone).await {
        let route = route_at(&server, "writer", NAME);
        assert_eq!(target_of(&route).await, Some(LEFT));

        for _ in 0..2 {
            move_to(&route, RIGHT).await.unwrap();
            assert_eq!(target_of(&route).await, Some(RIGHT));
        }

        let published = server.ask(NAME, RecordType::A).await;
        assert_eq!(published.values, [RIGHT_ADDRESS, FOREIGN_ADDRESS]);
        assert_eq!(published.ttl, Duration::from_secs(90));
        assert_eq!(route.ttl(), published.ttl);
    }
}

#[tokio::test]
async fn missing_records_are_created_for_each_name_and_ip_version() {
    let names = [NAME, "example.org"];
    for server in both_servers("").await {
        let mut to = targets(&names);
        to.kinds.push(RecordType::Aaaa);
        let route = route_with(&server.client("writer"), to, server.name_servers());
        assert_eq!(target_of(&route).await, None);
        assert_lines(&route.preflight_check().await.unwrap(), &[]);

        move_to(&route, RIGHT).await.unwrap();
        assert_eq!(target_of(&route).await, Some(RIGHT));
        for name in names {
            let published = server.ask(name, RecordType::Aaaa).await;
            assert_eq!(published.values, ["2001:db8:2::1"]);
            assert_eq!(published.ttl, NEW_RECORD_TTL);
        }
    }
}

#[tokio::test]
async fn a_name_under_a_wildcard_gets_its_own_record() {
    for server in both_servers(&format!("* 60 A {LEFT_ADDRESS}")).await {
        let route = route_at(&server, "writer", NAME);
        move_to(&route, RIGHT).await.unwrap();

        let other = server.ask("other.example.org", RecordType::A).await;
        assert_eq!(other.values, [LEFT_ADDRESS]);
        assert_eq!(target_of(&route).await, Some(RIGHT));
    }
}

#[tokio::test]
async fn a_late_update_has_no_effect_after_the_records_have_changed() {
    let former = "192.0.2.77";
    for server in both_servers(&format!("wiki 60 A {former}")).await {
        let client = server.client("writer");
        let read = client.0.read(NAME, RecordType::A, Priority::Move).await;
        let outdated = read.unwrap();

        let mut to = targets(&[NAME]);
        to.former_addresses.push(former.parse().unwrap());
        let route = route_with(&client, to, server.name_servers());
        move_to(&route, RIGHT).await.unwrap();

        let edits = [Edit::Replace(
            outdated.records[0].clone(),
            LEFT_ADDRESS.to_owned(),
        )];
        let limits = ChangeLimits {
            priority: Priority::Move,
            until: boot_now() + QUERY_TIMEOUT,
        };
        let why = refusal(client.0.edit(&outdated, &edits, limits).await);
        assert!(why.contains("have just changed"), "{why}");
        assert_eq!(target_of(&route).await, Some(RIGHT));
    }
}

#[tokio::test]
async fn no_update_is_sent_after_its_deadline() {
    for server in both_servers(&format!("wiki 60 A {LEFT_ADDRESS}")).await {
        let route = route_at(&server, "writer", NAME);
        refusal(move_within(&route, RIGHT, Duration::ZERO).await);
        assert_eq!(target_of(&route).await, Some(LEFT));
    }
}

#[tokio::test]
async fn a_foreign_record_and_a_cname_are_reported_and_left_alone() {
    let zone = format!("wiki 60 A {FOREIGN_ADDRESS}\nwww 60 CNAME own\nown 60 A {LEFT_ADDRESS}");
    for server in both_servers(&zone).await {
        for (name, cause) in [
            (NAME, "has the foreign address 203.0.113.99"),
            ("www.example.org", "is a CNAME of own.example.org"),
            ("wiki.example.com", "has no zone with wiki.example.com"),
        ] {
            let route = route_at(&server, "writer", name);
            let before = server.ask(name, RecordType::A).await;

            assert_lines(&route.preflight_check().await.unwrap(), &[cause]);
            assert_lines(&[refusal(move_to(&route, RIGHT).await)], &[cause]);
            assert_eq!(server.ask(name, RecordType::A).await, before);
        }
    }
}

#[tokio::test]
async fn a_mistyped_name_is_reported_and_holds_no_other_back() {
    for server in both_servers(&format!("wiki 60 A {LEFT_ADDRESS}")).await {
        let to = targets(&[NAME, "wiki.exampel.org"]);
        let route = route_with(&server.client("writer"), to, server.name_servers());
        assert_lines(&route.preflight_check().await.unwrap(), &["exampel"]);

        move_to(&route, RIGHT).await.unwrap();
        assert_eq!(target_of(&route).await, Some(RIGHT));
    }
}

#[tokio::test]
async fn the_check_finds_each_wrong_key_and_changes_nothing() {
    for server in both_servers(&format!("wiki 60 A {LEFT_ADDRESS}")).await {
        for (client, cause) in [
            (server.client("stranger"), "BADKEY"),
            (server.client_with("hmac-sha256:writer:d3Jvbmc="), "BADSIG"),
            (server.client_with("writer"), "has no TSIG key"),
            (server.client("reader"), "allow the key to update"),
        ] {
            let route = route_with(&client, targets(&[NAME]), server.name_servers());
            assert_lines(&route.preflight_check().await.unwrap(), &[cause]);
            assert_lines(&[refusal(move_to(&route, RIGHT).await)], &[cause]);
        }

        let route = route_at(&server, "writer", NAME);
        assert_lines(&route.preflight_check().await.unwrap(), &[]);
        assert_eq!(target_of(&route).await, Some(LEFT));
    }
}

#[tokio::test]
async fn a_long_ttl_foreign_records_and_a_server_at_a_site_cause_warnings() {
    let zone = format!(
        "wiki A {LEFT_ADDRESS}\nwiki A {FOREIGN_ADDRESS}\nwiki AAAA 2001:db8:9::1\n\
         good 60 A {LEFT_ADDRESS}"
    );
    for server in both_servers(&zone).await {
        let sound = route_at(&server, "writer", "good.example.org");
        assert_lines(&sound.warnings().await.unwrap(), &[]);

        let mut to = targets(&[NAME]);
        to.hosts[0].peer_address = "127.0.0.2".parse().unwrap();
        to.hosts[0].public_addresses.push("::2".parse().unwrap());
        let weak = route_with(&server.client("writer"), to, server.name_servers());
        let expected = [
            "the foreign A record 203.0.113.99",
            "a TTL of 3600 s",
            "the foreign AAAA record 2001:db8:9::1",
            "all name servers of wiki.example.org seem to be at left",
            "the primary name server 127.0.0.1 seems to be at left",
        ];
        assert_lines(&weak.warnings().await.unwrap(), &expected);
    }
}

#[tokio::test]
async fn each_txt_value_is_added_once_and_removed_alone() {
    let name = "_acme-challenge.wiki.example.org";
    for server in both_servers("").await {
        let client = server.client("writer");
        for (value, is_present, published) in [
            ("a", true, &["a"][..]),
            ("a", true, &["a"]),
            ("b", true, &["a", "b"]),
            ("a", false, &["b"]),
            ("a", false, &["b"]),
            ("b", false, &[]),
        ] {
            client.set_txt(&[(name, value)], is_present).await.unwrap();
            assert_eq!(server.ask(name, RecordType::Txt).await.values, published);
        }
    }
}

#[test]
fn keys_are_read_as_the_tools_write_them() {
    for text in [
        KEY,
        "HMAC-SHA256:Twinsite.:c2VjcmV0\r\n",
        "key \"twinsite\" {\n\talgorithm hmac-sha256;\n\tsecret \"c2VjcmV0\";\n};\n",
        "# hmac-sha256:twinsite:c2VjcmV0\nkey:\n  - id: twinsite\n    algorithm: hmac-sha256\n    \
         secret: c2VjcmV0\n",
    ] {
        let key: TsigKey = text.parse().unwrap();
        assert_eq!([key.name, key.algorithm], ["twinsite", "hmac-sha256"]);
    }
}

#[test]
fn the_error_of_a_key_file_never_quotes_it() {
    for (text, cause) in [
        ("c2VjcmV0", "has no TSIG key"),
        ("hmac-md5:twinsite:c2VjcmV0", "algorithm is not supported"),
        ("hmac-sha256:twinsite:c2VjcmV0!", "not Base64"),
        ("hmac-sha256:c2VjcmV0=:twinsite", "no domain name"),
        ("\"hmac-sha256:twinsite:c2VjcmV0!\"", "not Base64"),
        (
            "key a { secret c2VjcmV0; }; key b { secret c2VjcmV0; };",
            "several",
        ),
    ] {
        let why = text.parse::<TsigKey>().err().unwrap();
        assert!(why.contains(cause) && !why.contains("c2Vj"), "{why}");
    }
}

fn signed_query() -> message::SignedMessage {
    Message::query(NAME, TYPE::A).sign(&KEY.parse().unwrap(), 1_800_000_000)
}

proptest! {
    #![proptest_config(twinsite_fuzz::config())]

    /// An accepted key can sign, and its name has a valid length.
    #[test]
    fn fuzz_tsig_key(bytes in twinsite_fuzz::mutated(vec![
        KEY.into(),
        b"key \"twinsite\" { algorithm hmac-sha512; secret \"c2VjcmV0\"; };".to_vec(),
    ])) {
        if let Ok(key) = String::from_utf8_lossy(&bytes).parse::<TsigKey>() {
            let signed = Message::query(NAME, TYPE::A).sign(&key, 0);
            prop_assert!(signed.bytes.len() <= RESPONSE_BYTES_MAX);
        }
    }

    /// A signed request has the form of a response, but its signature covers no earlier one.
    #[test]
    fn fuzz_tsig_response(bytes in twinsite_fuzz::mutated(vec![signed_query().bytes])) {
        if let Ok(response) = signed_query().verify(&KEY.parse().unwrap(), bytes) {
            prop_assert_ne!(response.code, ResponseCode::SUCCESS);
            prop_assert_eq!(response.records_of(NAME), DnsResponse::default());
        }
    }
}
