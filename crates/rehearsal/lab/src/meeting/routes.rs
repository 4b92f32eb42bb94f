//! The instance's HTTP routes.

use super::instance::Instance;
use super::response_mode::{self, Body};
use super::room_socket::{self, Participant};
use super::rooms::CapacityError;
use bytes::Bytes;
use http::header::{
    CACHE_CONTROL, CONNECTION, CONTENT_TYPE, COOKIE, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_VERSION, SET_COOKIE, UPGRADE,
};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full as FullBody};
use hyper::body::Incoming;
use serde_json::json;
use std::sync::Arc;
use std::time::SystemTime;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use twinsite_drill::scenario::response_mode::ResponseMode;
use twinsite_model::ClusterName;

pub(super) type FullResponse = Response<FullBody<Bytes>>;

/// The longest name of a room or of a participant, in bytes.
const NAME_BYTES_MAX: usize = 256;
/// The path of a response that needs many full packets, and its body.
pub(crate) const LARGE_PATH: &str = "/large";
static LARGE_BODY: [u8; 32 * 1024] = [0; 32 * 1024];
const SESSION_COOKIE: &str = "meeting.sid";
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const PAGE: &str = "<!doctype html><title>Meeting</title><h1>Meeting</h1><p>A sample meeting \
     instance. Rooms are at /socket.io/?roomId=ROOM&amp;peerId=YOU over WebSocket.</p>\n";

pub(super) async fn answer(instance: Arc<Instance>, request: Request<Incoming>) -> Response<Body> {
    let session = Session::of(request.headers());
    // Drills take their measurements from these paths, so they are never broken.
    let answers = match request.uri().path() {
        "/announced" | "/rooms" => ResponseMode::Well,
        _ => match &instance.answers_file {
            Some(file) => response_mode::read_from(file).await,
            None => ResponseMode::Well,
        },
    };
    let mut answer = match response_mode::override_response(answers).await {
        Some(answer) => answer,
        None => route(&instance, request, answers, &session.id).await,
    };

    if let Some(cookie) = session.cookie {
        answer.headers_mut().insert(SET_COOKIE, cookie);
    }
    response_mode::put_on_wire(answers, answer).await
}

async fn route(
    instance: &Arc<Instance>,
    request: Request<Incoming>,
    answers: ResponseMode,
    session: &str,
) -> FullResponse {
    match request.uri().path() {
        "/health" => {
            if user(instance, session).await.is_err() {
                return refuse(
                    StatusCode::INTERNAL_SERVER_ERROR,
                    "the sessions cannot be reached",
                );
            }
            let (rooms, peers) = instance.rooms.counts();
            let timestamp = humantime::format_rfc3339_millis(SystemTime::now()).to_string();
            json_answer(
                &json!({"status": "ok", "timestamp": timestamp, "rooms": rooms, "peers": peers}),
            )
        }
        "/announced" => json_answer(&json!({"announcedIp": instance.announced().await})),
        "/rooms" => json_answer(&rooms_by_key(instance)),
        // In the truncated mode, WebSocket upgrades fail too.
        "/socket.io/" | "/ws" if answers != ResponseMode::Truncated => {
            if wants_websocket(request.headers()) {
                join(instance, request, session).await
            } else {
                let why = "this sample speaks WebSocket only; ask for an upgrade";
                refuse(StatusCode::UPGRADE_REQUIRED, why)
            }
        }
        LARGE_PATH => with_type(
            Response::new(FullBody::new(Bytes::from_static(&LARGE_BODY))),
            "application/octet-stream",
        ),
        "/upload" => {
            let mut body = request.into_body();
            while let Some(Ok(_)) = body.frame().await {}
            json_answer(&json!({"status": "ok"}))
        }
        "/auth/login" => log_in(instance, &request, session).await,
        "/auth/callback" => {
            match parameter(&request, "peerId").filter(|peer| instance.rooms.has_peer(peer)) {
                Some(peer) => json_answer(&json!({"user": peer})),
                None => refuse(
                    StatusCode::CONFLICT,
                    "this participant is in no meeting of this instance",
                ),
            }
        }
        _ => with_type(
            Response::new(FullBody::new(Bytes::from_static(PAGE.as_bytes()))),
            "text/html",
        ),
    }
}

/// The user of a session, if one is logged in.
async fn user(instance: &Instance, session: &str) -> redis::RedisResult<Option<String>> {
    match &instance.logins {
        Some(logins) => logins.user_of(session).await,
        None => Ok(None),
    }
}

fn rooms_by_key(instance: &Instance) -> serde_json::Value {
    // All instances hash with one domain, so that a room has the same key on each of them.
    let domain = ClusterName::new("meeting");
    let rooms = domain
        .map(|domain| instance.rooms.by_key(&domain))
        .unwrap_or_default();
    let rooms: serde_json::Map<_, _> = rooms
        .into_iter()
        .map(|(key, peers)| (key.to_string(), json!(peers)))
        .collect();
    json!({"instance": instance.name, "rooms": rooms})
}

fn parameter(request: &Request<Incoming>, name: &str) -> Option<String> {
    let query = request.uri().query().unwrap_or_default();
    let found = form_urlencoded::parse(query.as_bytes()).find(|(key, _)| key == name);
    found.map(|(_, value)| value.into_owned())
}

