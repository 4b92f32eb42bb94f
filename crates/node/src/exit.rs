//! Ends a process on a signal, or when its standard input closes.

use crate::error::NodeError;
use futures_util::FutureExt;
use tokio_util::sync::CancellationToken;

/// Told when the process shall end: SIGTERM, SIGINT. Both are caught from here on, not only once somebody waits.
pub fn ended_by_signal() -> Result<CancellationToken, NodeError> {
    use tokio::signal::unix::{SignalKind, signal};
    let catch = |kind| signal(kind).map_err(|source| NodeError::System { what: "catch signals", source });
    let (mut terminate, mut interrupt) = (catch(SignalKind::terminate())?, catch(SignalKind::interrupt())?);
    let told = CancellationToken::new();
    let ended = told.clone();
    tokio::spawn(
        async move {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
            ended.cancel();
        }
        .boxed(),
    );
    Ok(told)
}

/// For clusters that live and die with a program: ends the process, without any grace, when standard input closes.
pub fn exit_with_stdin(wanted: bool) {
    if !wanted {
        return;
    }
    std::thread::spawn(|| {
        let mut sink = std::io::sink();
        drop(std::io::copy(&mut std::io::stdin().lock(), &mut sink));
        std::process::exit(0);
    });
}
