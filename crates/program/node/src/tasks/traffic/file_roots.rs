//! Checks that this node can use the `files.root` of every route. The cluster does not replicate
//! these directories.

use crate::tasks::shared::NodeShared;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{sleep, timeout};
use twinsite_cluster_tasks::record_task_progress;
use twinsite_controller::FaultKind;
use twinsite_model::RouteId;

/// Time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Time after which a file system counts as hung.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps the fault `Files` up to date. Never returns.
pub(crate) async fn run(shared: Arc<NodeShared>) {
    let mut checker = RootChecker {
        open: open_directory,
        timeout: CHECK_TIMEOUT,
        hung: None,
    };

    loop {
        record_task_progress();
        let spec = shared.node.raft.state().spec.clone();
        let routes = spec.iter().flat_map(|spec| &spec.routes);
        let with_files: Vec<_> = routes
            .filter_map(|route| Some((route, route.files.as_ref()?.root.as_path())))
            .collect();
        let roots = with_files.iter().map(|(_, root)| *root).collect();
        let (unusable, why) = checker.first_fault(&roots).await.unzip();

        let affected = with_files
            .iter()
            .filter(|(_, root)| Some(*root) == unusable.as_deref())
            .map(|(route, _)| RouteId::Http(route.name.clone()));
        shared
            .node
            .faults
            .set_routes_without_files(affected.collect());
        shared.node.faults.set(FaultKind::Files, why);
        sleep(CHECK_INTERVAL).await;
    }
}

/// Succeeds if files below a directory can be looked up. The proxy needs no right to list it. It
/// blocks.
fn open_directory(root: &Path) -> io::Result<()> {
    root.join(".").metadata().map(drop)
}

/// Checks directories on a blocking thread. A hung file system keeps at most one thread.
struct RootChecker {
    open: fn(&Path) -> io::Result<()>,
    timeout: Duration,
    /// The check that has timed out, and its directory.
    hung: Option<(PathBuf, JoinHandle<io::Result<()>>)>,
}

impl RootChecker {
    /// Returns the first unusable directory, with a description of its fault.
    async fn first_fault(&mut self, roots: &BTreeSet<&Path>) -> Option<(PathBuf, String)> {
        self.hung.take_if(|(_, check)| check.is_finished());
        if let Some((root, _)) = &self.hung {
            return roots
                .contains(root.as_path())
                .then(|| (root.clone(), hung_text(root)));
        }

        for root in roots {
            let open = self.open;
            let path = root.to_path_buf();
            let mut check = spawn_blocking(move || open(&path));
            match timeout(self.timeout, &mut check).await {
                Ok(Ok(Err(error))) => return Some((root.to_path_buf(), error_text(root, &error))),
                // A check is cancelled only when the node stops.
                Ok(Ok(Ok(())) | Err(_)) => {}
                Err(_) => {
                    self.hung = Some((root.to_path_buf(), check));
                    return Some((root.to_path_buf(), hung_text(root)));
                }
            }
        }

        None
    }
}

fn error_text(root: &Path, error: &io::Error) -> String {
    let root = root.display();
    match error.kind() {
        io::ErrorKind::NotFound => {
            format!("files.root {root} is missing; copy the files to this host")
        }
        io::ErrorKind::NotADirectory => {
            format!("files.root {root} is no directory; correct the route or the path")
        }
        kind => format!(
            "files.root {root} is unreadable ({kind}); let the node's user and unit read it"
        ),
    }
}

fn hung_text(root: &Path) -> String {
    format!(
        "files.root {} does not respond; check its disk or mount",
        root.display()
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicU32, Ordering};

    #[tokio::test]
    async fn a_root_must_be_a_directory() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().join("app");
        let roots = BTreeSet::from([folder.path(), &root]);
        let mut checker = RootChecker {
            open: open_directory,
            timeout: Duration::from_mins(1),
            hung: None,
        };
        let (unusable, fault) = checker.first_fault(&roots).await.unwrap();
        assert_eq!(unusable, root);
        assert!(
            fault.contains(&format!("{} is missing", root.display())),
            "{fault}"
        );

        fs::write(&root, "").unwrap();
        assert!(
            checker
                .first_fault(&roots)
                .await
                .unwrap()
                .1
                .contains("is no directory")
        );

        fs::remove_file(&root).unwrap();
        fs::create_dir(&root).unwrap();
        assert_eq!(checker.first_fault(&roots).await, None);
    }

    #[tokio::test]
    async fn a_hung_check_is_reported_and_not_repeated() {
        static CALLS: AtomicU32 = AtomicU32::new(0);
        static REPAIR: Barrier = Barrier::new(2);

        let open = |_: &Path| {
            if CALLS.fetch_add(1, Ordering::SeqCst) == 0 {
                REPAIR.wait();
            }
            Ok(())
        };
        let mut checker = RootChecker {
            open,
            timeout: Duration::from_millis(20),
            hung: None,
        };

        let roots = BTreeSet::from([Path::new("/srv/app")]);
        let mut faults = Vec::new();
        for roots in [&roots, &roots, &BTreeSet::new(), &roots] {
            faults.push(checker.first_fault(roots).await.map(|(_, why)| why));
        }
        REPAIR.wait();

        let hung = Some(hung_text(Path::new("/srv/app")));
        assert_eq!(faults, [hung.clone(), hung.clone(), None, hung]);
        assert_eq!(CALLS.load(Ordering::SeqCst), 1);

        checker.timeout = Duration::from_mins(1);
        while checker.first_fault(&roots).await.is_some() {
            sleep(Duration::from_millis(5)).await;
        }
    }
}
