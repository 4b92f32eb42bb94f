//! Sentences whose meaning a released version stores in the log, or sends to other nodes, without a
//! typed field.
//!
//! Only this module reads such a sentence, and decisions use the enum that it returns. The
//! producers take their words from here too. These words are a part of the format: a change would
//! break clusters with older nodes or older logs.

/// The line in a move's evidence which marks the move as an attempt, because only probes showed the
/// fault.
pub const ATTEMPT: &str = "only probes from outside show this fault";

/// Whether this evidence belongs to a move that was only an attempt.
pub fn is_attempt(evidence: &[String]) -> bool {
    evidence.iter().any(|line| line == ATTEMPT)
}

/// The start of a proposal's author, if the author is a node and no person.
const NODE_AUTHOR_PREFIX: &str = "node ";

/// Returns the author to store for a proposal that this node makes on its own initiative.
pub fn node_as_author(name: impl std::fmt::Display) -> String {
    format!("{NODE_AUTHOR_PREFIX}{name}")
}

/// Whether a proposal's author comes from [`node_as_author`].
pub(crate) fn is_node_author(author: &str) -> bool {
    author.starts_with(NODE_AUTHOR_PREFIX)
}

/// The kind of a switch of the primary Redis. The start of the switch's stored reason gives the
/// kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RedisSwitchKind {
    /// A replica replaces a primary that runs, but cannot serve.
    Takeover,
    /// An operator permits the loss of a silent server's data.
    Discard,
    Ordinary,
}

impl RedisSwitchKind {
    const fn prefix(self) -> &'static str {
        match self {
            Self::Takeover => "the primary is impaired: ",
            Self::Discard => "without a good copy: ",
            Self::Ordinary => "",
        }
    }

    /// Returns the reason to store for a switch of this kind.
    pub fn reason(self, detail: &str) -> String {
        format!("{}{detail}", self.prefix())
    }

    pub fn of(reason: &str) -> Self {
        [Self::Takeover, Self::Discard]
            .into_iter()
            .find(|kind| reason.starts_with(kind.prefix()))
            .unwrap_or(Self::Ordinary)
    }
}

/// The subject of the reported reason for which a node cannot serve clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeFaultSubject {
    ExpiredCertificate,
    /// A certificate is missing, unreadable, or not valid yet.
    UnusableCertificate,
    /// The node's own probes find no healthy upstream.
    Upstreams,
    Other,
}

impl NodeFaultSubject {
    /// The words that follow the name of an expired certificate.
    pub const EXPIRED: &str = "has ended: renew it";
    /// The command that a reason about upstreams recommends.
    pub const UPSTREAM_COMMAND: &str = "`twinsite upstream list`";

    pub fn of(reason: &str) -> Self {
        if reason.contains(Self::EXPIRED) {
            Self::ExpiredCertificate
        } else if reason.contains("certificate") {
            Self::UnusableCertificate
        } else if reason.contains(Self::UPSTREAM_COMMAND) {
            Self::Upstreams
        } else {
            Self::Other
        }
    }

    pub const fn is_certificate(self) -> bool {
        matches!(self, Self::ExpiredCertificate | Self::UnusableCertificate)
    }
}

/// The start of a problem's title if every upstream is unhealthy.
pub const NO_HEALTHY_UPSTREAM: &str = "No upstream is healthy";

/// Whether a problem's title says that every upstream is unhealthy.
pub fn is_about_all_upstreams(title: &str) -> bool {
    title.starts_with(NO_HEALTHY_UPSTREAM)
}

/// The reason for which another node refuses the calls of this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerRefusal {
    /// The peer knows this node with another data directory.
    AnotherDisk,
    CertificateWithdrawn,
    NodeRemoved,
    NodeUnknown,
}

impl PeerRefusal {
    /// Returns the words that the refusal's message must contain.
    pub const fn words(self) -> &'static str {
        match self {
            Self::AnotherDisk => "has another disk",
            Self::CertificateWithdrawn => "was withdrawn",
            Self::NodeRemoved => "was removed",
            Self::NodeUnknown => "is not in the specification",
        }
    }

    /// Returns `None` for any other refusal.
    pub fn of(message: &str) -> Option<Self> {
        [
            Self::AnotherDisk,
            Self::CertificateWithdrawn,
            Self::NodeRemoved,
            Self::NodeUnknown,
        ]
        .into_iter()
        .find(|refusal| message.contains(refusal.words()))
    }
}

