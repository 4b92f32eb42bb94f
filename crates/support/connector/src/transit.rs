//! Connections through another node, which `twinsite_model::transit` explains.
//!
//! A *link* is a connection to a node's peer port with a completed TLS handshake. Each link carries one
//! connection to a target, so pools, resets and half-closes work as they do without it.
//!
//! | module | purpose |
//! |---|---|
//! | `link` | the stream, whose TLS the node provides |
//! | `protocol` | the few bytes before the carried ones |
//! | `client` | opens links, keeps spare ones, and waits for a restarting node |
//! | `server` | connects to the target, and copies the bytes |

mod client;
mod link;
mod protocol;
mod server;

pub use client::connect;
pub(crate) use client::{Patience, TransitClient};
pub use link::Link;
pub use protocol::{FIRST_BYTE, TLS_PROTOCOL};
pub use server::{join, serve};

use futures_util::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use tokio::net::TcpStream;
use tokio::time::Instant;
use twinsite_model::NodeId;
use twinsite_model::dial::DialMap;
use twinsite_model::transit::{Transit, TransitPlan};

/// `None` in a process that is neither a node nor a Redis endpoint.
static SETTINGS: RwLock<Option<Arc<Settings>>> = RwLock::new(None);

static GENERATION: AtomicU32 = AtomicU32::new(0);

/// A period in which no target has changed from direct connections to transit. A pool must not reuse a
/// connection from an earlier one, or its later requests would be clear text too.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Generation(u32);

impl Generation {
    /// Call this before the connection is opened.
    #[inline]
    pub fn now() -> Self {
        Self(GENERATION.load(Ordering::Relaxed))
    }

    #[inline]
    pub fn is_past(self) -> bool {
        self != Self::now()
    }
}

/// Turns a TCP connection to a node into a link.
pub trait LinkSecurer: Send + Sync {
    fn secure(&self, node: NodeId, stream: TcpStream) -> BoxFuture<'_, io::Result<Link>>;
}

struct Settings {
    plan: Arc<TransitPlan>,
    /// A target that has just left the plan may still get a request.
    former_plan: Arc<TransitPlan>,
    securer: Arc<dyn LinkSecurer>,
    dial: DialMap,
    /// Time since which each node's host responds, and the node does not. All clients share it, so
    /// that the probes keep it current.
    down_since: Mutex<BTreeMap<NodeId, Instant>>,
}

/// Lets this process use transit. Call it before the first connection to an upstream or to Redis.
/// A later call replaces the plan for new connections.
pub fn configure(plan: Arc<TransitPlan>, securer: Arc<dyn LinkSecurer>, dial: DialMap) {
    let mut settings = SETTINGS.write();
    let former_plan = settings.take().map(|it| Arc::clone(&it.plan));
    let former_plan = former_plan.unwrap_or_default();
    if plan.supersedes(&former_plan) {
        GENERATION.fetch_add(1, Ordering::Relaxed);
    }

    *settings = Some(Arc::new(Settings {
        plan,
        former_plan,
        securer,
        dial,
        down_since: Mutex::default(),
    }));
}

pub fn plan() -> Option<Arc<TransitPlan>> {
    Some(Arc::clone(&SETTINGS.read().as_ref()?.plan))
}

/// The way to one target.
pub struct Route {
    settings: Arc<Settings>,
    transit: Transit,
    address: String,
}

/// Returns the way to a target; `None` if the connection is direct.
pub fn route_to(address: &str) -> Option<Route> {
    let settings = SETTINGS.read();
    let settings = settings.as_ref()?;

    let plans = [&settings.plan, &settings.former_plan];
    let plan = plans.into_iter().find(|plan| plan.knows(address))?;
    Some(Route {
        transit: plan.transit_to(address)?.clone(),
        settings: Arc::clone(settings),
        address: address.to_owned(),
    })
}

#[cfg(test)]
mod tests;
