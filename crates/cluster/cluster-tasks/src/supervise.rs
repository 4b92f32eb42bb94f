//! Lists the tasks of a node, and detects those that end unexpectedly. Without its controller task,
//! a node would stay leader but grant no renewals. Without its peer server, it would keep sending
//! heartbeats but receive no requests.

mod table;

pub use table::{TaskStatus, record_task_progress};

use crate::runtime::NodeRuntime;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::any::Any;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use table::TaskTable;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// A vital task of the node has ended.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what} {how}: the node cannot continue without it and exits; restart it")]
pub struct TaskFailure {
    what: String,
    how: String,
}

/// The effect of the end of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TaskKind {
    Permanent,
    Transient,
    Optional,
}

/// Supervises the tasks of a node. Clones share the state.
#[derive(Clone)]
pub struct Supervisor {
    /// Once this is cancelled, tasks may end.
    stop: CancellationToken,
    ended: watch::Sender<Option<TaskFailure>>,
    table: TaskTable,
}

impl Supervisor {
    /// Creates a supervisor that is active until `stop`.
    pub fn new<M: NodeRuntime>(stop: CancellationToken) -> Self {
        Self {
            stop,
            ended: watch::Sender::new(None),
            table: TaskTable::new(M::boot_now),
        }
    }

    /// Wraps a vital task that must run as long as the node.
    pub fn permanent<'a>(
        &self,
        name: impl Into<String>,
        task: impl Future<Output = ()> + Send + 'a,
    ) -> BoxFuture<'a, ()> {
        self.listed(name.into(), TaskKind::Permanent, task.boxed())
    }

    /// Wraps a vital task that may finish but must not panic.
    pub fn transient<'a>(
        &self,
        name: impl Into<String>,
        task: impl Future<Output = ()> + Send + 'a,
    ) -> BoxFuture<'a, ()> {
        self.listed(name.into(), TaskKind::Transient, task.boxed())
    }

    /// Wraps a task without which the node continues. The table keeps its failure.
    pub fn optional<'a>(
        &self,
        name: impl Into<String>,
        task: impl Future<Output = ()> + Send + 'a,
    ) -> BoxFuture<'a, ()> {
        self.listed(name.into(), TaskKind::Optional, task.boxed())
    }

    /// Wraps a short part of a vital task, which must not panic. It gets no row in the table.
    pub(crate) fn step<'a>(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'a,
    ) -> BoxFuture<'a, ()> {
        let this = self.clone();
        let task = task.boxed();
        async move {
            if let Err(panic) = AssertUnwindSafe(task).catch_unwind().await {
                this.report_failure(name, panicked(&*panic));
            }
        }
        .boxed()
    }

    fn listed<'a>(
        &self,
        name: String,
        kind: TaskKind,
        task: BoxFuture<'a, ()>,
    ) -> BoxFuture<'a, ()> {
        let this = self.clone();
        let entry = self.table.add(name, kind != TaskKind::Optional);
        async move {
            let how = match AssertUnwindSafe(entry.run(task)).catch_unwind().await {
                _ if kind != TaskKind::Transient && this.stop.is_cancelled() => return,
                Ok(()) if kind == TaskKind::Transient => return,
                Ok(()) => "ended".to_owned(),
                Err(panic) => panicked(&*panic),
            };
            entry.fail(&how);

            if kind == TaskKind::Optional {
                tracing::error!(
                    task = entry.name(),
                    how,
                    "task ended; the node continues without it until a restart"
                );
            } else {
                this.report_failure(entry.name(), how);
            }
        }
        .boxed()
    }

    /// Returns the table of tasks.
    pub fn tasks(&self) -> Vec<TaskStatus> {
        self.table.statuses()
    }

    /// Resolves when a task has ended unexpectedly.
    pub async fn failed(&self) -> TaskFailure {
        let mut ended = self.ended.subscribe();
        let first = ended
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|first| first.clone());
        match first {
            Some(first) => first,
            None => std::future::pending().await, // Unreachable, because `self` holds a sender.
        }
    }

    fn report_failure(&self, what: &str, how: String) {
        tracing::error!(task = what, how, "essential task ended");
        self.ended.send_if_modified(|first| {
            let is_first = first.is_none();
            first.get_or_insert(TaskFailure {
                what: what.to_owned(),
                how,
            });
            is_first
        });
    }
}

fn panicked(panic: &(dyn Any + Send)) -> String {
    let message = panic
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| panic.downcast_ref::<String>().map(|s| &**s));
    format!("panicked ({})", message.unwrap_or("no message"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use twinsite_consensus::TokioRuntime;

    async fn next_failure(supervisor: &Supervisor) -> Option<String> {
        let failed = tokio::time::timeout(Duration::from_secs(5), supervisor.failed())
            .await
            .ok()?;
        Some(failed.to_string())
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_exit_or_panic_is_reported() {
        for (task, expected) in [
            (
                async { panic!("the sky fell") }.boxed(),
                "the controller panicked (the sky fell)",
            ),
            (async {}.boxed(), "the controller ended"),
        ] {
            let supervisor = Supervisor::new::<TokioRuntime>(CancellationToken::new());
            tokio::spawn(supervisor.permanent("the controller", task))
                .await
                .unwrap();
            supervisor.permanent("another", async {}).await;
            let failure = next_failure(&supervisor).await.unwrap();
            assert!(failure.starts_with(expected), "{failure}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_finished_or_stopped_task_is_not_a_failure() {
        let stop = CancellationToken::new();
        let supervisor = Supervisor::new::<TokioRuntime>(stop.clone());
        supervisor.transient("a drain", async {}).await;
        stop.cancel();
        supervisor.permanent("the controller", async {}).await;
        assert_eq!(*supervisor.ended.borrow(), None);

        supervisor
            .transient("a drain", async { panic!("{}", "never") })
            .await;
        assert!(
            next_failure(&supervisor)
                .await
                .unwrap()
                .starts_with("a drain panicked (never)")
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_table_shows_a_hung_task_and_keeps_a_failed_one() {
        let supervisor = Supervisor::new::<TokioRuntime>(CancellationToken::new());
        let second = Duration::from_secs(1);
        tokio::spawn(supervisor.permanent("hung", async move {
            tokio::time::sleep(second).await;
            record_task_progress();
            std::future::pending::<()>().await;
        }));
        supervisor
            .transient("finished", async { record_task_progress() })
            .await;
        supervisor
            .optional("failed", async { panic!("the sky fell") })
            .await;
        assert_eq!(next_failure(&supervisor).await, None, "the node continues");

        let rows: Vec<_> = supervisor
            .tasks()
            .into_iter()
            .map(|it| (it.name, it.is_vital, it.since_success, it.failure))
            .collect();
        let failed = (
            "failed".to_owned(),
            false,
            None,
            Some("panicked (the sky fell)".to_owned()),
        );
        assert_eq!(
            rows,
            [failed, ("hung".to_owned(), true, Some(4 * second), None)]
        );
    }
}
