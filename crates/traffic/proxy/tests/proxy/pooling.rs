//! Reuse of idle upstream connections.

use crate::fixture::{TestProxy, ask, get, scripted};
use futures_util::future::join_all;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::sync::Barrier;
use twinsite_test_support::until;

#[tokio::test]
async fn connections_of_a_burst_stay_open_until_the_limit_is_enforced() {
    const BURST: usize = 4;
    const BURSTS: usize = 20;

    let opened = Arc::new(AtomicUsize::new(0));
    let closed = Arc::new(AtomicUsize::new(0));
    let shared = (
        Arc::clone(&opened),
        Arc::clone(&closed),
        Arc::new(Barrier::new(BURST)),
    );

    let upstream = scripted(move |mut stream| {
        let (opened, closed, burst) = shared.clone();
        async move {
            opened.fetch_add(1, SeqCst);
            let (reader, mut writer) = stream.split();
            let mut lines = BufReader::new(reader).lines();
            while let Ok(Some(line)) = lines.next_line().await {
                if line.is_empty() {
                    burst.wait().await;
                    writer
                        .write_all(b"HTTP/1.1 204 No Content\r\n\r\n")
                        .await
                        .unwrap();
                }
            }
            closed.fetch_add(1, SeqCst);
        }
    });
    let proxy = TestProxy::with(&[("one", upstream.await)], |spec| {
        spec.proxy.idle_per_upstream_max = 1;
    })
    .await;

    let request = get("/web/");
    for _ in 0..BURSTS {
        for response in join_all((0..BURST).map(|_| ask(proxy.floating, &request))).await {
            assert!(response.starts_with("HTTP/1.1 204"), "{response}");
        }
    }

    // Each worker has its own pool, and a sweep may fall between two bursts.
    assert!(opened.load(SeqCst) <= BURSTS, "{opened:?} connections");
    let open = || opened.load(SeqCst) - closed.load(SeqCst);
    until("one idle connection for each worker", || {
        (1..=2).contains(&open())
    })
    .await;
}
