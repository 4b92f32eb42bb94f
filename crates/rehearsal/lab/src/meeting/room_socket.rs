//! One participant's WebSocket: welcome, relay, heartbeat.

use super::instance::Instance;
use super::rooms::RoomMembership;
use crate::websocket;
use futures_util::{SinkExt, StreamExt};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::Role;
use tokio_tungstenite::tungstenite::{Error as WsError, Message, Utf8Bytes};

/// The longest message of a participant, in bytes.
const MESSAGE_BYTES_MAX: usize = 16 * 1024;
/// Interval between pings to the participant.
const HEARTBEAT: Duration = Duration::from_secs(5);
/// A participant that sends no frame for this long is disconnected.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// The longest wait for the client's side of the upgrade, and for one write.
const STALL_MAX: Duration = Duration::from_secs(10);

/// Serves one participant from the upgrade until the connection ends. Always removes the
/// participant from the room.
pub(super) async fn serve_participant(
    participant: Participant,
    mut presence: RoomMembership,
    upgrade: OnUpgrade,
) {
    let connection = presence.connection;
    if let Ok(Ok(upgraded)) = timeout(STALL_MAX, upgrade).await {
        let config = websocket::config()
            .max_message_size(Some(MESSAGE_BYTES_MAX))
            .max_frame_size(Some(MESSAGE_BYTES_MAX))
            .max_write_buffer_size(4 * 1024 * 1024);
        let socket =
            WebSocketStream::from_raw_socket(TokioIo::new(upgraded), Role::Server, Some(config))
                .await;
        if let Err(error) = participant.relay(socket, &mut presence).await {
            tracing::debug!(%error, "a participant is gone");
        }
    }

    participant
        .instance
        .rooms
        .leave(&participant.room, connection);
}

/// Rejects a participant permanently. The meeting service treats a client without a readable
/// session as a hijacker.
pub(super) async fn reject(instance: Arc<Instance>, upgrade: OnUpgrade) {
    let Ok(Ok(upgraded)) = timeout(STALL_MAX, upgrade).await else {
        return;
    };
    let mut socket = WebSocketStream::from_raw_socket(
        TokioIo::new(upgraded),
        Role::Server,
        Some(websocket::config()),
    )
    .await;
    let message = json!({"type": "rejected", "instance": instance.name});
    let _gone = send(&mut socket, Message::text(message.to_string())).await;
}

/// A participant in a room.
pub(super) struct Participant {
    pub(super) instance: Arc<Instance>,
    pub(super) room: String,
    pub(super) peer: String,
    /// The logged-in user.
    pub(super) user: Option<String>,
}

impl Participant {
    async fn relay(
        &self,
        mut socket: WebSocketStream<TokioIo<hyper::upgrade::Upgraded>>,
        presence: &mut RoomMembership,
    ) -> Result<(), WsError> {
        send(
            &mut socket,
            Message::text(self.welcome(&presence.others).await),
        )
        .await?;

        let mut heartbeat = interval(HEARTBEAT);
        heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);

        let mut heard = Instant::now();
        loop {
            tokio::select! {
                message = socket.next() => {
                    heard = Instant::now();
                    match message {
                        Some(Ok(Message::Text(text))) => {
                            self.instance.rooms.broadcast(&self.room, &self.wrap(&text));
                        }
                        Some(Ok(Message::Close(_))) | None => return Ok(()),
                        Some(Ok(_)) => {}
                        Some(Err(error)) => return Err(error),
                    }
                }
                message = presence.inbox.recv() => match message {
                    Some(message) => send(&mut socket, Message::Text(message)).await?,
                    // The room dropped this connection: it was replaced, or its queue was full.
                    None => return Ok(()),
                },
                _ = heartbeat.tick() => {
                    if heard.elapsed() > SILENCE_MAX {
                        return Ok(());
                    }
                    send(&mut socket, Message::Ping(bytes::Bytes::new())).await?;
                }
            }
        }
    }

    async fn welcome(&self, others: &[String]) -> String {
        json!({
            "type": "welcome",
            "instance": self.instance.name,
            "room": self.room,
            "announcedIp": self.instance.announced().await,
            "user": self.user,
            "peers": others,
        })
        .to_string()
    }

    fn wrap(&self, text: &str) -> Utf8Bytes {
        let wrapped = json!({
            "type": "message",
            "instance": self.instance.name,
            "from": self.peer,
            "data": text,
        });
        Utf8Bytes::from(wrapped.to_string())
    }
}

/// Sends one message. Fails if the write is blocked for [`STALL_MAX`].
async fn send(
    socket: &mut WebSocketStream<TokioIo<hyper::upgrade::Upgraded>>,
    message: Message,
) -> Result<(), WsError> {
    match timeout(STALL_MAX, socket.send(message)).await {
        Ok(sent) => sent,
        Err(_) => Err(WsError::Io(std::io::ErrorKind::TimedOut.into())),
    }
}
