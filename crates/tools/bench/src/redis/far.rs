//! The price of synchronous replication, with the replica at a distant site.
//!
//! Two endpoints use the same primary, and only one has a barrier. This program takes the place of
//! their nodes, and gives each one permit.

use super::{
    CLIENTS, Case, Comparison, Process, READY_TIMEOUT, RedisAddress, RedisMetric, behind_endpoint,
    measure, ports, program, start,
};
use crate::error::BenchError;
use serde_json::{Value, json};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixListener;
use std::sync::mpsc;
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use twinsite_drill::statistics::median;

const ROUND_TRIP: Duration = Duration::from_millis(10);
/// Duration of a measurement of writes at its ceiling, in round trips.
const ROUND_TRIPS: u32 = 200;

/// Measures both endpoints in turn, and returns the table.
pub(super) fn table(comparison: &Comparison) -> Result<String, BenchError> {
    let [primary, replica, _] = ports()?;
    let _primary = server(primary, None)?;
    let far_primary = distant(primary).map_err(BenchError::io("a relay"))?;
    let _replica = server(replica, Some(far_primary))?;
    let far_replica = distant(replica).map_err(BenchError::io("a relay"))?;

    let barrier = json!({ "version": 1, "replicas": [far_replica], "has_all_writes": false });
    let synchronous = Endpoint::start(comparison, primary, &barrier)?;
    let asynchronous = Endpoint::start(comparison, primary, &Value::Null)?;
    synchronous.wait_for_write()?;

    let mut text = format!(
        "\nCommands a second with {} ms between the servers. The ceiling is the number of commands \
         in flight, divided by that round trip:\n\n\
         | | asynchronous | synchronous | to asynchronous | to the ceiling | mean latency |\n\
         |---|---|---|---|---|---|\n",
        ROUND_TRIP.as_millis()
    );
    let free = |command, depth| (RedisMetric::Free, command, depth);
    let cases = [
        (RedisMetric::Latency, "SET", 1),
        free("SET", 1),
        free("SET", 16),
        free("GET", 1),
        free("GET", 16),
    ];

    for (question, command, depth) in cases {
        let case = Case {
            question,
            command,
            depth,
        };
        text += &row(case, comparison, [&asynchronous, &synchronous])?;
    }
    Ok(text)
}

fn row(
    case: Case,
    comparison: &Comparison,
    endpoints: [&Endpoint; 2],
) -> Result<String, BenchError> {
    let Case { command, depth, .. } = case;
    let in_flight = case.clients() * depth;
    let is_write = command == "SET";

    // `measure` sends a quarter of them without pipelining.
    let requests = match (is_write, depth) {
        (true, 1) => 4 * ROUND_TRIPS * in_flight,
        (true, _) => ROUND_TRIPS * in_flight,
        (false, _) => comparison.requests,
    };
    let rate = |endpoint: &Endpoint| {
        let at = RedisAddress::Port(endpoint.address);
        measure(case, &at, requests, || Ok([Duration::ZERO; 3])).map(|it| it.per_second)
    };
    let rounds = (0..comparison.rounds).map(|_| Ok((rate(endpoints[0])?, rate(endpoints[1])?)));
    let rounds = rounds.collect::<Result<Vec<_>, BenchError>>()?;

    let of = |figure: fn(&(f64, f64)) -> f64| median(rounds.iter().map(figure)).unwrap_or_default();
    let (without, with, ratio) = (of(|it| it.0), of(|it| it.1), of(|it| it.1 / it.0));
    let latency = f64::from(in_flight) / with;
    let to_ceiling = is_write.then(|| format!("{:.2}", ROUND_TRIP.as_secs_f64() / latency));

    let clients = if case.clients() == CLIENTS {
        format!("{CLIENTS} clients")
    } else {
        "1 client".to_owned()
    };
    Ok(format!(
        "| {command}, {clients} at depth {depth} | {without:.0} | {with:.0} | {ratio:.2} | {} | \
         {:.1} ms |\n",
        to_ceiling.unwrap_or_default(),
        latency * 1e3
    ))
}

fn server(at: SocketAddr, primary: Option<SocketAddr>) -> Result<(Process, TempDir), BenchError> {
    let folder = tempfile::tempdir().map_err(BenchError::io("a folder for Redis"))?;
    let mut server = program("redis-server", false);
    server.args([
        "--bind",
        "127.0.0.1",
        "--save",
        "",
        "--repl-diskless-sync-delay",
        "0",
    ]);
    server
        .args(["--port", &at.port().to_string(), "--dir"])
        .arg(folder.path());
    if let Some(primary) = primary {
        server.args(["--replicaof", "127.0.0.1", &primary.port().to_string()]);
    }
    Ok((start(server, at)?, folder))
}

struct Endpoint {
    address: SocketAddr,
    _process: Process,
    _folder: TempDir,
}

impl Endpoint {
    fn start(
        comparison: &Comparison,
        primary: SocketAddr,
        barrier: &Value,
    ) -> Result<Self, BenchError> {
        let folder = tempfile::tempdir().map_err(BenchError::io("a folder for the endpoint"))?;
        let data = folder.path().join("data");
        let node =
            std::fs::create_dir(&data).and_then(|()| UnixListener::bind(data.join("redis.sock")));
        let node = node.map_err(BenchError::io("the node's socket"))?;

        let endless = u64::MAX / 2;
        let permit = json!({
            "use": { "server": primary, "token": [1, 1], "until_ns": endless, "barrier": barrier }
        });
        spawn(move || {
            let (mut endpoint, _) = node.accept()?;
            writeln!(endpoint, "{permit}")?;
            io::copy(&mut endpoint, &mut io::sink())
        });

        let [address, ..] = ports()?;
        let redis = "[[redis.server]]\nnode = \"gra-1\"\naddress = \"10.1.0.1:6380\"";
        let command = behind_endpoint(&comparison.twinsite, folder.path(), address, redis, false)?;
        Ok(Self {
            address,
            _process: start(command, address)?,
            _folder: folder,
        })
    }

    /// Returns when the replica has its first copy.
    fn wait_for_write(&self) -> Result<(), BenchError> {
        let written = redis::Client::open(format!("redis://{}", self.address))
            .and_then(|client| client.get_connection_with_timeout(READY_TIMEOUT))
            .and_then(|mut link| redis::cmd("SET").arg("first").arg(1).exec(&mut link));
        written.map_err(|error| BenchError::Load {
            program: "the endpoint".to_owned(),
            why: error.to_string(),
        })
    }
}

/// Returns an address that leads to `target` with a delay of half the round trip in each direction.
fn distant(target: SocketAddr) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    spawn(move || -> io::Result<()> {
        loop {
            let (near, far) = (listener.accept()?.0, TcpStream::connect(target)?);
            delay(near.try_clone()?, far.try_clone()?)?;
            delay(far, near)?;
        }
    });
    Ok(address)
}

/// A timer of the asynchronous runtime could be late by a millisecond, so threads do this.
fn delay(mut from: TcpStream, mut to: TcpStream) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sender, under_way) = mpsc::channel();

    spawn(move || {
        let mut bytes = vec![0; 256 << 10];
        while let Ok(length @ 1..) = from.read(&mut bytes) {
            drop(sender.send((Instant::now() + ROUND_TRIP / 2, bytes[..length].to_vec())));
        }
    });
    spawn(move || {
        under_way
            .into_iter()
            .try_for_each(|(due, bytes): (Instant, Vec<u8>)| {
                sleep(due.saturating_duration_since(Instant::now()));
                to.write_all(&bytes)
            })
    });
    Ok(())
}
