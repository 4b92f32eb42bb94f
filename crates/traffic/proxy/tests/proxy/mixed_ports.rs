//! TCP routes and web routes at one node stay apart.

use crate::clients::fair_share::{UPGRADE, send, status};
use crate::clients::tls::{Certificate, HOST, tls_handshake};
use crate::fixture::{TestProxy, ask, get, upstream};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use twinsite_model::spec::UpstreamProtocol;

/// Starts a proxy with these TCP routes at its floating address. Their upstream speaks HTTP too.
async fn proxy_with(routes: &[Value]) -> TestProxy {
    let upstreams = [("db", upstream("db").await), ("web", upstream("web").await)];
    let mut proxy = TestProxy::new(&upstreams).await;
    let port = proxy.floating.port();
    proxy.change(|spec, _| {
        spec.upstreams[0].protocol = UpstreamProtocol::Tcp;
        for mut route in routes.iter().cloned() {
            route["port"] = json!(port);
            route["upstreams"] = json!(["db"]);
            route["connect_timeout"] = json!("1m");
            spec.tcp_routes.push(serde_json::from_value(route).unwrap());
        }
    });
    proxy
}

#[tokio::test]
async fn a_request_for_the_host_of_a_tcp_route_gets_421() {
    let certificate = Certificate::new("meet", HOST);
    let mut proxy = proxy_with(&[
        json!({ "name": "a", "tls": "pass", "server_names": ["vault.test", "*.pass.test"] }),
        json!({ "name": "b", "tls": "pass", "server_names": ["h2.test"], "alpn": ["h2"] }),
        json!({ "name": "c", "tls": "terminate", "server_names": [HOST], "alpn": ["mqtt"] }),
    ])
    .await;
    proxy.enable_tls(&[&certificate]).await;

    let config = certificate.trusted(&[b"http/1.1"]);
    for (host, wanted) in [
        ("Vault.test.:443", "421"),
        ("a.pass.test", "421"),
        ("h2.test", "421"),
        ("pass.test", "200"),
        (HOST, "200"),
    ] {
        let request = get("/web/").replace(HOST, host);
        let mut stream = tls_handshake(proxy.floating, &config, HOST).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        assert_eq!(status(&mut stream).await, wanted, "{host}");

        let at_other_port = ask(proxy.own, &request).await;
        assert!(at_other_port.starts_with("HTTP/1.1 200"), "{host}");
    }
}

#[tokio::test]
async fn a_visitor_evicts_at_another_port_only_a_client_with_most_of_the_node() {
    for (pool, wanted) in [(30, "503"), (60, "101")] {
        let mut proxy = proxy_with(&[json!({ "name": "db" })]).await;
        proxy.change(|spec, _| {
            spec.proxy.connections_max = 64;
            spec.proxy.idle_per_upstream_max = 0;
        });

        let mut open = Vec::new();
        for number in 0..64 {
            let mut stream = if number < pool {
                send(2, proxy.floating, UPGRADE).await
            } else {
                send(number, proxy.own, UPGRADE).await
            };
            assert_eq!(status(&mut stream).await, "101");
            open.push(stream);
        }

        let mut visitor = send(100, proxy.own, UPGRADE).await;
        assert_eq!(status(&mut visitor).await, wanted, "a pool of {pool}");
        let mut at_same_port = send(101, proxy.floating, UPGRADE).await;
        assert_eq!(status(&mut at_same_port).await, "101");
    }
}

#[tokio::test]
async fn only_a_client_on_the_own_host_counts_as_local() {
    let proxy = proxy_with(&[json!({ "name": "db" })]).await;
    let mut open = Vec::new();
    for host in 1..=3 {
        let mut stream = send(host, proxy.floating, UPGRADE).await;
        assert_eq!(status(&mut stream).await, "101");
        open.push(stream);
    }
    assert_eq!(proxy.proxy.local_tunnels(), 1);
}