/// Returns one node's line in the stored evidence for a verdict on an upstream.
pub fn vote_line(node: &str, is_healthy: bool, detail: &str) -> String {
    let vote = if is_healthy { "good" } else { "bad" };
    format!("{node}: {vote} ({detail})")
}

/// Returns the probe's error, if this [`vote_line`] is that of a failed probe.
pub fn error_of_vote(line: &str) -> Option<&str> {
    let (_node, detail) = line.split_once(": bad (")?;
    detail.strip_suffix(')')
}

/// The first word of a probe's error if the upstream has responded, and the response was negative.
pub const NEGATIVE_RESPONSE: &str = "sick";

/// Whether a probe has failed by the upstream's own response, rather than by silence.
pub fn is_negative_response(probe_error: &str) -> bool {
    probe_error
        .split_once(", ")
        .is_some_and(|(kind, _)| kind == NEGATIVE_RESPONSE)
}

/// The sentences here are copies from version 0.17. They must not follow a change of the code.
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_reasons_keep_their_meaning() {
        for (reason, kind) in [
            (
                "the primary is impaired: it cannot write to its disk",
                RedisSwitchKind::Takeover,
            ),
            (
                "without a good copy: the host has burnt",
                RedisSwitchKind::Discard,
            ),
            ("gra-1 is stopping", RedisSwitchKind::Ordinary),
        ] {
            assert_eq!(RedisSwitchKind::of(reason), kind, "{reason}");
        }

        assert!(is_attempt(&[
            "only probes from outside show this fault".to_owned()
        ]));
        assert!(!is_attempt(&["a person asked for it".to_owned()]));
    }

    #[test]
    fn stored_authors_keep_their_meaning() {
        assert_eq!(node_as_author("gra-1"), "node gra-1");
        assert!(is_node_author("node gra-1"));
        assert!(!is_node_author("admin node"));
    }

    #[test]
    fn reported_faults_keep_their_meaning() {
        for (reason, subject) in [
            (
                "certificate `meet` has ended: renew it (it was good until 2027-01-14)",
                NodeFaultSubject::ExpiredCertificate,
            ),
            (
                "certificate `meet` is not valid until 2027-01-14",
                NodeFaultSubject::UnusableCertificate,
            ),
            (
                "no working upstream; `twinsite upstream list` has their errors",
                NodeFaultSubject::Upstreams,
            ),
            (
                "the interface `eth0` has no carrier",
                NodeFaultSubject::Other,
            ),
        ] {
            assert_eq!(NodeFaultSubject::of(reason), subject, "{reason}");
        }
    }

    #[test]
    fn refusals_keep_their_meaning() {
        for (message, refusal) in [
            (
                "node 2 has another disk than before",
                PeerRefusal::AnotherDisk,
            ),
            (
                "certificate a1 was withdrawn by admin bob",
                PeerRefusal::CertificateWithdrawn,
            ),
            ("node 2 was removed permanently", PeerRefusal::NodeRemoved),
            (
                "node 2 was removed from the cluster",
                PeerRefusal::NodeRemoved,
            ),
            (
                "node 9 is not in the specification",
                PeerRefusal::NodeUnknown,
            ),
        ] {
            assert_eq!(PeerRefusal::of(message), Some(refusal), "{message}");
        }

        assert_eq!(PeerRefusal::of("the message is too large"), None);
    }

    #[test]
    fn probe_results_keep_their_meaning() {
        let line = "gra-1: bad (sick, answers 503)";
        assert_eq!(vote_line("gra-1", false, "sick, answers 503"), line);
        assert_eq!(error_of_vote(line), Some("sick, answers 503"));
        assert_eq!(error_of_vote("gra-1: good (200 OK)"), None);

        assert!(is_negative_response("sick, answers 503"));
        assert!(!is_negative_response("gone, connection refused"));
    }
}
