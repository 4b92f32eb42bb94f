//! Notices a machine on which the nodes of a demo would lose their leases with the timings `lan`.

use std::time::{Duration, Instant};
use tokio::sync::oneshot;
use twinsite_model::{Profile, Timing};

/// Completes when a sleeping thread wakes half a lease late.
pub(super) async fn next_stall() {
    const SLEEP: Duration = Duration::from_millis(20);

    let (sender, stalled) = oneshot::channel();
    // The runtime's own thread may be busy with the demo's work.
    let watch = move || {
        while !sender.is_closed() {
            let began = Instant::now();
            std::thread::sleep(SLEEP);
            if began.elapsed() > SLEEP + Timing::of(Profile::Lan).lease / 2 {
                return sender.send(()).unwrap_or(());
            }
        }
    };
    if std::thread::Builder::new().spawn(watch).is_err() || stalled.await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Whether a thread that never sleeps gets less than a quarter of a processor.
pub(super) fn is_machine_busy() -> bool {
    const SAMPLE: Duration = Duration::from_millis(200);
    const GAP_MIN: Duration = Duration::from_millis(1);

    let began = Instant::now();
    let mut last = began;
    let mut waited = Duration::ZERO;
    while last - began < SAMPLE {
        let now = Instant::now();
        if now - last >= GAP_MIN {
            waited += now - last;
        }
        last = now;
    }

    waited * 4 > (last - began) * 3
}
