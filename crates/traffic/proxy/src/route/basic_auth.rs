//! Passwords of a route (RFC 7617).

mod checker;

pub(crate) use checker::PasswordChecker;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use std::collections::BTreeMap;
use std::sync::Arc;
use twinsite_model::spec::BasicAuthSpec;

/// bcrypt ignores the rest of a longer password.
const PASSWORD_BYTES_MAX: usize = 72;

type Key = [u8; 32];

/// The users of a route.
#[derive(Debug)]
pub(crate) struct BasicAuth {
    challenge: HeaderValue,
    /// The hash of each user.
    users: BTreeMap<Vec<u8>, Arc<str>>,
}

/// The credentials of a request.
pub(crate) struct Login {
    /// For an unknown user, that of another user. The check then takes the same time, and fails.
    hash: Arc<str>,
    user: Vec<u8>,
    is_known_user: bool,
    password: Vec<u8>,
}

impl BasicAuth {
    pub(crate) fn new(spec: &BasicAuthSpec) -> Self {
        let challenge = format!(
            "Basic realm=\"{}\"",
            spec.realm.as_deref().unwrap_or("restricted")
        );
        Self {
            challenge: challenge
                .try_into()
                .unwrap_or(HeaderValue::from_static("Basic")),
            users: spec
                .users
                .iter()
                .map(|(user, hash)| (user.clone().into_bytes(), without_spare_bits(hash)))
                .collect(),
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
        let user = parts.next()?;
        let password = parts.next().filter(|it| !it.contains(&0))?;
        let own = self.users.get(user);
        Some(Login {
            user: user.to_vec(),
            hash: Arc::clone(own.or(self.users.values().next())?),
            is_known_user: own.is_some(),
            password: password[..password.len().min(PASSWORD_BYTES_MAX)].to_vec(),
        })
    }

    /// Returns the response that asks for a password.
    pub(crate) fn challenge(&self) -> Response<Bytes> {
        let mut response = Response::default();
        *response.status_mut() = StatusCode::UNAUTHORIZED;
        response
            .headers_mut()
            .insert(header::WWW_AUTHENTICATE, self.challenge.clone());
        response
    }
}

impl Login {
    /// Returns a fast digest of the hash and the password, salted by the hash. All routes and users
    /// with that hash share it.
    fn key(&self) -> Key {
        key_of(&[self.hash.as_bytes(), &self.password])
    }

    /// Returns the key of a failed check. It includes the user, so that the time of a check shows
    /// no user's existence.
    fn attempt_key(&self) -> Key {
        key_of(&[&self.key(), &[u8::from(self.is_known_user)], &self.user])
    }

    /// Checks the password against the hash. It blocks.
    fn verify(&self) -> bool {
        bcrypt::verify(&self.password, &self.hash).unwrap_or(false) && self.is_known_user
    }
}

fn key_of(parts: &[&[u8]]) -> Key {
    let mut key = Key::default();
    key.copy_from_slice(digest(&SHA256, &parts.concat()).as_ref());
    key
}

/// Clears the four spare bits at the end of a hash's salt. Other programs ignore them, and the
/// crate `bcrypt` rejects them.
fn without_spare_bits(hash: &str) -> Arc<str> {
    const LAST_OF_SALT: usize = 28;
    const DIGITS: &str = "./ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789";

    let Some(digit) = hash.get(LAST_OF_SALT..=LAST_OF_SALT) else {
        return hash.into();
    };
    let Some(value) = DIGITS.find(digit) else {
        return hash.into();
    };

    let cleared = value & 0x30;
    let before = &hash[..LAST_OF_SALT];
    let after = &hash[LAST_OF_SALT + 1..];
    [before, &DIGITS[cleared..=cleared], after].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn credentials_split_at_their_first_colon(
            text in "(a|b|:|é){0,5}",
            damage in "[ -~]{0,1}",
        ) {
            let auth = BasicAuth::new(&BasicAuthSpec {
                realm: None,
                users: [("a".to_owned(), String::new())].into(),
            });
            let line = format!("Basic {}{damage}", STANDARD.encode(&text));
            let login = auth.login(&HeaderMap::from_iter([(
                header::AUTHORIZATION,
                line.try_into().unwrap(),
            )]));
            let wanted = if damage.trim().is_empty() {
                text.split_once(':')
            } else {
                None
            };
            assert_eq!(
                login.map(|it| (it.is_known_user, it.password)),
                wanted.map(|(user, rest)| (user == "a", rest.into()))
            );
        }
    }
}
