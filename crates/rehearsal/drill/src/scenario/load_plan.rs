//! The clients that a scenario asks for.

use std::time::Duration;

/// The settings of the load generator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadPlan {
    /// Number of keep-alive clients.
    pub http_clients: usize,
    /// Each keep-alive client's pause between requests.
    pub http_pause: Duration,
    /// The requested path.
    pub path: String,
    /// Interval between new connections.
    pub connect_every: Duration,
    /// Number of participants.
    pub participants: usize,
    /// Number of rooms.
    pub rooms: usize,
    /// Interval between a participant's messages.
    pub say_every: Duration,
    /// How long a participant waits for an echo before it abandons its WebSocket.
    pub silence_max: Duration,
    /// The first pause before a participant reconnects; doubled with every further attempt, ±50 %.
    pub reconnect: Duration,
    /// The longest pause before a participant reconnects.
    pub reconnect_max: Duration,
    /// The addresses through which participants connect.
    pub entry: ParticipantEntry,
    /// Whether participants log in before they join a room, and stay logged in.
    pub logins: bool,
}

/// The addresses through which participants connect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Deserialize, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ParticipantEntry {
    /// Through the floating address.
    #[default]
    Floating,
    /// Through the floating address and every node's own address, in turn.
    AllNodes,
}
