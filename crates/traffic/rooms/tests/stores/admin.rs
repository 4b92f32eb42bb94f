//! Role changes of password-protected servers that use the example configuration.

use crate::TIMEOUT;
use crate::redis_server::RedisServer;
use rustix::process::Signal;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::time::sleep;
use twinsite_rooms::{RedisAdmin, RedisCredentials, RedisServerInfo, SecretSource};

const PASSWORD: &str = "of all servers";

/// Starts a server and returns it with its admin client.
async fn start(password_file: &std::path::Path) -> Option<(RedisServer, RedisAdmin)> {
    let example = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../../deploy/example/redis-twinsite.conf"
    );
    let server = RedisServer::configured(example, &["--requirepass", PASSWORD]).await?;
    let mut way = twinsite_rooms::RedisServer::new(&server.url(), None).unwrap();
    way.credentials = RedisCredentials {
        username: SecretSource::None,
        password: SecretSource::File(password_file.to_owned()),
    };

    let at = ([127, 0, 0, 1], server.port()).into();
    Some((
        server,
        RedisAdmin::new(way, at).with_response_timeout(TIMEOUT),
    ))
}

async fn becomes(what: &str, admin: &RedisAdmin, is: impl Fn(&RedisServerInfo) -> bool) {
    let begun = Instant::now();
    loop {
        let seen = admin.inspect().await;
        if seen.as_ref().is_ok_and(&is) {
            return;
        }
        assert!(begun.elapsed() < TIMEOUT, "{what}: {seen:?}");
        sleep(Duration::from_millis(20)).await;
    }
}

/// Starts a primary and its replica. Returns each with its admin client and address, and the folder
/// with their password.
async fn pair() -> Option<([(RedisServer, RedisAdmin, SocketAddr); 2], TempDir)> {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("password");
    std::fs::write(&file, PASSWORD).unwrap();
    let (first, one) = start(&file).await?;
    let (second, other) = start(&file).await?;

    // The configuration file starts a server as an unlinked replica.
    becomes("a replica without a primary", &one, |seen| {
        !seen.leads && !seen.linked
    })
    .await;
    one.lead(false).await.unwrap();
    becomes("a primary", &one, |seen| seen.leads && !seen.paired).await;

    let [at_one, at_other] =
        [first.port(), second.port()].map(|port| ([127, 0, 0, 1], port).into());
    other.follow(at_one).await.unwrap();
    becomes("a replica", &other, |seen| {
        seen.linked && seen.follows == Some(at_one)
    })
    .await;
    becomes("a pair", &one, |seen| seen.replicas == 1).await;
    Some(([(first, one, at_one), (second, other, at_other)], folder))
}

#[tokio::test]
async fn servers_with_a_password_follow_each_other_and_hand_over() {
    let Some(([(_first, one, _), (_second, other, at_other)], _folder)) = pair().await else {
        return;
    };
    one.lead(true).await.unwrap();
    becomes("writes with a replica only", &one, |seen| seen.paired).await;
    one.hand_over(at_other).await.unwrap();
    becomes("the next primary", &other, |seen| seen.leads).await;
    becomes("its replica", &one, |seen| {
        !seen.leads && seen.follows == Some(at_other) && seen.linked
    })
    .await;
}

/// Redis takes no orders meanwhile, which would last for a minute.
#[tokio::test]
async fn a_hand_over_to_a_hung_replica_can_be_aborted() {
    let Some(([(_first, one, _), (second, _other, at_other)], _folder)) = pair().await else {
        return;
    };
    second.signal(Signal::STOP);
    one.hand_over(at_other).await.unwrap();
    becomes("on its way", &one, |seen| seen.hands_over).await;
    one.lead(false).await.unwrap();
    becomes("primary again", &one, |seen| seen.leads && !seen.hands_over).await;
}

#[tokio::test]
async fn a_replicas_failed_rewrite_counts_only_while_its_cause_lasts() {
    let arguments = ["--appendonly", "yes", "--replicaof", "127.0.0.1 1"];
    let Some(server) = RedisServer::start(&arguments).await else {
        return;
    };
    let way = twinsite_rooms::RedisServer::new(&server.url(), None).unwrap();
    let admin =
        RedisAdmin::new(way, ([127, 0, 0, 1], server.port()).into()).with_response_timeout(TIMEOUT);
    becomes("loaded", &admin, |seen| !seen.partial).await;
    let (_, folder): (String, String) = server.ask(&["CONFIG", "GET", "dir"]).await;
    // A rewrite cannot rename its result to the name of a folder.
    let obstacle = format!("{folder}/appendonlydir/appendonly.aof.2.base.rdb");
    std::fs::create_dir(&obstacle).unwrap();
    let _: String = server.ask(&["BGREWRITEAOF"]).await;
    becomes("a failed rewrite", &admin, |seen| seen.needs_rewrite).await;
    assert!(admin.examine().await.unwrap().disk_fails);
    becomes("a failed retry", &admin, |seen| {
        seen.needs_rewrite && seen.disk_fails
    })
    .await;

    std::fs::remove_dir(&obstacle).unwrap();
    let begun = Instant::now();
    while !admin.examine().await.is_ok_and(|seen| !seen.disk_fails) {
        assert!(
            begun.elapsed() < TIMEOUT,
            "the repaired disk still counts as failing"
        );
        sleep(Duration::from_millis(20)).await;
    }
}
