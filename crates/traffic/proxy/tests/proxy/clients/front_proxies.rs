//! `HAProxy` and nginx in front of the proxy, with forwarding headers or the PROXY protocol.

use super::tls::{Certificate, HOST};
use crate::fixture::{TestProxy, reserved_address, upstream};
use crate::programs::{curl, program};
use std::net::SocketAddr;
use std::path::Path;
use tokio::process::Command;
use twinsite_test_support::until;

/// The client's address. The proxy in front connects from 127.0.0.1.
const CLIENT: &str = "127.0.0.77";
const STREAM_MODULE: &str = "/usr/lib/nginx/modules/ngx_stream_module.so";

async fn behind(uses_proxy_protocol: bool) -> TestProxy {
    TestProxy::with(&[("one", upstream("one").await)], |spec| {
        let front = vec!["127.0.0.1/32".parse().unwrap()];
        if uses_proxy_protocol {
            spec.proxy.proxy_protocol_from = front;
        } else {
            spec.proxy.trusted_proxies = front;
        }
        spec.proxy.body_bytes_max = 0;
    })
    .await
}

/// Starts the proxy in front, and checks that varied requests reach the upstream whole.
async fn every_request_arrives(mut front: Command, at: SocketAddr, folder: &Path, version: &str) {
    let _running = front.spawn().unwrap();
    until("the proxy in front listens", || {
        std::net::TcpStream::connect(at).is_ok()
    })
    .await;

    // The large body exceeds the HTTP/2 window.
    let large = "0123456789".repeat(150_000);
    let cookie = format!("a={}; b=2", "c".repeat(3_000));
    std::fs::write(folder.join("large"), &large).unwrap();

    for (method, target, body) in [
        ("GET", "/web/", ""),
        ("GET", "/web/a%20b/%C3%A4?x=1&y=%22", ""),
        ("GET", "/rooms/?roomId=a", ""),
        ("POST", "/web/form", "a=1&b=2"),
        ("POST", "/web/empty", ""),
        ("PUT", "/web/large", &large),
        ("PATCH", "/web/json", "{\"a\":1}"),
        ("DELETE", "/web/1", ""),
        ("OPTIONS", "/web/", ""),
        ("PROPFIND", "/web/dav", "<a/>"),
    ] {
        let Some(mut curl) = curl() else { return };
        curl.current_dir(folder).args([
            "--interface",
            CLIENT,
            "--request",
            method,
            "--cookie",
            &cookie,
        ]);

        curl.args([
            "--header",
            &format!("Host: {HOST}"),
            "--header",
            "X-Forwarded-For: 192.0.2.66",
        ]);
        if !body.is_empty() {
            curl.args(["--data-binary", if body == large { "@large" } else { body }]);
        }

        let url = format!("http://{at}{target}");
        let output = curl.args([&url, &url, &url]).output().await.unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        for wanted in [
            format!("one\n{method} {target} HTTP/1.1\r\nhost: {HOST}\r\n"),
            format!("\r\nx-forwarded-for: {CLIENT}\r\n"),
            format!("\r\ncookie: {cookie}\r\n"),
            format!("\r\nvia: {version} twinsite\r\n"),
            format!("\r\n\r\n{body}"),
        ] {
            assert_eq!(
                text.matches(&wanted).count(),
                3,
                "{method} {target}, {wanted:.80}: {text:.4000}"
            );
        }
    }
}

#[tokio::test]
async fn haproxy_reaches_the_proxy_by_http2() {
    for (forwarding, server_option) in [
        ("option forwardfor", ""),
        ("", "send-proxy"),
        ("", "send-proxy-v2"),
    ] {
        let Some(mut haproxy) = program("haproxy") else {
            return;
        };

        let certificate = Certificate::new("meet", HOST);
        let folder = tempfile::tempdir().unwrap();
        let mut bench = behind(forwarding.is_empty()).await;
        bench.enable_tls(&[&certificate]).await;

        let at = reserved_address();
        let to = bench.floating;
        let file = folder.path().join("haproxy.cfg");
        let configuration = format!(
            "global\n maxconn 100\n\
             listen front\n mode http\n bind {at}\n {forwarding}\n timeout connect 30s\n timeout \
             client 30s\n timeout server 30s\n server node {to} ssl verify none alpn h2 \
             {server_option}\n"
        );
        std::fs::write(&file, configuration).unwrap();
        haproxy.arg("-db").arg("-f").arg(file);
        every_request_arrives(haproxy, at, folder.path(), "2.0").await;
    }
}

async fn through_nginx(at: SocketAddr, modules: &str, server: &str) {
    let Some(mut nginx) = program("nginx") else {
        return;
    };
    let folder = tempfile::tempdir().unwrap();
    let configuration =
        format!("{modules} daemon off; master_process off; pid pid; events {{}} {server}");
    std::fs::write(folder.path().join("nginx.conf"), configuration).unwrap();
    nginx
        .args(["-e", "stderr", "-c", "nginx.conf", "-p"])
        .arg(folder.path());
    every_request_arrives(nginx, at, folder.path(), "1.1").await;
}

#[tokio::test]
async fn nginx_reaches_the_proxy_by_http1() {
    let bench = behind(false).await;
    let at = reserved_address();
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path {kind};"));
    let server = format!(
        "http {{ access_log off; client_max_body_size 0; {} upstream node {{ server {}; \
         keepalive 4; }} server {{ listen {at}; location / {{ proxy_pass http://node; \
         proxy_http_version 1.1; proxy_set_header Connection ''; proxy_set_header Host $host; \
         proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for; }} }} }}",
        paths.concat(),
        bench.floating
    );
    through_nginx(at, "", &server).await;
}

#[tokio::test]
async fn nginx_reaches_the_proxy_with_the_proxy_protocol() {
    if let Some(module) = twinsite_test_support::require_file(STREAM_MODULE) {
        let bench = behind(true).await;
        let at = reserved_address();
        let server = format!(
            "stream {{ server {{ listen {at}; proxy_pass {}; proxy_protocol on; }} }}",
            bench.floating
        );
        through_nginx(at, &format!("load_module {};", module.display()), &server).await;
    }
}
