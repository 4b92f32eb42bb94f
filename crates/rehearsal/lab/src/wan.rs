//! The WAN between sites, in user space: a TCP relay for each ordered pair of sites.
//!
//! When a node of site `a` dials an address of site `b`, its dial map redirects it to the relay of
//! the pair `(a, b)`. The relay forwards to the real address. Each direction can thus be cut,
//! delayed and rate-limited, without test code in the product and without privileges.
//!
//! The endpoints see a cut as follows:
//! * Bytes in the cut direction are dropped. The connection stays open, as over a dead path.
//! * A connection attempt gets no reply if its SYN or the reply needs the cut direction. A packet
//!   filter on the relay's listening socket drops the SYN.
//! * A close does not reach the other end while that direction is cut.
//! * When the direction heals, connections that lost bytes are reset. The others continue
//!   unaffected.
//!
//! The floating address is dialled through relays too. A connection uses the link to the site that
//! holds the address when it is accepted, so a cut takes effect only after the handshake.
//!
//! Known difference from a real path: a target that refuses is seen as "connected, then reset".

mod direction;
mod relay;

pub(crate) use direction::Direction;
pub use direction::LinkShape;
use twinsite_drill::scenario::network_fault::LossPercent;

use relay::{Relay, Route};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinSet;
use twinsite_model::SiteName;
use twinsite_scheduling::raise_thread_priority;

/// One relayed address. Connections from nodes of `from` to `via` are forwarded to `target` in site
/// `to`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RelayedAddress {
    /// The site that dials.
    pub from: SiteName,
    /// The site of the target.
    pub to: SiteName,
    /// Where the relay listens.
    pub via: SocketAddr,
    /// The real address.
    pub target: SocketAddr,
}

/// A relayed address that moves between sites. Connections from nodes of `from` to `via` are
/// forwarded to `target`, over the link to the site that currently holds it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FloatingRelayedAddress {
    /// The site that dials.
    pub from: SiteName,
    /// Where the relay listens.
    pub via: SocketAddr,
    /// The real address.
    pub target: SocketAddr,
}

/// Returns the site that currently holds the floating address. May read files.
pub type HolderLookup = Arc<dyn Fn() -> Option<SiteName> + Send + Sync>;

/// Why the WAN cannot be set up or changed.
#[derive(Debug, thiserror::Error)]
pub enum WanError {
    /// A relay's address cannot be listened on.
    #[error("the relay cannot listen on {via}: {source}; is another demo using this block?")]
    Listen {
        /// The address.
        via: SocketAddr,
        source: io::Error,
    },
    /// The relays' thread cannot be started.
    #[error("cannot start the thread of the relays: {0}")]
    Thread(#[source] io::Error),
    /// The kernel refused a packet filter.
    #[error("cannot cut {from} -> {to}: {source}")]
    Filter {
        /// The site that dials.
        from: SiteName,
        /// The site of the target.
        to: SiteName,
        source: io::Error,
    },
    /// Packet loss was requested, but the relay handles streams.
    #[error("packet loss can be simulated only in a lab; run with --lab")]
    NoPackets,
    /// There is no relay between these sites.
    #[error("there is no link {from} -> {to}")]
    NoLink {
        /// The site that sends.
        from: SiteName,
        /// The site that receives.
        to: SiteName,
    },
}

type Pair = (SiteName, SiteName);

/// The running relays, and the handle to change them. They stop on drop.
#[derive(Debug)]
pub struct Wan {
    directions: Arc<BTreeMap<Pair, Arc<Direction>>>,
    listeners: BTreeMap<Pair, Vec<Arc<Relay>>>,
    tasks: JoinSet<()>,
    /// Runs the relays between nodes, with the priority of lease renewals. Clients on the same
    /// machine must not delay the network.
    runtime: Option<Runtime>,
}

impl Drop for Wan {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Wan {
    /// Starts a relay for each relayed address. Needs a tokio runtime. `held` is released when the
    /// last relay has closed its address, shortly after this value is dropped.
    pub fn start(
        passages: &[RelayedAddress],
        floating: &[FloatingRelayedAddress],
        holder: &HolderLookup,
        held: &Arc<impl Send + Sync + 'static>,
    ) -> Result<Self, WanError> {
        let mut directions: BTreeMap<Pair, Arc<Direction>> = BTreeMap::new();
        for passage in passages {
            directions
                .entry((passage.from.clone(), passage.to.clone()))
                .or_default();
            directions
                .entry((passage.to.clone(), passage.from.clone()))
                .or_default();
        }

        let directions = Arc::new(directions);
        let mut builder = Builder::new_multi_thread();
        builder
            .enable_all()
            .worker_threads(1)
            .thread_name("wan")
            .on_thread_start(|| {
                raise_thread_priority();
            });

        let runtime = builder.build().map_err(WanError::Thread)?;
        let urgent = runtime.handle().clone();
        let mut wan = Self {
            directions,
            listeners: BTreeMap::new(),
            tasks: JoinSet::new(),
            runtime: Some(runtime),
        };

        for passage in passages {
            let there = wan.direction(&passage.from, &passage.to)?;
            let back = wan.direction(&passage.to, &passage.from)?;
            let relay = wan.relay(
                &urgent,
                passage.via,
                passage.target,
                Route::Fixed(there, back),
                held,
            )?;
            wan.listeners
                .entry((passage.from.clone(), passage.to.clone()))
                .or_default()
                .push(relay);
        }

        // These relays are not added to `listeners`, because only the current holder determines
        // whether a connection crosses a cut.
        for passage in floating {
            let route = Route::ToHolder {
                from: passage.from.clone(),
                directions: Arc::clone(&wan.directions),
                holder: Arc::clone(holder),
            };
            wan.relay(&Handle::current(), passage.via, passage.target, route, held)?;
        }

        Ok(wan)
    }

