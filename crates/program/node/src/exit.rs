//! Ends a process on a signal, or when its standard input closes.

use crate::error::NodeError;
use futures_util::FutureExt;
use tokio_util::sync::CancellationToken;

/// Returns a token that SIGTERM or SIGINT cancels. Both signals are caught from this call on, even
/// before the token is awaited. SIGHUP ends no process from now on, because operators send it for a
/// reload.
pub fn cancel_on_signal() -> Result<CancellationToken, NodeError> {
    use tokio::signal::unix::{SignalKind, signal};

    let catch = |kind| {
        signal(kind).map_err(|source| NodeError::System {
            what: "catch signals",
            source,
        })
    };
    let mut terminate = catch(SignalKind::terminate())?;
    let mut interrupt = catch(SignalKind::interrupt())?;
    drop(catch(SignalKind::hangup())?); // the handler stays installed

    let token = CancellationToken::new();
    let ended = token.clone();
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
    Ok(token)
}

/// Exits immediately when standard input closes. For test clusters that must not outlive their
/// parent process.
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
