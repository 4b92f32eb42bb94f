//! Applies routing changes to the real network, with a kernel route or an operator-supplied
//! program.

use crate::config::{Config, SimulatedServer};
use crate::world::RouteOrder;
use std::io;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::process::Command;
use tokio::time::timeout;
use twinsite_provider_faults::block::AddressBlock;

/// Timeout of one routing change.
const CHANGE_MAX: Duration = Duration::from_secs(10);
/// Protocol number that marks our routes: `ip route show proto 188`.
const PROTOCOL: &str = "188";
/// Maximum number of bytes read from a program's stderr.
const COMPLAINT_MAX: u64 = 300;

/// Applies a routing order. This is a no-op for a server that has neither a next hop nor a command.
pub(crate) async fn apply(order: &RouteOrder, config: &Config) -> Result<(), String> {
    let server = |name| {
        config
            .servers
            .iter()
            .find(|server| Some(&server.name) == name)
    };
    match (server(order.to.as_ref()), server(order.from.as_ref())) {
        (Some(to), _) => route_to(order.block, to, config).await,
        (None, Some(from)) => unroute(order.block, from, config).await,
        (None, None) => Ok(()),
    }
}

async fn route_to(
    block: AddressBlock,
    server: &SimulatedServer,
    config: &Config,
) -> Result<(), String> {
    if let Some(next_hop) = server.via {
        let block = block.to_string();
        let next_hop = next_hop.to_string();
        let mut route = ip(config);
        route.args(["route", "replace", &block, "via", &next_hop]);
        if let Some(device) = &server.device {
            route.args(["dev", device]);
        }
        return run(route.args(["proto", PROTOCOL])).await;
    }
    run_route_command(block, server, server.name.as_str()).await
}

async fn unroute(
    block: AddressBlock,
    before: &SimulatedServer,
    config: &Config,
) -> Result<(), String> {
    if before.via.is_some() {
        return remove(block, config).await;
    }
    run_route_command(block, before, "").await
}

/// Removes our route, which restores the network's original state.
pub(crate) async fn remove(block: AddressBlock, config: &Config) -> Result<(), String> {
    run(ip(config).args(["route", "delete", &block.to_string(), "proto", PROTOCOL])).await
}

fn ip(config: &Config) -> Command {
    let mut command = Command::new("ip");
    if let Some(namespace) = &config.namespace {
        command.args(["-netns", namespace]);
    }
    command
}

/// Runs the operator's program of the server that gets the address, or that had it last.
async fn run_route_command(
    block: AddressBlock,
    server: &SimulatedServer,
    routed_to: &str,
) -> Result<(), String> {
    let Some((program, arguments)) = server.command.split_first() else {
        return Ok(());
    };
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env("ADDRESS", block.to_string())
        .env("SERVER", routed_to);
    run(&mut command).await
}

async fn run(command: &mut Command) -> Result<(), String> {
    let program = command
        .as_std()
        .get_program()
        .to_string_lossy()
        .into_owned();
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true);

    let ended = async {
        let mut child = command.spawn()?;
        let mut error_body = Vec::new();
        if let Some(stderr) = child.stderr.take() {
            stderr
                .take(COMPLAINT_MAX)
                .read_to_end(&mut error_body)
                .await?;
        }
        Ok::<_, io::Error>((child.wait().await?, error_body))
    };

    match timeout(CHANGE_MAX, ended).await {
        Err(_) => Err(format!("`{program}` was not done within {CHANGE_MAX:?}")),
        Ok(Err(error)) => Err(format!("`{program}`: {error}")),
        Ok(Ok((status, _))) if status.success() => Ok(()),
        Ok(Ok((status, error_body))) => {
            let error_body = String::from_utf8_lossy(&error_body)
                .trim()
                .replace('\n', "; ");
            Err(format!("`{program}` failed ({status}): {error_body}"))
        }
    }
}
