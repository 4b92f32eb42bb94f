//! Notifications over HTTPS, with the host's CA certificates.

use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::Command;
use std::sync::Arc;
use twinsite_tests::{LoneNode, program, run_command};

#[test]
fn a_webhook_is_sent_only_to_a_trusted_server() {
    let server = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = PrivateKeyDer::Pkcs8(server.signing_key.serialize_der().into());
    let config =
        ServerConfig::builder_with_provider(Arc::new(twinsite_connector::crypto_provider()));
    let config = config
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth();
    let config = Arc::new(
        config
            .with_single_cert(vec![server.cert.der().clone()], key)
            .unwrap(),
    );

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let node = LoneNode::standard();
    node.write("server.pem", &server.cert.pem());
    node.write(
        "hook",
        &format!("https://{}/secret", listener.local_addr().unwrap()),
    );
    node.write(
        "node.toml",
        &(node.read("node.toml") + "\n[[notify.webhook]]\nurl_file = \"hook\"\n"),
    );

    let first_request = std::thread::spawn(move || {
        listener.incoming().find_map(|stream| {
            let tls = StreamOwned::new(
                ServerConnection::new(Arc::clone(&config)).unwrap(),
                stream.unwrap(),
            );
            let mut tls = BufReader::new(tls);
            let mut head = String::new();
            while tls.read_line(&mut head).ok()? > 2 {}
            tls.get_mut()
                .write_all(b"HTTP/1.1 204 No Content\r\n\r\n")
                .unwrap();
            Some((head, tls))
        })
    });

    let send = |authorities: &str| {
        let mut command = Command::new(program());
        command
            .args(["notify", "test", "--config"])
            .arg(node.path("node.toml"));
        command
            .env_clear()
            .env("SSL_CERT_FILE", node.path(authorities));
        run_command(command)
    };

    let untrusted = send("ca.pem");
    let text = format!("{}{}", untrusted.out, untrusted.err);
    assert!(
        untrusted.code == 1 && text.contains("certificate") && !text.contains("secret"),
        "{untrusted:?}"
    );

    send("server.pem").assert_success();
    assert!(
        first_request
            .join()
            .unwrap()
            .unwrap()
            .0
            .starts_with("POST /secret HTTP/1.1\r\n")
    );
}
