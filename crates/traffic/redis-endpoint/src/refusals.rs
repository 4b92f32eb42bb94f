//! A *refusal* is an error by which a server says that it has not executed a command, and that a
//! later attempt may succeed. The endpoint retries refused commands, unless the refusals persist.

use std::time::{Duration, Instant};

/// Period for which persistent refusals are passed to clients.
const PASS_PERIOD: Duration = Duration::from_secs(30);
/// A pause of this length ends a series of refusals. Retries follow each other more closely.
const SERIES_GAP: Duration = Duration::from_secs(1);
/// The error with which a primary ends its blocked commands when it becomes a replica.
const DEMOTED: &str = "UNBLOCKED force unblock";
/// The beginning of each refusal, and a phrase of its text. The phrase tells the server's refusal
/// from a script's own error with the same code.
const REFUSALS: [(&str, &str); 11] = [
    ("READONLY", "read only"),
    ("READONLY", "readonly replica"),
    ("LOADING", "loading the dataset"),
    ("MASTERDOWN", ""),
    ("NOREPLICAS", "Not enough good"),
    ("CLUSTERDOWN", ""),
    ("TRYAGAIN", "rehashing"),
    ("TRYAGAIN", "twinsite:"),
    ("BUSY", "is busy running"),
    ("NOAUTH", "Authentication required"),
    (DEMOTED, ""),
];

/// Whether a reply is a refusal, directly or as the reason for a discarded transaction.
#[inline]
pub(crate) fn is_temporary_refusal(reply: &[u8]) -> bool {
    let Some(error) = reply.strip_prefix(b"-") else {
        return false;
    };
    let reason = error
        .strip_prefix(b"EXECABORT Transaction discarded because of: ")
        .unwrap_or(error);
    let reason = String::from_utf8_lossy(reason);
    REFUSALS
        .iter()
        .any(|(code, phrase)| reason.starts_with(code) && reason.contains(phrase))
}

/// Returns the first word of an error reply.
pub(crate) fn error_code(reply: &[u8]) -> String {
    let word = reply
        .split(u8::is_ascii_whitespace)
        .next()
        .unwrap_or_default();
    String::from_utf8_lossy(word)
        .trim_start_matches('-')
        .to_owned()
}

/// The recent refusals on one connection and its predecessors.
#[derive(Debug, Default)]
pub(crate) struct RefusalHistory {
    /// The times of the first and the last refusal in the latest series.
    series: Option<(Instant, Instant)>,
    passes_until: Option<Instant>,
}

impl RefusalHistory {
    /// Records a refusal, and returns whether its command must be retried. Once refusals have
    /// lasted for most of the command timeout, they go to the clients for a while. The server's
    /// reason is more useful to a client than a timeout.
    pub(crate) fn must_retry(&mut self, refusal: &[u8], now: Instant, timeout: Duration) -> bool {
        if refusal[1..].starts_with(DEMOTED.as_bytes()) {
            return true;
        }

        let running = self.series.filter(|(_, last)| now - *last < SERIES_GAP);
        let first = running.map_or(now, |(first, _)| first);
        self.series = Some((first, now));

        if now - first >= timeout / 4 * 3 {
            self.passes_until = Some(now + PASS_PERIOD);
        }
        self.passes_until.is_none_or(|until| now >= until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_persistent_refusals_reach_clients() {
        let start = Instant::now();
        let mut history = RefusalHistory::default();
        let mut retries = |refusal: &[u8], millis| {
            let now = start + Duration::from_millis(millis);
            history.must_retry(refusal, now, Duration::from_secs(2))
        };

        for millis in [0, 700, 1_400, 5_000, 5_700, 6_400] {
            assert!(retries(b"-READONLY", millis), "{millis}");
        }
        assert!(!retries(b"-READONLY", 6_500));
        assert!(!retries(b"-READONLY", 20_000));
        assert!(retries(b"-UNBLOCKED force unblock from", 20_000));
        assert!(retries(b"-READONLY", 40_000));
    }
}