async fn log_in(instance: &Instance, request: &Request<Incoming>, session: &str) -> FullResponse {
    let Some(logins) = &instance.logins else {
        return refuse(
            StatusCode::NOT_FOUND,
            "this instance has no Redis, so logins are impossible",
        );
    };
    let Some(peer) =
        parameter(request, "peerId").filter(|peer| (1..=NAME_BYTES_MAX).contains(&peer.len()))
    else {
        return refuse(StatusCode::BAD_REQUEST, "peerId has 1 to 256 bytes");
    };

    match logins.log_in(session, &peer).await {
        Ok(()) => json_answer(&json!({"user": peer})),
        Err(_) => refuse(
            StatusCode::SERVICE_UNAVAILABLE,
            "the sessions cannot be reached",
        ),
    }
}

/// Adds the participant to the room and responds with the upgrade. Refusals come before the
/// upgrade, where proxies and operators can read them.
async fn join(
    instance: &Arc<Instance>,
    mut request: Request<Incoming>,
    session: &str,
) -> FullResponse {
    let (Some(room), Some(peer)) = (parameter(&request, "roomId"), parameter(&request, "peerId"))
    else {
        return refuse(StatusCode::BAD_REQUEST, "roomId and peerId are required");
    };
    if room.is_empty()
        || peer.is_empty()
        || room.len() > NAME_BYTES_MAX
        || peer.len() > NAME_BYTES_MAX
    {
        return refuse(
            StatusCode::BAD_REQUEST,
            "roomId and peerId have 1 to 256 bytes",
        );
    }

    let Some(key) = request.headers().get(SEC_WEBSOCKET_KEY) else {
        return refuse(StatusCode::BAD_REQUEST, "sec-websocket-key is required");
    };

    let accept = derive_accept_key(key.as_bytes());
    let Ok(user) = user(instance, session).await else {
        tokio::spawn(room_socket::reject(
            Arc::clone(instance),
            hyper::upgrade::on(&mut request),
        ));
        return switch_protocols(&accept);
    };

    let presence = match instance.rooms.enter(&room, &peer) {
        Ok(presence) => presence,
        Err(CapacityError::Rooms) => {
            return refuse(StatusCode::SERVICE_UNAVAILABLE, "no further room fits");
        }
        Err(CapacityError::Peers) => {
            return refuse(StatusCode::SERVICE_UNAVAILABLE, "this room is full");
        }
    };

    let upgrade = hyper::upgrade::on(&mut request);
    let participant = Participant {
        instance: Arc::clone(instance),
        room,
        peer,
        user,
    };
    tokio::spawn(room_socket::serve_participant(
        participant,
        presence,
        upgrade,
    ));
    switch_protocols(&accept)
}

fn switch_protocols(accept: &str) -> FullResponse {
    let mut answer = Response::new(FullBody::default());
    *answer.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = answer.headers_mut();
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    if let Ok(accept) = HeaderValue::from_str(accept) {
        headers.insert(SEC_WEBSOCKET_ACCEPT, accept);
    }
    answer
}

fn wants_websocket(headers: &HeaderMap) -> bool {
    let says = |name: HeaderName, word: &str| {
        let values = headers
            .get_all(name)
            .iter()
            .filter_map(|value| value.to_str().ok());
        values
            .flat_map(|value| value.split(','))
            .any(|part| part.trim().eq_ignore_ascii_case(word))
    };
    says(CONNECTION, "upgrade")
        && says(UPGRADE, "websocket")
        && headers
            .get(SEC_WEBSOCKET_VERSION)
            .is_some_and(|version| version == "13")
}

/// The session of a request.
struct Session {
    id: String,
    /// The cookie to set, if the request had none.
    cookie: Option<HeaderValue>,
}

impl Session {
    /// Returns the cookie's session, or a new one. As in the meeting service, the cookie is
    /// `Secure` if the proxy reports HTTPS.
    fn of(headers: &HeaderMap) -> Self {
        let cookies = headers
            .get_all(COOKIE)
            .iter()
            .filter_map(|value| value.to_str().ok());
        let pairs = cookies
            .flat_map(|line| line.split(';'))
            .filter_map(|pair| pair.trim().split_once('='));
        let known = pairs.into_iter().find(|(name, _)| *name == SESSION_COOKIE);
        if let Some((_, id)) = known {
            return Self {
                id: id.chars().take(NAME_BYTES_MAX).collect(),
                cookie: None,
            };
        }

        let secure = headers
            .get(FORWARDED_PROTO)
            .is_some_and(|proto| proto == "https");
        let secure = if secure { "; Secure" } else { "" };
        let id = format!("{:032x}", fastrand::u128(..));
        let cookie =
            format!("{SESSION_COOKIE}={id}; Path=/; HttpOnly; SameSite=Lax; Max-Age=3600{secure}");
        Self {
            id,
            cookie: HeaderValue::from_str(&cookie).ok(),
        }
    }
}

fn json_answer(value: &serde_json::Value) -> FullResponse {
    let mut answer = with_type(
        Response::new(FullBody::new(Bytes::from(value.to_string()))),
        "application/json",
    );
    answer
        .headers_mut()
        .insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    answer
}

fn refuse(status: StatusCode, why: &'static str) -> FullResponse {
    let mut answer = with_type(
        Response::new(FullBody::new(Bytes::from_static(why.as_bytes()))),
        "text/plain",
    );
    *answer.status_mut() = status;
    answer
}

fn with_type(mut answer: FullResponse, content_type: &'static str) -> FullResponse {
    answer
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    answer
}
