//! Whether this process is the one with which its container ends. A successor would then die with
//! it.

/// Set by our image, by Podman and systemd-nspawn, and by Kubernetes.
const CONTAINER_VARIABLES: [&str; 2] = ["container", "KUBERNETES_SERVICE_HOST"];
/// The parents of a container's first process, as it sees them in the host's PID namespace.
const CONTAINER_PARENTS: [&str; 2] = ["containerd-shim", "conmon"];

pub(super) fn ends_with_this_process() -> bool {
    let parent = std::fs::read_to_string(format!(
        "/proc/{}/comm",
        std::os::unix::process::parent_id()
    ));
    is_unmanaged_container(
        std::process::id(),
        parent.unwrap_or_default().trim(),
        |name| std::env::var_os(name).is_some(),
    )
}

/// `/.dockerenv` is no evidence, because machines that were built from an image have it too.
fn is_unmanaged_container(pid: u32, parent: &str, is_set: impl Fn(&str) -> bool) -> bool {
    let is_container =
        CONTAINER_PARENTS.contains(&parent) || CONTAINER_VARIABLES.into_iter().any(&is_set);
    pid == 1 || (is_container && !is_set("NOTIFY_SOCKET"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_service_manager_lets_a_container_outlive_its_node() {
        let ends = |pid, parent, variables: &[&str]| {
            is_unmanaged_container(pid, parent, |name| variables.contains(&name))
        };
        assert!(
            ends(1, "", &[])
                && ends(7, "tini", &["container"])
                && ends(900, "containerd-shim", &[])
        );
        assert!(!ends(900, "bash", &[]) && !ends(90, "systemd", &["container", "NOTIFY_SOCKET"]));
    }
}
