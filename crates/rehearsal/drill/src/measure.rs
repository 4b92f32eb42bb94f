//! The observations of a drill's clients, and their analysis.
//!
//! `Recorder` records every response with its node and token. The
//! other modules are pure functions over such records:
//!
//! * [`gap`]: time without responses
//! * [`downloads`]: periods in which large downloads fail
//! * [`answered`]: which nodes responded
//! * [`dual`]: two owners that respond simultaneously
//! * [`rooms`]: rooms on two instances
//! * [`announced`]: wrong announced addresses
//! * [`hosts`]: which hosts of a lab answer probes
//! * [`holders`]: two hosts of a lab that both have the address unblocked

pub mod announced;
pub mod answered;
pub mod condition;
pub mod downloads;
pub mod dual;
pub mod gap;
pub mod holders;
pub mod hosts;
mod recorder;
pub mod rooms;

pub use recorder::{ClientRequestCounts, ClientTotals, OwnerPeriod, Recorder, Recording};

use std::net::IpAddr;
use std::time::Instant;
use twinsite_model::{NodeName, Token, UpstreamName};

/// The node and token behind a response.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ResponderIdentity {
    pub node: NodeName,
    /// The token under which it answers for the floating address.
    pub token: Option<Token>,
}

/// An observed violation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Evidence {
    /// Time of the first observation.
    pub at: Instant,
    /// A one-line description.
    pub line: String,
}

/// The kind of connection on which a response arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// On a connection made for this one request.
    NewConnection,
    /// On a connection that had been used before.
    KeepAlive,
    /// On a WebSocket.
    Tunnel,
}

/// One recorded response, or one message from a WebSocket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResponseRecord {
    /// The kind of connection.
    pub kind: Kind,
    /// Send time of the request; `None` for unsolicited messages.
    pub sent: Option<Instant>,
    /// Time at which the response was complete.
    pub received: Instant,
    /// The identity that the response states. For a WebSocket it comes from the upgrade response.
    pub identity: Option<ResponderIdentity>,
    /// Whether the response came through the floating address rather than a node's own.
    pub floating: bool,
}

/// The record of one participant's WebSocket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tunnel {
    /// The participant's number.
    pub participant: usize,
    /// The room's number.
    pub room: usize,
    /// The meeting instance at the other end.
    pub instance: UpstreamName,
    /// When the welcome came.
    pub opened: Instant,
    /// When the last message came.
    pub last: Instant,
    /// When the participant abandoned the WebSocket or saw it close.
    pub lost: Option<Instant>,
}

/// One sample of an instance's announced address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AnnouncedSample {
    /// Time of the sample.
    pub at: Instant,
    pub instance: UpstreamName,
    /// The announced address, if any.
    pub address: Option<IpAddr>,
}
