//! Runs the password checks of a node.
//!
//! A check is slow on purpose. So the node runs one at a time, remembers each result, and takes the
//! clients with the fewest recent failures first.
//!
//! An IPv4 address or an IPv6 /64 counts as one client.

use super::{Key, Login};
use crate::accept::fair_share::ClientKey;
use parking_lot::{Mutex, RwLock};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Maximum wait for a check. It suffices for a school class that logs in together, at the Caddy web
/// server's default bcrypt cost.
const WAIT_MAX: Duration = Duration::from_mins(1);
/// Minimum number of results of each kind that a node remembers. The maximum is twice as many.
const RESULTS_KEPT: usize = 50_000;
/// Time after its last wrong password for which a client's failures count.
const FAILURE_LIFETIME: Duration = Duration::from_mins(10);
/// Number of different wrong passwords from which one client counts as a guesser.
const GUESSES_MIN: u32 = 10;
/// Number of clients with a recent wrong password from which all of them count as guessers.
const FAILING_CLIENTS_MIN: usize = 10;
/// Time for which the alarm outlasts the last guess.
const ALARM_HOLD: Duration = Duration::from_mins(1);
/// Number of guessers that the alarm names.
const NAMED_MAX: usize = 3;

/// The newest keys, in two generations.
#[derive(Default)]
struct RecentKeys([HashSet<Key>; 2]);

impl RecentKeys {
    fn insert(&mut self, key: Key) {
        let [current, previous] = &mut self.0;
        if current.len() >= RESULTS_KEPT {
            *previous = std::mem::take(current);
        }
        current.insert(key);
    }

    fn contains(&self, key: &Key) -> bool {
        self.0.iter().any(|keys| keys.contains(key))
    }
}

pub(crate) struct PasswordChecker {
    accepted: RwLock<RecentKeys>,
    queue: Mutex<Queue>,
}

#[derive(Default)]
struct Queue {
    rejected: RecentKeys,
    /// All requests with the same credentials wait for one check.
    waiting: HashMap<Key, Check>,
    /// Number of requests queued so far. It orders checks of equal priority by their arrival.
    arrivals: u64,
    is_running: bool,
    /// The number of each client's wrong passwords, and the time of the last.
    failures: HashMap<ClientKey, (u32, Instant)>,
}

struct Check {
    login: Arc<Login>,
    client: ClientKey,
    arrival: u64,
    result: watch::Sender<Option<bool>>,
}

/// Removes its check when the last request has left.
struct Waiter<'a> {
    queue: &'a Mutex<Queue>,
    key: Key,
    result: watch::Receiver<Option<bool>>,
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut queue = self.queue.lock();
        if queue
            .waiting
            .get(&self.key)
            .is_some_and(|check| check.result.receiver_count() == 1)
        {
            queue.waiting.remove(&self.key);
        }
    }
}

fn checks(result: &'static str) -> metrics::Counter {
    metrics::counter!("twinsite_proxy_password_checks_total", "result" => result)
}

impl Default for PasswordChecker {
    fn default() -> Self {
        for result in ["right", "wrong", "timeout"] {
            checks(result).increment(0);
        }
        Self {
            accepted: RwLock::default(),
            queue: Mutex::default(),
        }
    }
}

impl PasswordChecker {
    /// Whether an earlier check has accepted these credentials.
    pub(crate) fn is_accepted(&self, login: &Login) -> bool {
        self.accepted.read().contains(&login.key()) && login.is_known_user
    }

    /// Returns whether the credentials are right; `None` if the wait is too long.
    ///
    /// Credentials that were rejected before fail at once. Otherwise the request joins the waiting
    /// check of the same credentials, or queues one. `client` determines the priority of a new
    /// check.
    ///
    /// Call `is_accepted` first, because accepted credentials would wait in the queue here too.
    pub(crate) async fn check(self: &Arc<Self>, client: ClientKey, login: Login) -> Option<bool> {
        // `Login::key` covers the stored hash and the password, and `attempt_key` adds the user.
        // All unknown users borrow one known user's hash. Without the name they would share cached
        // rejections, and a fast response would show that a user does not exist.
        let key = login.attempt_key();
        let result = {
            let mut queue = self.queue.lock();
            if queue.rejected.contains(&key) {
                return Some(false);
            }

            queue.arrivals += 1;
            let login = Arc::new(login);
            let arrival = queue.arrivals;
            let new = || Check {
                login,
                client,
                arrival,
                result: watch::Sender::new(None),
            };
            let result = queue
                .waiting
                .entry(key)
                .or_insert_with(new)
                .result
                .subscribe();

            // One thread runs all waiting checks, and ends when none is left.
            if !queue.is_running {
                queue.is_running = true;
                let this = Arc::clone(self);
                drop(tokio::task::spawn_blocking(move || {
                    while this.run_next().is_some() {}
                }));
            }

            result
        };

        // If all its requests time out or are cancelled, this guard removes the check from the
        // queue.
        let mut waiter = Waiter {
            queue: &self.queue,
            key,
            result,
        };
        let result = tokio::time::timeout(WAIT_MAX, waiter.result.wait_for(Option::is_some)).await;
        let Ok(received) = result else {
            checks("timeout").increment(1);
            return None;
        };
        *received.ok()?
    }

