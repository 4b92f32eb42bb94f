//! HTTPS end to end: certificates, and session resumption after a takeover.

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, HandshakeKind, RootCertStore, StreamOwned};
use std::fs;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use twinsite_drill::process_name::ProcessName;
use twinsite_drill::scenario::topology::{ClusterShape, StoreChoice};
use twinsite_lab::layout::{HTTPS_PORT, METRICS_PORT};
use twinsite_tests::{TestCluster, metric, owner, profile, retry, wait_until};

const SOON: Duration = Duration::from_secs(30);

fn trusting(ca: &Path) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_file(ca).unwrap())
        .unwrap();
    let provider = Arc::new(twinsite_connector::crypto_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap();
    Arc::new(builder.with_root_certificates(roots).with_no_client_auth())
}

/// Sends one request on a new connection. Returns the kind of handshake and the response.
fn ask(to: SocketAddr, config: &Arc<ClientConfig>) -> io::Result<(HandshakeKind, String)> {
    let stream = TcpStream::connect_timeout(&to, Duration::from_secs(2))?;
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    let name = ServerName::try_from("localhost").map_err(io::Error::other)?;
    let connection = ClientConnection::new(Arc::clone(config), name).map_err(io::Error::other)?;
    let mut tls = StreamOwned::new(connection, stream);
    tls.write_all(
        b"GET /.well-known/twinsite HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n",
    )?;

    let mut answer = String::new();
    tls.read_to_string(&mut answer)?;
    let kind = tls
        .conn
        .handshake_kind()
        .ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok((kind, answer))
}

/// Retries until a request succeeds.
fn ask_until_answered(to: SocketAddr, config: &Arc<ClientConfig>) -> (HandshakeKind, String) {
    retry("an answer", SOON, || match ask(to, config) {
        Ok((kind, answer)) if answer.starts_with("HTTP/1.1 200 ") => Ok((kind, answer)),
        other => Err(format!("{other:?}")),
    })
}

/// Why nodes could not serve the address.
fn unable(status: &serde_json::Value) -> Vec<String> {
    let nodes = status["floating_ips"][0]["unable"].as_array().unwrap();
    nodes
        .iter()
        .map(|node| node["why"].as_str().unwrap().to_owned())
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_is_resumed_with_the_node_that_took_over() {
    let shape = ClusterShape {
        https: true,
        ..ClusterShape::default()
    };
    let mut lab = TestCluster::start_shaped(StoreChoice::Embedded, profile(), shape).await;
    let root = lab.cluster.directory().to_owned();
    let config = trusting(&root.join("ca.pem"));
    let at = SocketAddr::new(lab.cluster.layout().floating.ip(), HTTPS_PORT);

    // Ticket keys are committed soon after the start; until then every handshake is a full one.
    wait_until("a resumed session", SOON, || {
        ask_until_answered(at, &config).0 == HandshakeKind::Resumed
    });
    let first = owner(&lab.wait("an owner", SOON, |status| owner(status).is_some())).unwrap();
    lab.cluster
        .kill_all(&[ProcessName::Node(first.parse().unwrap())])
        .await
        .unwrap();
    lab.wait("another owner", SOON, |status| {
        owner(status).is_some_and(|owner| owner != first)
    });
    let (kind, answer) = ask_until_answered(at, &config);
    assert!(!answer.contains(&format!("\"{first}\"")), "{answer}");
    assert_eq!(
        kind,
        HandshakeKind::Resumed,
        "the ticket of one node is good with another"
    );
    lab.start_missing();

    // An invalid certificate is ignored, and a new one is served without a restart.
    let chain = root.join("tls.pem");
    let key = root.join("tls.key");
    fs::write(&chain, "nonsense").unwrap();
    let holder = owner(&lab.status().unwrap()).unwrap();
    let holder = lab
        .cluster
        .layout()
        .node(&holder.parse().unwrap())
        .unwrap()
        .ip;
    let refused = "twinsite_certificate_loads_total{result=\"failed\"}";
    let metrics = SocketAddr::new(holder, METRICS_PORT);
    wait_until("a failed load", SOON, || {
        metric(metrics, refused).is_some_and(|count| count >= 1.0)
    });
    ask_until_answered(at, &trusting(&root.join("ca.pem")));
    // An expired certificate serves no client. Every node reports that before clients are moved to
    // it.
    let other = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
    params.not_after = rcgen::date_time_ymd(2025, 4, 1);
    fs::write(&key, other.serialize_pem()).unwrap();
    fs::write(&chain, params.self_signed(&other).unwrap().pem()).unwrap();
    let serving = lab
        .cluster
        .layout()
        .nodes
        .iter()
        .filter(|node| node.kind.serves())
        .count();
    let status = lab.wait("every node is unable", SOON, |status| {
        unable(status).len() == serving
    });
    assert_eq!(
        status["floating_ips"][0]["failover"]["possible"], false,
        "{status:#}"
    );
    let planned = lab.ask(&["switchover", "--plan"]);
    let output = format!("{}{}", planned.out, planned.err);
    assert!(
        output.contains("`clients` has ended: renew it"),
        "{planned:?}"
    );
    params.not_after = rcgen::date_time_ymd(4000, 1, 1);
    fs::write(&chain, params.self_signed(&other).unwrap().pem()).unwrap();
    lab.wait("every node is able again", SOON, |status| {
        unable(status).is_empty()
    });
    ask_until_answered(at, &trusting(&chain));

    // The status contains no secrets.
    let output = lab.ask(&["status", "--json"]);
    assert!(
        !output.out.contains("secret") && !output.out.contains("ticket"),
        "{}",
        output.out
    );
    lab.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn earlier_specifications_are_listed_and_can_be_restored() {
    let lab = TestCluster::start_small().await;
    let agreed = lab.ask(&["spec", "show"]);
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("cluster.toml");
    // The output of `spec show` can be applied.
    fs::write(&file, &agreed.out).unwrap();
    let name = file.display().to_string();
    assert!(
        lab.ask(&["apply", &name]).out.contains("nothing changes"),
        "{agreed:?}"
    );
    assert_eq!(
        lab.ask(&["spec", "rollback"]).code,
        2,
        "there is nothing to go back to"
    );

    let routes = "[[route]]\nname = 'odd'\npath = '/odd'\nrespond.body = 'a\u{202e}b'\n[[route]]";
    fs::write(
        &file,
        agreed
            .out
            .replacen("fall = ", "fall = 1", 1)
            .replacen("[[route]]", routes, 1),
    )
    .unwrap();
    lab.ask(&["apply", &name]).assert_success();
    for shown in [
        lab.ask(&["spec", "show"]),
        lab.ask(&["spec", "show", "--json"]),
    ] {
        assert!(
            shown.out.contains(r"a\u202eb"),
            "a control character is not escaped: {shown:?}"
        );
    }
    let history = lab.ask(&["spec", "history", "--json"]).json();
    assert_eq!(history["earlier"].as_array().unwrap().len(), 1, "{history}");
    assert!(lab.ask(&["spec", "history"]).out.contains("health.fall"));
    let dry = lab.ask(&["spec", "rollback", "--dry-run"]);
    assert!(dry.code == 0 && dry.out.contains("health.fall"), "{dry:?}");
    assert_ne!(lab.ask(&["spec", "show"]).out, agreed.out);
    lab.ask(&["spec", "rollback"]).assert_success();
    assert_eq!(lab.ask(&["spec", "show"]).out, agreed.out);
    lab.ask(&["spec", "show", "--revision", "999999"])
        .assert_one_line(&["--revision 999999", "history"]);
}
