//! Detects tasks that end unexpectedly. Without its controller task, a node would stay leader but grant no
//! renewals. Without its peer server, it would keep sending heartbeats but receive no requests.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::any::Any;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// An essential task of the node has ended.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what} {how}: the node cannot continue without it and exits; restart it")]
pub struct TaskFailure {
    what: &'static str,
    how: String,
}

/// Supervises the tasks of a node. Clones share the state.
#[derive(Clone)]
pub struct Supervisor {
    /// Once this is cancelled, tasks may end.
    stop: CancellationToken,
    ended: watch::Sender<Option<TaskFailure>>,
}

impl Supervisor {
    /// Creates a supervisor that is active until `stop`.
    pub fn new(stop: CancellationToken) -> Self {
        Self { stop, ended: watch::Sender::new(None) }
    }

    /// Wraps a task that must run as long as the node.
    pub fn permanent<'a>(
        &self,
        what: &'static str,
        task: impl Future<Output = ()> + Send + 'a,
    ) -> BoxFuture<'a, ()> {
        let (this, task) = (self.clone(), task.boxed());
        async move {
            let end = AssertUnwindSafe(task).catch_unwind().await;
            if !this.stop.is_cancelled() {
                this.report_failure(
                    what,
                    end.err().map_or_else(|| "ended".to_owned(), |panic| panicked(&*panic)),
                );
            }
        }
        .boxed()
    }

    /// Wraps a task that may finish but must not panic.
    pub fn transient<'a>(
        &self,
        what: &'static str,
        task: impl Future<Output = ()> + Send + 'a,
    ) -> BoxFuture<'a, ()> {
        let (this, task) = (self.clone(), task.boxed());
        async move {
            if let Err(panic) = AssertUnwindSafe(task).catch_unwind().await {
                this.report_failure(what, panicked(&*panic));
            }
        }
        .boxed()
    }

    /// Resolves when a task has ended unexpectedly.
    pub async fn failed(&self) -> TaskFailure {
        let mut ended = self.ended.subscribe();
        let first = ended.wait_for(Option::is_some).await.ok().and_then(|first| first.clone());
        match first {
            Some(first) => first,
            None => std::future::pending().await, // Unreachable, because `self` holds a sender.
        }
    }

    fn report_failure(&self, what: &'static str, how: String) {
        tracing::error!(task = what, how, "essential task ended");
        self.ended.send_if_modified(|first| {
            let is_first = first.is_none();
            first.get_or_insert(TaskFailure { what, how });
            is_first
        });
    }
}

fn panicked(panic: &(dyn Any + Send)) -> String {
    let message =
        panic.downcast_ref::<&str>().copied().or_else(|| panic.downcast_ref::<String>().map(|s| &**s));
    format!("panicked ({})", message.unwrap_or("no message"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    async fn next_failure(supervisor: &Supervisor) -> Option<String> {
        let failed = tokio::time::timeout(Duration::from_secs(5), supervisor.failed()).await.ok()?;
        Some(failed.to_string())
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_exit_or_panic_is_reported() {
        for (task, expected) in [
            (async { panic!("the sky fell") }.boxed(), "the controller panicked (the sky fell)"),
            (async {}.boxed(), "the controller ended"),
        ] {
            let supervisor = Supervisor::new(CancellationToken::new());
            tokio::spawn(supervisor.permanent("the controller", task)).await.unwrap();
            supervisor.permanent("another", async {}).await;
            let failure = next_failure(&supervisor).await.unwrap();
            assert!(failure.starts_with(expected), "{failure}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_finished_or_stopped_task_is_not_a_failure() {
        let stop = CancellationToken::new();
        let supervisor = Supervisor::new(stop.clone());
        supervisor.transient("a drain", async {}).await;
        stop.cancel();
        supervisor.permanent("the controller", async {}).await;
        assert_eq!(*supervisor.ended.borrow(), None);
        supervisor.transient("a drain", async { panic!("{}", "never") }).await;
        assert!(next_failure(&supervisor).await.unwrap().starts_with("a drain panicked (never)"));
    }
}
