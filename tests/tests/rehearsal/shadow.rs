//! `twinsite shadow` runs beside an existing service, reports how a cluster would have acted, and
//! makes no changes.

use serde_json::Value;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{ChildStdout, Command};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use twinsite_lab::process::LoopbackBlock;
use twinsite_tests::time_limit;

/// A generous timeout.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A service that reports itself healthy until it is aborted.
async fn service(address: SocketAddr) -> JoinHandle<()> {
    let listener = tokio::net::TcpListener::bind(address).await.unwrap();
    tokio::spawn(async move {
        loop {
            let Ok((mut stream, _)) = listener.accept().await else {
                return;
            };
            tokio::spawn(async move {
                let _read = stream.read(&mut [0; 4096]).await;
                let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
                drop(stream.write_all(answer).await);
            });
        }
    })
}

async fn line_about(lines: &mut Lines<BufReader<ChildStdout>>, kind: &str, part: &str) -> Value {
    let wait = async {
        while let Some(line) = lines.next_line().await.unwrap() {
            let line: Value = serde_json::from_str(&line).unwrap();
            if line["kind"] == kind && line["text"].as_str().is_none_or(|text| text.contains(part))
            {
                return line;
            }
        }
        panic!("it ended, and never printed {part:?}");
    };
    timeout(TIMEOUT, wait)
        .await
        .unwrap_or_else(|_| panic!("it never printed {part:?}"))
}

#[tokio::test]
async fn reports_hypothetical_moves_and_a_final_comparison() {
    let folder = tempfile::tempdir().unwrap();
    let block = LoopbackBlock::claim().unwrap();
    let address = |port| SocketAddr::from((Ipv4Addr::new(127, block.number(), 1, 1), port));
    let gra = address(3001);
    let sbg = address(3002);
    let public = address(3003);
    let nodes = (1..=5).map(|id| {
        let (site, kind) = match id {
            1 | 2 => ("gra", "proxy"),
            3 | 4 => ("sbg", "proxy"),
            _ => ("wit", "witness"),
        };

        let peer = address(7100 + id);
        let api = address(7200 + id);
        format!(
            "[[node]]\n\
             id = {id}\n\
             name = \"{site}-{id}\"\n\
             site = \"{site}\"\n\
             kind = \"{kind}\"\n\
             peer = \"{peer}\"\n\
             api = \"{api}\"\n"
        )
    });
    let profile = twinsite_tests::profile();
    let spec = format!(
        r#"version = 1
cluster = "meet"
profile = "{profile}"
site = [{{ name = "gra", announced_ip = "203.0.113.1" }}, {{ name = "sbg", announced_ip = "203.0.113.2" }}, {{ name = "wit", witness = true }}]
{nodes}
[[upstream]]
name = "gra-meet"
site = "gra"
address = "{gra}"

[[upstream]]
name = "sbg-meet"
site = "sbg"
address = "{sbg}"

[[floating_ip]]
name = "public"
address = "{ip}"
ports = [{port}]
provider = "loopback"
sites = ["gra", "sbg"]

[[route]]
name = "all"
path = "/*"

[health]
interval = "1s"
timeout = "900ms"
"#,
        nodes = nodes.collect::<String>(),
        ip = public.ip(),
        port = public.port(),
    );
    let file = folder.path().join("cluster.toml");
    std::fs::write(&file, spec).unwrap();
    let at_gra = service(gra).await;
    let _at_sbg = service(sbg).await;
    let today = service(public).await;

    let mut program = Command::new(twinsite_tests::program());
    program
        .arg("shadow")
        .arg(&file)
        .arg("--json")
        .current_dir(folder.path());
    let mut program = program
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(program.stdout.take().unwrap()).lines();
    line_about(&mut lines, "would", "public would be at gra-").await;

    at_gra.abort();
    line_about(&mut lines, "seen", "gra-meet fails its probes").await;
    line_about(&mut lines, "would", "public moves to sbg-").await;
    today.abort();
    line_about(&mut lines, "seen", "takes no connections").await;
    let _today = service(public).await;
    line_about(&mut lines, "seen", "takes connections again").await;

    let pid = i32::try_from(program.id().unwrap()).unwrap();
    rustix::process::kill_process(
        rustix::process::Pid::from_raw(pid).unwrap(),
        rustix::process::Signal::INT,
    )
    .unwrap();
    let summary = line_about(&mut lines, "summary", "").await;
    assert!(program.wait().await.unwrap().success());
    let public = &summary["addresses"]["public"];
    assert_eq!(public["today"]["times"], 1, "{summary}");
    assert!(
        Duration::from_millis(public["with_twinsite"]["longest_ms"].as_u64().unwrap())
            < time_limit(Duration::from_secs(5)),
        "{summary}"
    );
    let left: Vec<_> = std::fs::read_dir(folder.path())
        .unwrap()
        .map(|file| file.unwrap().file_name())
        .collect();
    assert_eq!(left, ["cluster.toml"], "it writes no file");
}
