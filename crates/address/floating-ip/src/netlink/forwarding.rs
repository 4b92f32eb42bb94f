//! Forwards media from a floating IP to the instance that owns the port, in a separate nftables
//! table.

use super::forwarding_rules::{
    CHAINS, Chain, ChainHook, Rule, ice_checks, of_address, relayed, to_instance,
};
use super::kernel::nftables::{self, Change, comment, commit, is_dormant};
use super::kernel::socket::{NetlinkSocket, is_errno};
use netlink_packet_core::{NLM_F_APPEND, NLM_F_CREATE};
use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::nftables::{
    ChainAttribute, ChainMessage, Hook, ListAttribute, NfTablesMessage, RuleAttribute, RuleMessage,
};
use netlink_sys::protocols::NETLINK_NETFILTER;
use rustix::io::Errno;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io};
use twinsite_model::spec::media::MediaRoute;

/// Cannot clash with a floating IP's table, whose name continues with `-`.
const TABLE: &str = "twinsite_media";
const FAMILY: NetfilterProtoFamily = NetfilterProtoFamily::Inet;

/// A floating IP and its media routes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForwardedAddress {
    pub address: IpAddr,
    /// The routes to the instances.
    pub routes: Vec<MediaRoute>,
}

/// Why media forwarding could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum ForwardingError {
    /// This process lacks the permission.
    #[error("media forwarding is not allowed; give this program CAP_NET_ADMIN")]
    NotAllowed,
    /// The kernel rejected the request.
    #[error(
        "media forwarding failed in the kernel's packet filter: {0}; it needs the modules \
         nf_tables, nft_nat, nft_masq, nft_ct and nft_fib_inet"
    )]
    Refused(#[from] io::Error),
}

impl ForwardingError {
    /// Whether a retry may succeed.
    pub const fn retryable(&self) -> bool {
        matches!(self, Self::Refused(_))
    }
}

/// Reconciles this host's forwarding rules, and removes them if there are no routes. The rules are
/// read each time, so that outside changes are repaired. Returns whether any change was needed.
pub fn forward_media(wanted: &[ForwardedAddress]) -> Result<bool, ForwardingError> {
    // Forwarding works without `nft_log`.
    static CAN_LOG: AtomicBool = AtomicBool::new(true);

    let mut result = reconcile(&rules(wanted, CAN_LOG.load(Ordering::Relaxed)));
    if result
        .as_ref()
        .is_err_and(|error| is_errno(error, Errno::NOENT))
    {
        result = reconcile(&rules(wanted, false)).inspect(|_| {
            tracing::warn!(
                "planned moves will interrupt forwarded calls; load the modules nft_log and \
                 nfnetlink_log, and reload the node"
            );
            CAN_LOG.store(false, Ordering::Relaxed);
        });
    }

    match result {
        Err(error) if is_errno(&error, Errno::PERM) || is_errno(&error, Errno::ACCESS) => {
            Err(ForwardingError::NotAllowed)
        }
        done => Ok(done?),
    }
}

fn reconcile(wanted: &[Rule]) -> io::Result<bool> {
    let mut socket = NetlinkSocket::open(NETLINK_NETFILTER)?;
    let found = nftables::labels(&mut socket, FAMILY, TABLE)?;

    // An empty table does not appear in a list of rules.
    let is_active =
        |socket: &mut NetlinkSocket| is_dormant(socket, FAMILY, TABLE).map(|dormant| !dormant);
    if wanted.is_empty() {
        if found.is_empty() && !is_active(&mut socket)? {
            return Ok(false);
        }
        return match commit(&mut socket, None, vec![(FAMILY, delete(), 0)]) {
            Err(error) if is_errno(&error, Errno::NOENT) => Ok(false),
            removed => removed.map(|()| true),
        };
    }

    let found = found
        .into_iter()
        .map(|rule| (rule.chain, rule.comment))
        .collect();
    if is_same(found, wanted) && is_active(&mut socket)? {
        return Ok(false);
    }

    commit(&mut socket, None, replacement(wanted))?;
    Ok(true)
}

