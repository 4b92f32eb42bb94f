//! The table of the node's tasks, as the support bundle shows it.

use std::fmt::Write;
use std::path::Path;
use std::time::Duration;
use twinsite_node::tasks::{TaskStatus, task_table};

/// Asks the node with this data directory. An error becomes the text, because it is evidence too.
pub(super) async fn text(data: &Path, timeout: Duration) -> String {
    match tokio::time::timeout(timeout, task_table(data)).await {
        Ok(Ok(tasks)) => table(&tasks),
        Ok(Err(error)) => {
            format!(
                "the node is not running, not ready yet, or too old to list its tasks: {error}\n"
            )
        }
        Err(_) => format!("the node did not respond within {timeout:?}\n"),
    }
}

fn table(tasks: &[TaskStatus]) -> String {
    let width = tasks
        .iter()
        .map(|task| task.name.len())
        .max()
        .unwrap_or_default();
    let mut text = format!("{:width$}  VITAL  {:14}  STATE\n", "TASK", "LAST SUCCESS");
    for task in tasks {
        let vital = if task.is_vital { "yes" } else { "no" };
        let success = task.since_success.map_or_else(
            || "none yet".to_owned(),
            |age| format!("{:.1} s ago", age.as_secs_f64()),
        );
        let state = task.failure.as_deref().unwrap_or("running");
        writeln!(
            text,
            "{:width$}  {vital:5}  {success:14}  {state}",
            task.name
        )
        .ok();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_task_has_one_row() {
        let task = |name: &str, is_vital, since_success, failure| TaskStatus {
            name: name.to_owned(),
            is_vital,
            since_success,
            failure,
        };
        let tasks = [
            task("the reporter", true, Some(Duration::from_millis(300)), None),
            task("the heartbeat", false, None, Some("ended".to_owned())),
        ];

        let expected = [
            "TASK           VITAL  LAST SUCCESS    STATE",
            "the reporter   yes    0.3 s ago       running",
            "the heartbeat  no     none yet        ended",
        ];
        assert_eq!(table(&tasks).lines().collect::<Vec<_>>(), expected);
    }
}