    fn relay(
        &mut self,
        runtime: &Handle,
        via: SocketAddr,
        target: SocketAddr,
        route: Route,
        held: &Arc<impl Send + Sync + 'static>,
    ) -> Result<Arc<Relay>, WanError> {
        let _entered = runtime.enter();
        let relay =
            Relay::listen(via, target, route).map_err(|source| WanError::Listen { via, source })?;
        let relay = Arc::new(relay);
        let serving = Arc::clone(&relay);
        let held = Arc::clone(held);
        self.tasks.spawn(async move {
            serving.serve().await;
            drop((serving, held));
        });
        Ok(relay)
    }

    fn direction(&self, from: &SiteName, to: &SiteName) -> Result<Arc<Direction>, WanError> {
        let direction = self.directions.get(&(from.clone(), to.clone()));
        direction.map(Arc::clone).ok_or_else(|| WanError::NoLink {
            from: from.clone(),
            to: to.clone(),
        })
    }

    /// Sets the traffic shaping of one direction.
    pub fn shape(&self, from: &SiteName, to: &SiteName, shape: LinkShape) -> Result<(), WanError> {
        if shape.loss != LossPercent::ZERO {
            return Err(WanError::NoPackets);
        }

        self.direction(from, to)?.set(shape);
        let pair = (from.clone(), to.clone());

        // A handshake crosses both directions, so either cut silences the listeners of both pairs.
        let back = (to.clone(), from.clone());
        for pair in [&pair, &back] {
            let dark = self.is_cut(&pair.0, &pair.1) || self.is_cut(&pair.1, &pair.0);
            for relay in self.listeners.get(pair).into_iter().flatten() {
                relay.set_blocked(dark).map_err(|source| WanError::Filter {
                    from: pair.0.clone(),
                    to: pair.1.clone(),
                    source,
                })?;
            }
        }

        Ok(())
    }

    /// Cuts one direction and keeps its other settings.
    pub fn cut(&self, from: &SiteName, to: &SiteName) -> Result<(), WanError> {
        let shape = self.shape_of(from, to);
        self.shape(from, to, LinkShape { cut: true, ..shape })
    }

    /// Restores every direction, without delay or rate limit.
    pub fn heal(&self) -> Result<(), WanError> {
        for (from, to) in self.directions.keys() {
            self.shape(from, to, LinkShape::default())?;
        }
        Ok(())
    }

    /// Returns the current traffic shaping of one direction.
    pub fn shape_of(&self, from: &SiteName, to: &SiteName) -> LinkShape {
        let direction = self.directions.get(&(from.clone(), to.clone()));
        direction
            .map(|direction| direction.shape())
            .unwrap_or_default()
    }

    /// Returns the number of bytes that all directions have carried.
    pub(crate) fn bytes(&self) -> u64 {
        self.directions
            .values()
            .map(|direction| direction.bytes())
            .sum()
    }

    fn is_cut(&self, from: &SiteName, to: &SiteName) -> bool {
        self.shape_of(from, to).cut
    }
}

#[cfg(test)]
mod tests;
