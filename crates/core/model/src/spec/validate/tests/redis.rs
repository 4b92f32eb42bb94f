//! Findings about the Redis of the meeting servers.

use super::{found, ms};
use crate::spec::{ClusterSpec, RedisSentinelSpec, RedisServerSpec};
use std::net::SocketAddr;

fn server(spec: &ClusterSpec, node: usize) -> RedisServerSpec {
    RedisServerSpec {
        node: spec.nodes[node].name.clone(),
        address: ([10, 1, 0, 1], 6_380).into(),
    }
}

fn sentinel() -> RedisSentinelSpec {
    RedisSentinelSpec {
        name: "meet".to_owned(),
        addresses: vec![([10, 3, 0, 9], 26_379).into()],
    }
}

#[test]
fn only_one_redis_source_is_allowed() {
    let url = || Some("redis://10.3.0.9:6379".to_owned());
    found("redis.url", "[[redis.server]] is configured too", |s| {
        s.redis.url = url();
        s.redis.servers = vec![server(s, 0)];
    });
    found("redis.sentinel", "another source", |s| {
        s.redis.url = url();
        s.redis.sentinel = Some(sentinel());
    });
    found("redis.sentinel", "another source", |s| {
        s.redis.servers = vec![server(s, 0)];
        s.redis.sentinel = Some(sentinel());
    });
}

#[test]
fn sentinels_have_a_name_and_addresses() {
    found("redis.sentinel.name", "not a valid name", |s| {
        s.redis.sentinel = Some(RedisSentinelSpec {
            name: "my master".to_owned(),
            ..sentinel()
        });
    });

    for count in [0, 10] {
        found(
            "redis.sentinel.addresses",
            &format!("there are {count}"),
            |s| {
                let addresses: Vec<SocketAddr> = vec![([10, 3, 0, 9], 26_379).into(); count];
                s.redis.sentinel = Some(RedisSentinelSpec {
                    addresses,
                    ..sentinel()
                });
            },
        );
    }
}

#[test]
fn servers_need_a_serving_node_and_a_reachable_address() {
    found(
        "redis.server[1] (gone).node",
        "no node `gone` that serves",
        |s| {
            let name = "gone".parse().unwrap();
            s.redis.servers = vec![RedisServerSpec {
                node: name,
                ..server(s, 0)
            }];
        },
    );

    let key = format!("redis.server[1] ({}).address", super::spec().nodes[0].name);
    found(&key, "cannot connect to", |s| {
        let address = ([0, 0, 0, 0], 6_380).into();
        s.redis.servers = vec![RedisServerSpec {
            address,
            ..server(s, 0)
        }];
    });
}

#[test]
fn times_have_bounds() {
    found("redis.timeout", "", |s| s.redis.timeout = ms(100));
    found("redis.serve_stale", "", |s| {
        s.redis.serve_stale = Some(ms(100));
    });
}

#[test]
fn two_sentinels_are_warned_of() {
    let is_warned = |addresses: &str| {
        let text = format!(
            "{}\n[redis.sentinel]\nname = 'main'\naddresses = [{addresses}]",
            crate::samples::SPEC
        );
        let warnings = crate::spec::validate::warnings(&toml::from_str(&text).unwrap());
        warnings
            .iter()
            .any(|warning| warning.key == "redis.sentinel.addresses")
    };
    assert!(is_warned("'10.1.0.1:26379', '10.2.0.1:26379'"));
    assert!(!is_warned(
        "'10.1.0.1:26379', '10.2.0.1:26379', '10.3.0.1:26379'"
    ));
}
