//! Tests with real programs.

use super::*;
use crate::servers::destination;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use tempfile::TempDir;
use tokio::time::Instant;
use twinsite_model::{Incarnation, NodeId, ProviderCallId, Token, WallTime};

const SOON: Duration = Duration::from_secs(30);

pub(super) fn provider_call(to: u64) -> ProviderCall {
    ProviderCall {
        id: ProviderCallId(3),
        by: NodeId(1),
        incarnation: Incarnation(1),
        token: Token::new(1, 7),
        to: NodeId(to),
        timeout: SOON,
        since: WallTime(0),
        recalled: false,
    }
}

/// Creates a shell script from these lines.
fn script(lines: &str, timeout: Duration) -> (TempDir, Arc<dyn RoutedApi>) {
    let (folder, exec) = script_client(lines, timeout);
    let api = exec.route(destination("203.0.113.60", &["left", "right"]));
    (folder, api)
}

fn script_client(lines: &str, timeout: Duration) -> (TempDir, ExecClient) {
    let folder = tempfile::tempdir().unwrap();
    let program = folder.path().join("program");

    // Written by another process, because a file open for writing cannot be executed, and parallel
    // tests fork.
    let written = std::process::Command::new("sh")
        .args(["-c", "printf '%s' \"$1\" > \"$0\""])
        .arg(&program)
        .arg(format!("#!/bin/sh\ncd \"$1\"\n{lines}\n"))
        .status();
    assert!(written.unwrap().success());

    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
    let arguments = vec![folder.path().display().to_string()];
    let exec = ExecClient::new(ExecConfig {
        program,
        arguments,
        timeout,
    });
    (folder, exec)
}

fn saved_request(folder: &TempDir, name: &str) -> serde_json::Value {
    serde_json::from_slice(&std::fs::read(folder.path().join(name)).unwrap()).unwrap()
}

#[tokio::test]
async fn sends_complete_requests_and_parses_the_responses() {
    let lines = r#"
        read -r question
        case "$question" in
        *'"action":"routing"'*) echo "$question" > routing; to=$(cat to 2>/dev/null || echo left)
            echo "{\"version\":1,\"routed_to\":\"$to\",\"busy\":false}";;
        *'"action":"route"'*) echo "$question" > route; echo right > to; echo '{"version":1,"accepted":true}';;
        *) echo '{"version":1,"findings":["the key ends tomorrow"]}';;
        esac"#;
    let (folder, api) = script(lines, SOON);
    assert_eq!(
        api.routing().await,
        Ok(Routing {
            to: Some(NodeId(1)),
            busy: false
        })
    );
    assert_eq!(
        api.route(&provider_call(2), boot_now() + SOON).await,
        Ok(())
    );
    assert_eq!(
        api.routing().await,
        Ok(Routing {
            to: Some(NodeId(2)),
            busy: false
        })
    );
    assert_eq!(
        api.preflight_check().await.unwrap(),
        ["the key ends tomorrow"]
    );

    let route = saved_request(&folder, "route");
    let servers = serde_json::json!([
        { "node": "node-1", "server": "left" },
        { "node": "node-2", "server": "right" },
    ]);
    assert_eq!(route["servers"], servers);
    assert_eq!(route["to"], servers[1]);
    assert_eq!(
        (&route["version"], &route["errand"]),
        (&1.into(), &3.into())
    );
    assert_eq!(
        (&route["token"], &route["floating_ip"]),
        (&"1.7".into(), &"public".into())
    );
    assert_eq!(
        (&route["address"], &route["moved"]),
        (&"203.0.113.60".into(), &"203.0.113.60/32".into())
    );
    assert!(route["within_ms"].as_u64().unwrap() <= 30_000);
    let routing = saved_request(&folder, "routing");
    assert!(
        routing.get("to").is_none() && routing.get("errand").is_none(),
        "{routing}"
    );
}

