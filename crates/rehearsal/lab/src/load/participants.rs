//! Simulated meeting participants. Each keeps a WebSocket in a room, sends periodic messages and
//! reconnects after a loss.

use super::plan::Client;
use crate::layout::Layout;
use futures_util::{SinkExt, StreamExt};
use serde::Deserialize;
use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};
use tokio::net::TcpStream;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::http::HeaderValue;
use tokio_tungstenite::tungstenite::{Error as WsError, Message};
use twinsite_drill::http_client;
use twinsite_drill::measure::{Kind, ResponderIdentity, ResponseRecord, Tunnel};
use twinsite_drill::scenario::load_plan::{LoadPlan, ParticipantEntry};
use twinsite_model::UpstreamName;

/// Index of the participants' first source address in the clients' block.
const FIRST_ADDRESS: usize = 1_000;
/// Interval between messages on an abandoned WebSocket.
const SPEAK_ON_EVERY: Duration = Duration::from_millis(100);
/// Maximum number of messages that await their echo.
const UNANSWERED_MAX: usize = 256;

type Socket = WebSocketStream<TcpStream>;

pub(super) fn start(client: &Client, plan: &LoadPlan, layout: &Layout) {
    let mut entries = vec![layout.floating];
    if plan.entry == ParticipantEntry::AllNodes {
        let serving = layout.nodes.iter().filter(|node| node.kind.serves());
        entries.extend(serving.map(|node| layout.own_http(node)));
    }

    let second = layout.second_entrance();
    entries.extend(second.filter(|second| !entries.contains(second)));

    // Each load uses its own room names, so that it does not reuse the rooms of an earlier run.
    let meeting = fastrand::u32(..);

    for number in 0..plan.participants {
        let room = number % plan.rooms.max(1);
        // Participants of one room connect through different addresses.
        let entry = entries[(number / plan.rooms.max(1)) % entries.len()];

        let participant = Participant {
            client: client.clone(),
            plan: plan.clone(),
            number,
            room,
            source: layout.client(FIRST_ADDRESS + number),
            entry,
            preferred: entry,
            fallback: second.map(|second| {
                if entry == second {
                    layout.floating
                } else {
                    second
                }
            }),
            cookies: http_client::Cookies::default(),
            login: Login::Missing,
            path: format!(
                "/socket.io/?EIO=4&transport=websocket&roomId=drill-{meeting:x}-{room}&peerId=p{number}"
            ),
        };
        client.spawn(participant.run());
    }
}

struct Participant {
    client: Client,
    plan: LoadPlan,
    number: usize,
    room: usize,
    source: IpAddr,
    /// The address in use.
    entry: SocketAddr,
    preferred: SocketAddr,
    /// The other entrance.
    fallback: Option<SocketAddr>,
    path: String,
    cookies: http_client::Cookies,
    login: Login,
}

/// State of a participant's login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Login {
    Missing,
    /// The login is stored in the session. The callback follows during the meeting.
    Stored,
    Complete,
    /// The instance could not read the session. The real client does not retry after that.
    Rejected,
}

/// A message from the meeting instance.
#[derive(Deserialize)]
struct ServerMessage {
    #[serde(rename = "type")]
    kind: String,
    instance: UpstreamName,
    from: Option<String>,
    user: Option<String>,
    data: Option<String>,
}

/// A WebSocket that has received its welcome message.
struct RoomConnection {
    socket: Socket,
    /// The tunnel's index in the recording.
    tunnel: usize,
    identity: Option<ResponderIdentity>,
    floating: bool,
    me: String,
    /// Messages that await their echo, with their send times.
    unanswered: VecDeque<(u64, Instant)>,
    last_sequence: u64,
}

impl Participant {
    async fn run(mut self) {
        // Stagger the start, because real participants do not arrive simultaneously.
        sleep(self.plan.say_every.mul_f64(fastrand::f64())).await;
        let mut pause = self.plan.reconnect;
        while self.login != Login::Rejected {
            if let Ok(mut connection) = self.join_room().await {
                pause = self.plan.reconnect;
                if self.login == Login::Stored {
                    self.complete_login().await;
                }

                let ended = self.exchange_messages(&mut connection).await;
                self.client
                    .recorder
                    .tunnel_lost(connection.tunnel, Instant::now());
                if ended == DisconnectReason::Silent {
                    self.client
                        .spawn(probe_abandoned_socket(self.client.clone(), connection));
                }
            }
            sleep(pause.mul_f64(0.5 + fastrand::f64())).await;
            pause = (pause * 2).min(self.plan.reconnect_max);
        }
    }

    /// Requests a page of the login, with this participant's cookies. Returns the status.
    async fn visit(&mut self, page: &str) -> Result<u16, http_client::Failure> {
        let timeout = self.plan.silence_max;
        let mut connection =
            http_client::KeepAliveConnection::open(self.source, self.entry, timeout, true).await?;
        connection.cookies.clone_from(&self.cookies);

        let answer = connection
            .get(
                self.entry,
                &format!("{page}?peerId=p{}", self.number),
                timeout,
            )
            .await?;
        self.cookies.clone_from(&connection.cookies);
        Ok(answer.status)
    }

    /// The callback names no room, and must still reach the instance of the meeting.
    async fn complete_login(&mut self) {
        self.login = Login::Complete;
        if self.visit("/auth/callback").await == Ok(409) {
            self.client.recorder.login_lost(Instant::now());
        }
    }

    /// Like a browser, it takes the other entrance only if the preferred one accepts no connection.
    async fn choose_entrance(&mut self) {
        if let Some(fallback) = self.fallback {
            let attempt =
                http_client::connect(self.source, self.preferred, self.plan.silence_max).await;
            self.entry = if attempt.is_ok() {
                self.preferred
            } else {
                fallback
            };
        }
    }

