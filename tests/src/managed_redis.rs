//! Clusters that manage the Redis of their meeting servers.

use crate::{TestCluster, profile, require, retry, wait_until};
use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;
use twinsite_drill::process_name::ProcessName;
use twinsite_drill::scenario::topology::{ClusterShape, StoreChoice};
use twinsite_model::spec::RedisSpec;
use twinsite_model::{NodeName, Profile};

/// How long a command waits for its response while there is no primary.
pub const REDIS_COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// Read timeout of the test client; far longer than that of any command.
const HANGS_AFTER: Duration = Duration::from_secs(60);

/// A client of a Redis or of an endpoint.
pub struct RedisClient(BufReader<TcpStream>);

impl RedisClient {
    /// Connects to a server.
    ///
    /// # Errors
    /// If the connection fails.
    pub fn connect(address: SocketAddr) -> std::io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(HANGS_AFTER))?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Sends a command. Returns the value of a bulk string, or else the raw response line.
    ///
    /// # Errors
    /// If the connection closes or times out.
    pub fn ask(&mut self, words: &[&str]) -> std::io::Result<String> {
        let mut text = format!("*{}\r\n", words.len());
        for word in words {
            text.push_str(&format!("${}\r\n{word}\r\n", word.len()));
        }
        self.0.get_mut().write_all(text.as_bytes())?;
        self.receive()
    }

    /// Reads the next response, or the next element of an array.
    ///
    /// # Errors
    /// If the connection closes or times out.
    pub fn receive(&mut self) -> std::io::Result<String> {
        let mut line = String::new();
        if self.0.read_line(&mut line)? == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }

        if let Some(length) = line
            .strip_prefix('$')
            .and_then(|length| length.trim().parse::<usize>().ok())
        {
            let mut value = vec![0; length + 2];
            self.0.read_exact(&mut value)?;
            line = String::from_utf8_lossy(&value).into_owned();
        }

        Ok(line.trim_end().to_owned())
    }
}

impl TestCluster {
    /// Starts a cluster with a Redis at each site. Without `redis-server`, skips the test and returns
    /// `None`.
    pub async fn start_with_managed_redis() -> Option<Self> {
        Self::start_with_managed_redis_and(profile()).await
    }

    /// Like [`Self::start_with_managed_redis`], with these timings.
    pub async fn start_with_managed_redis_and(profile: Profile) -> Option<Self> {
        require("redis-server")?;
        let shape = ClusterShape {
            managed_redis: true,
            instances_per_site: 1,
            ..ClusterShape::default()
        };
        Some(Self::start_shaped(StoreChoice::Embedded, profile, shape).await)
    }

    /// Changes the section `[redis]`.
    pub fn apply_redis(&self, change: impl FnOnce(&mut RedisSpec)) {
        let layout = self.cluster.layout();
        let file = self.cluster.directory().join("changed.toml");
        let mut spec = layout.spec();
        change(&mut spec.redis);

        let text = toml::to_string(&spec).unwrap_or_else(|error| panic!("{error}"));
        std::fs::write(&file, text).unwrap_or_else(|error| panic!("{error}"));
        self.ask(&["apply", &file.display().to_string()])
            .assert_success();
    }

    /// Changes settings of the endpoints, and waits until each of them uses those.
    pub fn set_redis(&self, change: impl FnOnce(&mut RedisSpec)) {
        self.apply_redis(change);

        let layout = self.cluster.layout();
        for node in layout
            .nodes
            .iter()
            .filter(|node| layout.endpoint(node).is_some())
        {
            let log = self.cluster.log(&ProcessName::Endpoint(node.name.clone()));
            wait_until(
                "the endpoint has the settings",
                Duration::from_secs(30),
                || {
                    std::fs::read_to_string(&log)
                        .is_ok_and(|log| log.contains("new settings in use"))
                },
            );
        }
    }

    /// Waits until another server than the one beside `former` is the primary, and takes writes.
    pub fn wait_for_other_primary(&self, former: &NodeName) {
        retry("another primary", Duration::from_secs(30), || {
            self.ask(&["redis", "show", "--json"]).json_if(|shown| {
                let node = shown["primary"]["node"]
                    .as_str()
                    .and_then(|node| node.parse().ok());
                node.is_some_and(|node: NodeName| node != *former && self.takes_writes(&node))
            })
        });
    }

    /// Returns the Redis endpoint for the meeting servers on this node's host.
    ///
    /// # Panics
    /// If the node does not exist or has no endpoint.
    pub fn endpoint(&self, node: &str) -> SocketAddr {
        let layout = self.cluster.layout();
        let place = layout
            .nodes
            .iter()
            .find(|place| place.name.as_str() == node);
        place
            .and_then(|place| layout.endpoint(place))
            .unwrap_or_else(|| panic!("no endpoint at {node}"))
    }

    /// Waits for a writable primary with a replica, and returns the primary's node.
    ///
    /// # Panics
    /// If it times out.
    pub fn redis_pair(&self) -> NodeName {
        retry("a pair of servers", Duration::from_secs(30), || {
            let shown = self.ask(&["redis", "show", "--json"]);
            let primary = if shown.code == 0 {
                shown.json()["primary"].clone()
            } else {
                Value::Null
            };
            let node = primary["node"].as_str().and_then(|node| node.parse().ok());
            node.filter(|node| primary["paired"] == true && self.takes_writes(node))
                .ok_or(shown.out + &shown.err)
        })
    }

    fn takes_writes(&self, primary: &NodeName) -> bool {
        let endpoint = self.endpoint(primary.as_str());
        let written =
            RedisClient::connect(endpoint).and_then(|mut client| client.ask(&["SET", "a", "b"]));
        written.is_ok_and(|answer| answer == "+OK")
    }
}