    /// Runs the most urgent check. It blocks. Returns `None` if no check waits.
    fn run_next(&self) -> Option<()> {
        let (key, client, login) = self.queue.lock().next()?;

        // Another check may have accepted the same password while this one waited.
        let mut is_right = self.is_accepted(&login);
        if !is_right {
            is_right = login.verify();
            checks(if is_right { "right" } else { "wrong" }).increment(1);
        }

        let mut queue = self.queue.lock();
        if is_right {
            self.accepted.write().insert(login.key());
        } else {
            queue.rejected.insert(key);
            let count = queue.failures.get(&client).map_or(0, |(count, _)| *count);
            queue
                .failures
                .insert(client, (count.saturating_add(1), Instant::now()));
        }

        if let Some(check) = queue.waiting.remove(&key) {
            check.result.send_replace(Some(is_right));
        }
        Some(())
    }

    /// Returns the text of the alarm about password guessing; `None` while no client guesses.
    pub(crate) fn describe_guessing(&self) -> Option<String> {
        let queue = self.queue.lock();
        let guessers = queue.guessers();
        if guessers.is_empty() {
            return None;
        }

        let named: Vec<_> = guessers
            .iter()
            .take(NAMED_MAX)
            .map(ToString::to_string)
            .collect();
        let more = if guessers.len() > NAMED_MAX {
            " and more"
        } else {
            ""
        };
        Some(format!(
            "many wrong passwords come from {}{more}; they wait behind other clients; block them",
            named.join(", ")
        ))
    }
}

impl Queue {
    /// Returns the clients that are guessing passwords. They are sorted, so that the alarm's text
    /// is stable.
    fn guessers(&self) -> Vec<ClientKey> {
        let mut failing = Vec::new();
        let mut guessers = Vec::new();
        for (client, (count, failed_at)) in &self.failures {
            if failed_at.elapsed() < ALARM_HOLD {
                failing.push(*client);
                if *count >= GUESSES_MIN {
                    guessers.push(*client);
                }
            }
        }

        // Guesses may be spread over many clients, so that none of them stands out.
        if guessers.is_empty() && failing.len() >= FAILING_CLIENTS_MIN {
            guessers = failing;
        }
        guessers.sort_unstable();
        guessers
    }

    /// Returns the oldest check of the clients with the fewest failures. If there is none, the run
    /// ends.
    fn next(&mut self) -> Option<(Key, ClientKey, Arc<Login>)> {
        self.failures
            .retain(|_, (_, at)| at.elapsed() < FAILURE_LIFETIME);
        let rank = |check: &Check| {
            (
                self.failures
                    .get(&check.client)
                    .map_or(0, |(count, _)| *count),
                check.arrival,
            )
        };
        let next = self.waiting.iter().min_by_key(|(_, check)| rank(check));
        let next = next.map(|(key, check)| (*key, check.client, Arc::clone(&check.login)));
        self.is_running = next.is_some();
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::basic_auth::without_spare_bits;

    /// The hash of `U*U` from `crypt(3)`.
    const HASH: &str = "$2a$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW";

    fn login(password: &str) -> Login {
        Login {
            hash: HASH.into(),
            user: b"anna".to_vec(),
            is_known_user: true,
            password: password.into(),
        }
    }

    fn client(host: u8) -> ClientKey {
        ClientKey::of([10, 0, 0, host].into())
    }

    #[tokio::test]
    async fn a_user_goes_before_the_guessers_that_came_earlier() {
        let checker = Arc::<PasswordChecker>::default();
        for guess in 0..GUESSES_MIN {
            assert_eq!(checker.describe_guessing(), None);
            for _ in 0..2 {
                assert_eq!(
                    checker.check(client(1), login(&guess.to_string())).await,
                    Some(false)
                );
            }
        }

        assert!(
            checker
                .describe_guessing()
                .unwrap()
                .contains("from 10.0.0.1;")
        );

        // The test takes the place of the thread that runs the checks.
        checker.queue.lock().is_running = true;
        let mut waiting = [(1, "a"), (1, "b"), (2, "U*U"), (3, "U*U")]
            .map(|(host, password)| Box::pin(checker.check(client(host), login(password))));
        let mut finished = || {
            waiting
                .each_mut()
                .map(|check| futures_util::FutureExt::now_or_never(check).flatten())
        };
        assert_eq!(finished(), [None; 4]);

        checker.run_next();
        assert_eq!(finished(), [None, None, Some(true), Some(true)]);
        assert!(
            checker.is_accepted(&login("U*U"))
                && !checker.is_accepted(&Login {
                    is_known_user: false,
                    ..login("U*U")
                })
        );
        drop(waiting);
        assert!(checker.queue.lock().waiting.is_empty());
    }

    #[test]
    fn the_spare_bits_of_a_salt_do_not_count() {
        assert!(
            Login {
                hash: without_spare_bits(&HASH.replace("C.E", "CCE")),
                ..login("U*U")
            }
            .verify()
        );
    }
}
