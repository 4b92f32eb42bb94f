//! Limits of the lists and numbers in `node.toml`.

use super::NodeConfig;

/// Maximum number of threads that serve clients.
const CORES_MAX: usize = 1_024;
/// Maximum number of meeting instances. A node polls each of them every second.
const INSTANCES_MAX: usize = 1_000;
/// Maximum number of notification targets of each kind.
const TARGETS_MAX: usize = 64;
/// Maximum number of recipients of one mail. Mail servers must accept this many.
const RECIPIENTS_MAX: usize = 100;

/// Returns the first key beyond its limit, with the problem and the remedy.
pub(super) fn oversized(node: &NodeConfig) -> Option<(&'static str, String)> {
    let recipients = node
        .notify
        .mail
        .iter()
        .map(|mail| mail.to.len())
        .max()
        .unwrap_or_default();

    let sizes = [
        ("cores", node.cores.unwrap_or_default(), CORES_MAX, "cores"),
        ("instance", node.instances.len(), INSTANCES_MAX, "instances"),
        (
            "notify.webhook",
            node.notify.webhook.len(),
            TARGETS_MAX,
            "targets",
        ),
        (
            "notify.ntfy",
            node.notify.ntfy.len(),
            TARGETS_MAX,
            "targets",
        ),
        (
            "notify.mail",
            node.notify.mail.len(),
            TARGETS_MAX,
            "targets",
        ),
        ("notify.mail", recipients, RECIPIENTS_MAX, "recipients"),
    ];

    let (key, size, max, unit) = sizes.into_iter().find(|(_, size, max, _)| size > max)?;
    Some((
        key,
        format!("{size} {unit} are too many; write at most {max}"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::parse_node;
    use std::path::Path;

    #[test]
    fn a_size_beyond_its_limit_is_named() {
        let text = "node = 'gra-1'\n\
             cluster_file = 'cluster.toml'\n\
             data = 'data'\n\
             [tls]\n\
             ca = 'a'\n\
             cert = 'b'\n\
             key = 'c'";

        let with_cores = |cores| {
            oversized(
                &parse_node(Path::new("node.toml"), &format!("cores = {cores}\n{text}")).unwrap(),
            )
        };
        assert_eq!(with_cores(CORES_MAX), None);
        assert_eq!(
            with_cores(CORES_MAX + 1),
            Some((
                "cores",
                "1025 cores are too many; write at most 1024".to_owned()
            ))
        );
    }
}
