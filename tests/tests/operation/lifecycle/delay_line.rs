//! A cable that delays every frame. Not every kernel has `netem`.

use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tokio_tun::Tun;
use twinsite_tests::in_namespace;

const FRAME_BYTES_MAX: usize = 2_048;

/// Two TAP devices that pass their frames to each other, until this is dropped.
pub(super) struct DelayLine {
    _runtime: Runtime,
}

impl DelayLine {
    /// Creates both ends in a network namespace. The delay applies in each direction.
    pub(super) fn new(namespace: &str, ends: [String; 2], delay: Duration) -> Self {
        let mut builder = Builder::new_multi_thread();
        // A busy machine must not lengthen the cable.
        builder.on_thread_start(|| {
            twinsite_scheduling::raise_thread_priority();
        });
        let runtime = builder.worker_threads(1).enable_all().build().unwrap();

        let handle = runtime.handle().clone();
        let [one, other] = in_namespace(namespace, move || {
            let _entered = handle.enter();
            ends.map(|name| Tun::builder().name(&name).tap().build().unwrap().remove(0))
        });

        runtime.spawn(async move {
            tokio::join!(pass(&one, &other, delay), pass(&other, &one, delay));
        });
        Self { _runtime: runtime }
    }
}

async fn pass(from: &Tun, to: &Tun, delay: Duration) {
    let (queue, mut queued) = mpsc::unbounded_channel();
    let read = async move {
        let mut frame = [0; FRAME_BYTES_MAX];
        while let Ok(length) = from.recv(&mut frame).await {
            let arrival = Instant::now() + delay;
            queue.send((arrival, frame[..length].to_vec())).unwrap();
        }
    };
    let write = async {
        while let Some((arrival, frame)) = queued.recv().await {
            sleep_until(arrival).await;
            // A port that is down drops the frame.
            drop(to.send_all(&frame).await);
        }
    };
    tokio::join!(read, write);
}