    async fn join_room(&mut self) -> Result<RoomConnection, WsError> {
        self.choose_entrance().await;
        if self.plan.logins && self.login == Login::Missing {
            if self.visit("/auth/login").await != Ok(200) {
                return Err(WsError::ConnectionClosed);
            }
            self.login = Login::Stored;
        }

        let silence_max = self.plan.silence_max;
        let late = |_| WsError::Io(std::io::ErrorKind::TimedOut.into());
        let stream = http_client::connect(self.source, self.entry, silence_max)
            .await
            .map_err(|failure| WsError::Io(std::io::Error::other(failure)))?;
        let mut request = format!("ws://{}{}", self.entry, self.path).into_client_request()?;
        request
            .headers_mut()
            .insert("x-twinsite-trace", HeaderValue::from_static("1"));
        self.cookies.add_to(request.headers_mut());

        let upgrade = tokio_tungstenite::client_async_with_config(
            request,
            stream,
            Some(crate::websocket::config()),
        );
        let (mut socket, answer) = timeout(silence_max, upgrade).await.map_err(late)??;
        self.cookies.store(answer.headers());

        let identity = http_client::identity(answer.headers());
        let welcome = timeout(silence_max, next(&mut socket))
            .await
            .map_err(late)??;
        let now = Instant::now();
        if welcome.kind == "rejected" {
            self.client.recorder.participant_lost(now);
            self.login = Login::Rejected;
            return Err(WsError::ConnectionClosed);
        }

        if self.plan.logins && welcome.user.is_none() {
            self.client.recorder.login_lost(now);
            self.login = Login::Missing;
            return Err(WsError::ConnectionClosed); // it has to log in again first
        }

        let tunnel = Tunnel {
            participant: self.number,
            room: self.room,
            instance: welcome.instance,
            opened: now,
            last: now,
            lost: None,
        };
        let tunnel = self
            .client
            .recorder
            .tunnel_opened(tunnel)
            .ok_or(WsError::ConnectionClosed)?;

        Ok(RoomConnection {
            socket,
            tunnel,
            identity,
            floating: self.entry == self.client.floating,
            me: format!("p{}", self.number),
            unanswered: VecDeque::new(),
            last_sequence: 0,
        })
    }

    async fn exchange_messages(&self, connection: &mut RoomConnection) -> DisconnectReason {
        let mut ticks = interval(self.plan.say_every);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                heard = next(&mut connection.socket) => match heard {
                    Ok(heard) => connection.note(&self.client, &heard),
                    Err(_) => return DisconnectReason::Broken,
                },
                _ = ticks.tick() => {
                    let oldest = connection.unanswered.front();
                    if oldest.is_some_and(|(_, sent_at)| sent_at.elapsed() > self.plan.silence_max) {
                        return DisconnectReason::Silent;
                    }
                    if connection.send_message().await.is_err() {
                        return DisconnectReason::Broken;
                    }
                }
            }
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DisconnectReason {
    /// The peer closed the connection, or it broke.
    Broken,
    /// No echo arrived within the timeout.
    Silent,
}

impl RoomConnection {
    async fn send_message(&mut self) -> Result<(), WsError> {
        self.last_sequence += 1;
        self.unanswered
            .push_back((self.last_sequence, Instant::now()));
        if self.unanswered.len() > UNANSWERED_MAX {
            self.unanswered.pop_front();
        }

        // A frozen proxy fills the socket, which must not block the participant's timer.
        let sent = timeout(
            SPEAK_ON_EVERY,
            self.socket
                .send(Message::text(self.last_sequence.to_string())),
        )
        .await;
        sent.unwrap_or(Ok(()))
    }

    fn note(&mut self, client: &Client, heard: &ServerMessage) {
        let received = Instant::now();
        client
            .recorder
            .tunnel_message_received(self.tunnel, received);

        let own = heard.from.as_deref() == Some(&self.me);
        let number = if own {
            heard
                .data
                .as_deref()
                .and_then(|data| data.parse::<u64>().ok())
        } else {
            None
        };

        let mut sent = None;
        if let Some(number) = number {
            while let Some((sequence, at)) = self
                .unanswered
                .pop_front_if(|(sequence, _)| *sequence <= number)
            {
                if sequence == number {
                    sent = Some(at);
                }
            }
        }

        client.recorder.answer(ResponseRecord {
            kind: Kind::Tunnel,
            sent,
            received,
            identity: self.identity.clone(),
            floating: self.floating,
        });
    }
}

async fn next(socket: &mut Socket) -> Result<ServerMessage, WsError> {
    loop {
        match socket.next().await {
            Some(Ok(Message::Text(text))) => {
                if let Ok(heard) = serde_json::from_str::<ServerMessage>(&text)
                    && matches!(heard.kind.as_str(), "welcome" | "message" | "rejected")
                {
                    return Ok(heard);
                }
            }
            Some(Ok(_)) => {}
            Some(Err(error)) => return Err(error),
            None => return Err(WsError::ConnectionClosed),
        }
    }
}

/// Keeps sending and receiving on an abandoned WebSocket. No message should arrive there any more.
async fn probe_abandoned_socket(client: Client, mut connection: RoomConnection) {
    let mut ticks = interval(SPEAK_ON_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            heard = next(&mut connection.socket) => match heard {
                Ok(heard) => connection.note(&client, &heard),
                Err(_) => return,
            },
            _ = ticks.tick() => {
                if connection.send_message().await.is_err() {
                    return;
                }
            }
        }
    }
}