fn rules(wanted: &[ForwardedAddress], can_log: bool) -> Vec<Rule> {
    let wanted: Vec<_> = wanted
        .iter()
        .filter(|forwarded| !forwarded.routes.is_empty())
        .collect();
    if wanted.is_empty() {
        return Vec::new();
    }

    let routes: BTreeSet<_> = wanted
        .iter()
        .flat_map(|forwarded| &forwarded.routes)
        .copied()
        .collect();

    let mut rules = Vec::from(relayed());
    rules.extend(routes.into_iter().map(to_instance));
    rules.extend(
        wanted
            .iter()
            .flat_map(|forwarded| of_address(forwarded.address)),
    );
    if can_log {
        rules.extend(
            wanted
                .iter()
                .flat_map(|forwarded| ice_checks(forwarded.address)),
        );
    }
    rules
}

fn is_same(mut found: Vec<(String, Vec<u8>)>, wanted: &[Rule]) -> bool {
    let mut wanted: Vec<_> = wanted
        .iter()
        .map(|rule| (rule.chain.to_owned(), comment(&rule.name)))
        .collect();
    wanted.sort_by(|one, other| one.0.cmp(&other.0)); // stable sort: keeps the order within a chain
    found.sort_by(|one, other| one.0.cmp(&other.0));
    found == wanted
}

/// Replaces the whole table atomically. Tracked connections are unaffected.
fn replacement(rules: &[Rule]) -> Vec<Change> {
    let table = || NfTablesMessage::NewTable(nftables::named(TABLE));
    // Create the table first, so that deleting it cannot fail.
    let mut batch = vec![
        (FAMILY, table(), NLM_F_CREATE),
        (FAMILY, delete(), 0),
        (FAMILY, table(), NLM_F_CREATE),
    ];
    batch.extend(
        CHAINS
            .iter()
            .map(|chain| (FAMILY, new_chain(chain), NLM_F_CREATE)),
    );
    batch.extend(
        rules
            .iter()
            .map(|rule| (FAMILY, new_rule(rule), NLM_F_CREATE | NLM_F_APPEND)),
    );
    batch
}

fn delete() -> NfTablesMessage {
    NfTablesMessage::DeleteTable(nftables::named(TABLE))
}

fn new_chain(chain: &Chain) -> NfTablesMessage {
    let mut attributes = vec![
        ChainAttribute::Table(TABLE.to_owned()),
        ChainAttribute::Name(chain.name.to_owned()),
    ];

    if let Some(ChainHook {
        kind,
        hook,
        priority,
    }) = chain.base
    {
        let hook = vec![
            Hook::Number(hook.into()),
            Hook::Priority(priority.cast_unsigned()),
        ];
        attributes.extend([
            ChainAttribute::Hook(hook),
            ChainAttribute::Type(kind.to_owned()),
        ]);
    }
    NfTablesMessage::NewChain(ChainMessage { attributes })
}

fn new_rule(rule: &Rule) -> NfTablesMessage {
    let attributes = vec![
        RuleAttribute::Table(TABLE.to_owned()),
        RuleAttribute::Chain(rule.chain.to_owned()),
        RuleAttribute::Expressions(
            rule.expressions
                .iter()
                .cloned()
                .map(ListAttribute::from)
                .collect(),
        ),
        RuleAttribute::UserData(comment(&rule.name)),
    ];
    NfTablesMessage::NewRule(RuleMessage { attributes })
}

/// Returns the name of the forwarding sysctl if it is off. Media then reaches only instances on
/// this host.
pub fn packets_are_not_forwarded(floating: IpAddr) -> Option<&'static str> {
    let (path, key) = match floating {
        IpAddr::V4(_) => ("/proc/sys/net/ipv4/ip_forward", "net.ipv4.ip_forward"),
        IpAddr::V6(_) => (
            "/proc/sys/net/ipv6/conf/all/forwarding",
            "net.ipv6.conf.all.forwarding",
        ),
    };
    fs::read_to_string(path)
        .is_ok_and(|text| text.trim() == "0")
        .then_some(key)
}