#[tokio::test]
async fn only_an_explicit_refusal_proves_no_change() {
    let cases = [
        (
            r#"echo '{"version":1,"refused":"not today"}'"#,
            true,
            "not today",
        ),
        (r#"echo '{"version":1}'"#, false, "neither"),
        (
            r#"echo '{"version":2,"accepted":true}'"#,
            false,
            "protocol version 2",
        ),
        ("echo nonsense", false, "invalid response"),
        ("true", false, "invalid response"),
        (
            "echo first >&2; echo 'the key is wrong' >&2; exit 3",
            false,
            "exit status: 3: the key is wrong",
        ),
        ("kill -9 $$", false, "signal: 9"),
        ("head -c 100000 /dev/zero", false, "more than 65536 bytes"),
        (
            "head -c 100000 /dev/zero >&2; exit 1",
            false,
            "exit status: 1",
        ),
    ];

    for (lines, is_no, expected) in cases {
        let (_folder, api) = script(lines, SOON);
        let why = match api.route(&provider_call(2), boot_now() + SOON).await {
            Err(RoutedError::Refused(why)) if is_no => why,
            Err(RoutedError::Unanswered(why)) if !is_no => why,
            other => panic!("{lines}: {other:?}"),
        };
        assert!(why.contains(expected), "{lines}: {why}");
        assert!(
            api.routing().await.is_err() || is_no || expected == "neither",
            "{lines}"
        );
    }

    let missing = ExecConfig {
        program: "/nothing/here".into(),
        arguments: Vec::new(),
        timeout: SOON,
    };
    let api = ExecClient::new(missing).route(destination("203.0.113.60", &["left", "right"]));
    let refused = api.route(&provider_call(2), boot_now() + SOON).await;
    assert!(
        matches!(&refused, Err(RoutedError::Refused(why)) if why.contains("cannot be started")),
        "{refused:?}"
    );
}

fn is_alive(pid: &Path) -> bool {
    let pid = std::fs::read_to_string(pid).unwrap();
    // A zombie counts as dead.
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", pid.trim())).unwrap_or_default();
    stat.rsplit_once(')')
        .is_some_and(|(_, rest)| !rest.trim_start().starts_with(['Z', 'X']))
}

async fn is_gone(pid: &Path) {
    let deadline = Instant::now() + SOON;
    while is_alive(pid) {
        assert!(Instant::now() < deadline, "it goes on");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

async fn is_written(path: &Path) {
    let deadline = Instant::now() + SOON;
    while std::fs::read_to_string(path)
        .unwrap_or_default()
        .trim()
        .is_empty()
    {
        assert!(Instant::now() < deadline, "it did not begin");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn a_slow_program_is_killed_with_its_children() {
    let lines = "sleep 600 & echo $! > child; wait";
    // On a busy machine, the timeout may pass before the program has started its child.
    for millis in (0..).map(|doublings| 250 << doublings) {
        let (folder, api) = script(lines, Duration::from_millis(millis));
        let late = api.routing().await.unwrap_err().to_string();
        assert!(
            late.contains(&format!("no answer within {millis} ms")),
            "{late}"
        );

        let child = folder.path().join("child");
        if std::fs::read(&child).is_ok_and(|pid| !pid.is_empty()) {
            is_gone(&child).await;
            break;
        }
        assert!(Duration::from_millis(millis) < SOON, "it did not begin");
    }

    // The caller cancels.
    let (folder, api) = script(lines, Duration::from_mins(1));
    let child = folder.path().join("child");
    let asking = tokio::spawn(async move { api.routing().await });
    is_written(&child).await;
    assert!(is_alive(&child));
    asking.abort();
    is_gone(&child).await;
}

#[tokio::test]
async fn leftover_children_do_not_delay_the_response() {
    let lines = r#"sleep 600 & echo $! > child; echo '{"version":1,"routed_to":"left"}'"#;
    let (folder, api) = script(lines, SOON);
    assert_eq!(
        api.routing().await,
        Ok(Routing {
            to: Some(NodeId(1)),
            busy: false
        })
    );
    is_gone(&folder.path().join("child")).await;
}

#[tokio::test]
async fn a_program_is_not_started_after_the_deadline() {
    let (folder, api) = script("touch began", SOON);
    assert!(matches!(
        api.route(&provider_call(2), boot_now()).await,
        Err(RoutedError::Refused(_))
    ));
    assert!(!folder.path().join("began").exists());
}

#[tokio::test]
async fn an_accepted_move_is_busy_until_it_takes_effect() {
    let lines = r#"echo "{\"version\":1,\"accepted\":true,\"routed_to\":\"$(cat to || echo left)\",\"busy\":false}""#;
    let (folder, api) = script(lines, SOON);
    assert_eq!(
        api.route(&provider_call(2), boot_now() + SOON).await,
        Ok(())
    );
    assert_eq!(
        api.routing().await,
        Ok(Routing {
            to: Some(NodeId(1)),
            busy: true
        })
    );

    for (server, node) in [("right", 2), ("left", 1)] {
        std::fs::write(folder.path().join("to"), server).unwrap();
        assert_eq!(
            api.routing().await,
            Ok(Routing {
                to: Some(NodeId(node)),
                busy: false
            })
        );
    }
}

#[tokio::test]
async fn a_dns_program_gets_all_values_of_a_name_and_never_has_to_read() {
    use crate::dns::tests::*;

    let zone = format!("wiki 90 A {LEFT_ADDRESS}\nwiki 90 A {FOREIGN_ADDRESS}");
    let Some(server) = ZoneServer::start(Software::Bind, &zone).await else {
        return;
    };
    let (folder, client) = script_client("cat > request; test ! -e broken", SOON);
    let program = crate::DnsClient(Arc::new(records::DnsProgram {
        client,
        name_servers: server.name_servers(),
    }));
    let route = route_with(&program, targets(&[NAME]), server.name_servers());

    assert_eq!(target_of(&route).await, Some(LEFT));
    assert!(!folder.path().join("request").exists());
    assert_lines(&route.preflight_check().await.unwrap(), &[]);
    assert_eq!(saved_request(&folder, "request")["action"], "check");

    move_to(&route, RIGHT).await.unwrap();
    let mut request = saved_request(&folder, "request");
    assert!(request["within_ms"].take().as_u64() > Some(0));
    let expected = serde_json::json!({
        "version": 1, "action": "set", "name": NAME, "type": "A",
        "values": [RIGHT_ADDRESS, FOREIGN_ADDRESS], "ttl": 90, "within_ms": null,
    });
    assert_eq!(request, expected);

    // A program that fails may have made its change.
    std::fs::write(folder.path().join("broken"), "").unwrap();
    assert!(move_to(&route, RIGHT).await.unwrap_err().retryable());
}
