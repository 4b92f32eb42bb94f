//! Passwords of a route (RFC 7617).
//!
//! A check of a hash is slow on purpose. The node therefore remembers right passwords, and runs one check at a time.

use crate::accept::fair_share::ClientKey;
use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{Digest, SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Mutex;
use twinsite_model::spec::BasicAuthSpec;

/// bcrypt ignores the rest of a longer password.
const PASSWORD_BYTES_MAX: usize = 72;
/// Number of queues among which clients are spread. The queues take turns.
const QUEUES: usize = 1_024;
/// Maximum wait for a check.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// The users of a route.
#[derive(Debug)]
pub(crate) struct BasicAuth {
    challenge: HeaderValue,
    users: BTreeMap<Vec<u8>, Arc<Account>>,
}

#[derive(Debug)]
struct Account {
    hash: String,
    /// A fast, salted digest of the right password, once a client has sent it.
    accepted: OnceLock<Digest>,
}

/// The credentials of a request.
pub(crate) struct Login {
    /// For an unknown user, that of another user. The check then takes the same time, and fails.
    account: Arc<Account>,
    is_known_user: bool,
    password: Vec<u8>,
}

impl BasicAuth {
    pub(crate) fn new(spec: &BasicAuthSpec) -> Self {
        let challenge = format!("Basic realm=\"{}\"", spec.realm.as_deref().unwrap_or("restricted"));
        let account = |hash: &String| Arc::new(Account { hash: hash.clone(), accepted: OnceLock::new() });
        Self {
            challenge: challenge.try_into().unwrap_or(HeaderValue::from_static("Basic")),
            users: spec.users.iter().map(|(user, hash)| (user.clone().into_bytes(), account(hash))).collect(),
        }
    }

    /// Reads the credentials. There must be one header, so that the upstream sees the same user.
    pub(crate) fn login(&self, headers: &HeaderMap) -> Option<Login> {
        let mut lines = headers.get_all(header::AUTHORIZATION).iter();
        let (scheme, encoded) = lines.next()?.to_str().ok()?.split_once(' ')?;
        if !scheme.eq_ignore_ascii_case("basic") || lines.next().is_some() {
            return None;
        }
        let decoded = STANDARD.decode(encoded.trim()).ok()?;
        let mut parts = decoded.splitn(2, |byte| *byte == b':');
        // bcrypt repeats a password after a NUL, so several such passwords would fit one hash.
        let (own, password) = (self.users.get(parts.next()?), parts.next().filter(|it| !it.contains(&0))?);
        Some(Login {
            account: Arc::clone(own.or(self.users.values().next())?),
            is_known_user: own.is_some(),
            password: password[..password.len().min(PASSWORD_BYTES_MAX)].to_vec(),
        })
    }

    /// Returns the response that asks for a password.
    pub(crate) fn challenge(&self) -> Response<Bytes> {
        let mut response = Response::default();
        *response.status_mut() = StatusCode::UNAUTHORIZED;
        response.headers_mut().insert(header::WWW_AUTHENTICATE, self.challenge.clone());
        response
    }
}

impl Login {
    fn digest(&self) -> Digest {
        digest(&SHA256, &[self.account.hash.as_bytes(), &self.password].concat())
    }

    /// Whether an earlier check has accepted these credentials.
    pub(crate) fn is_accepted(&self) -> bool {
        let is_same =
            |known: &Digest| verify_slices_are_equal(known.as_ref(), self.digest().as_ref()).is_ok();
        self.account.accepted.get().is_some_and(is_same) && self.is_known_user
    }

    /// Checks the password against the hash. It blocks.
    fn verify(&self) -> bool {
        if !self.is_accepted() && bcrypt::verify(&self.password, &self.account.hash).unwrap_or(false) {
            self.account.accepted.get_or_init(|| self.digest());
        }
        self.is_accepted()
    }
}

/// Runs the checks of a node. A client that guesses passwords waits behind its own guesses.
pub(crate) struct PasswordChecker {
    hasher: RandomState,
    queues: Vec<Mutex<()>>,
    running: Arc<Mutex<()>>,
}

impl Default for PasswordChecker {
    fn default() -> Self {
        Self {
            hasher: RandomState::new(),
            queues: (0..QUEUES).map(|_| Mutex::new(())).collect(),
            running: Arc::default(),
        }
    }
}

impl PasswordChecker {
    /// Returns whether the credentials are right; `None` if the wait is too long.
    pub(crate) async fn check(&self, client: ClientKey, login: Login) -> Option<bool> {
        let checking = async {
            let _first = self.queues[self.hasher.hash_one(client) as usize % QUEUES].lock().await;
            if login.is_accepted() {
                return Some(true);
            }
            let running = Arc::clone(&self.running).lock_owned().await;
            let check = move || {
                let _running = running; // held even if the client leaves
                login.verify()
            };
            tokio::task::spawn_blocking(check).await.ok()
        };
        tokio::time::timeout(WAIT_MAX, checking).await.ok()?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn credentials_split_at_their_first_colon(text in "(a|b|:|é){0,5}", damage in "[ -~]{0,1}") {
            let auth = BasicAuth::new(&BasicAuthSpec { realm: None, users: [("a".to_owned(), String::new())].into() });
            let line = format!("Basic {}{damage}", STANDARD.encode(&text));
            let login = auth.login(&HeaderMap::from_iter([(header::AUTHORIZATION, line.try_into().unwrap())]));
            let wanted = text.split_once(':').filter(|_| damage.trim().is_empty());
            assert_eq!(login.map(|it| (it.is_known_user, it.password)), wanted.map(|(user, rest)| (user == "a", rest.into())));
        }
    }
}
