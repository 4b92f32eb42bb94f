//! Background tasks: gossiping new pins, refreshing rooms in use, and refilling a store that lost
//! data.

use crate::pin::{Gossip, PIN_BATCH_MAX, PinUpdate};
use crate::runtime::{BoxFuture, IntervalTimer};
use crate::shared::Inner;
use crate::store::{LoadCursor, StoreDownReason, StoreError, StoreStatus};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::{CancellationToken, DropGuard};
use twinsite_model::DisabledRule;

/// Batching delay before a write, so that a burst of new rooms becomes a few large writes.
const GATHER: Duration = Duration::from_millis(20);
/// Delay before retrying a rejected or failed write.
const RETRY: Duration = Duration::from_millis(200);

/// Handle of the background tasks. Dropping it cancels them.
pub(crate) struct BackgroundTasks {
    _tasks: DropGuard,
}

impl BackgroundTasks {
    pub(crate) fn start(
        inner: &Arc<Inner>,
        news: mpsc::Receiver<PinUpdate>,
        incarnations: Option<watch::Receiver<u64>>,
    ) -> Self {
        let stop = CancellationToken::new();
        let start = |work: BoxFuture<'static, ()>| {
            let ended = stop.clone();
            inner.runtime.spawn(Box::pin(async move {
                ended.run_until_cancelled_owned(work).await;
            }));
        };
        start(Box::pin(gossip_new_pins(Arc::clone(inner), news)));
        start(Box::pin(refresh_store(Arc::clone(inner), incarnations)));
        start(Box::pin(assert_tokens(Arc::clone(inner))));
        start(Box::pin(sweep_and_gossip(Arc::clone(inner))));
        start(Box::pin(load(Arc::clone(inner))));
        Self {
            _tasks: stop.drop_guard(),
        }
    }
}

/// Broadcasts new pins immediately, batching those that are already queued.
async fn gossip_new_pins(inner: Arc<Inner>, mut news: mpsc::Receiver<PinUpdate>) {
    let mut pins = Vec::new();
    while news.recv_many(&mut pins, PIN_BATCH_MAX).await > 0 {
        let pins = std::mem::take(&mut pins);
        inner.spread.broadcast(Gossip {
            from: inner.options.node,
            pins,
            connections: None,
        });
    }
}

/// Asserts each newer token in the store as soon as this node learns it.
async fn assert_tokens(inner: Arc<Inner>) {
    let mut view = inner.view.clone();
    let mut last = None;
    loop {
        let token = view.borrow_and_update().token;
        if last.replace(token) != Some(token) {
            inner.store.assert_token(inner.token());
        }
        if view.changed().await.is_err() {
            return;
        }
    }
}

/// Periodically expires unused rooms and gossips the used ones, independently of the store's speed.
async fn sweep_and_gossip(inner: Arc<Inner>) {
    let mut turns = IntervalTimer::new(&*inner.runtime, inner.options.keep_interval);
    loop {
        turns.next(&*inner.runtime).await;
        inner.table.sweep();
        gossip_used_pins(&inner);
    }
}

async fn refresh_store(inner: Arc<Inner>, mut incarnations: Option<watch::Receiver<u64>>) {
    let mut turns = IntervalTimer::new(&*inner.runtime, inner.options.keep_interval);
    let mut status = inner.store.status();

    loop {
        let mut due = false;
        tokio::select! {
            biased;
            () = changed(&mut incarnations) => {}
            _ = status.changed() => {}
            () = turns.next(&*inner.runtime) => due = true,
            () = inner.keep_soon.notified() => inner.runtime.sleep(GATHER).await,
        }

        if !matches!(*status.borrow_and_update(), StoreStatus::Up { .. }) {
            continue;
        }

        let incarnation = incarnations
            .as_mut()
            .map(|incarnations| *incarnations.borrow_and_update());
        let refill = incarnation.is_some_and(|incarnation| {
            incarnation != inner.kept_incarnation.load(Ordering::Acquire)
        });
        let rewrites_all = DisabledRule::StoreNotRefilled.hook(refill, false);
        if rewrites_all {
            inner.table.mark_all_dirty();
        }

        let mut written = write_dirty(&inner).await;
        if written.is_ok() && (due || refill) {
            written = write_registry(&inner).await;
        }

        match (written, incarnation) {
            (Ok(()), Some(incarnation)) if refill => {
                *inner.kept_since.lock() = inner.now();
                inner.kept_incarnation.store(incarnation, Ordering::Release);
            }
            (Ok(()), _) => {}
            (Err(error), _) => {
                tracing::debug!(%error, "session store write failed; pins stay in memory");
                if !due {
                    inner.runtime.sleep(RETRY).await;
                }
                // A stale node must first learn the newer token. Other errors are retried soon.
                if error.retryable() && status.borrow().is_up() {
                    inner.keep_soon.notify_one();
                }
            }
        }
    }
}

/// Waits for a new incarnation of the store. Never completes for a store without incarnations.
async fn changed(incarnations: &mut Option<watch::Receiver<u64>>) {
    if let Some(incarnations) = incarnations
        && incarnations.changed().await.is_ok()
    {
        return;
    }
    std::future::pending::<()>().await;
}

/// Loads the rooms from the store at start-up, page by page, because the store may hold far more
/// than rooms. A failed page is retried without losing earlier pages. The scan can miss rooms if
/// the store loses data or fails over; such a room is looked up on its next request.
async fn load(inner: Arc<Inner>) {
    let mut status = inner.store.status();
    let mut from = LoadCursor::default();
    loop {
        if status.wait_for(StoreStatus::is_up).await.is_err() {
            return;
        }

        let loading = inner.store.load(from);
        let Some(Ok(loaded)) = inner.timeout(inner.options.write_timeout, loading).await else {
            inner.runtime.sleep(RETRY).await;
            continue;
        };

        for PinUpdate { room, pin } in loaded.pins {
            if inner.table.len() >= inner.options.pins_max {
                return;
            }
            inner.table.adopt_from_peer(room, pin, false);
        }

        match loaded.next {
            Some(next) => from = next,
            None => return,
        }
    }
}

/// Gossips the rooms in use and the connection counts. This also repairs lost messages.
fn gossip_used_pins(inner: &Inner) {
    let used = inner.table.take_for_gossip();
    let mut connections = Some(inner.own_connections.lock().clone());
    for pins in used.chunks(PIN_BATCH_MAX) {
        let gossip = Gossip {
            from: inner.options.node,
            pins: pins.to_vec(),
            connections: connections.take(),
        };
        inner.spread.broadcast(gossip);
    }

    if connections.is_some() {
        inner.spread.broadcast(Gossip {
            from: inner.options.node,
            pins: Vec::new(),
            connections,
        });
    }
}

/// Writes the pins that were dirty when the call began. Later changes wait for the next pass,
/// because a pass that drained the set would never end on a busy node.
async fn write_dirty(inner: &Inner) -> Result<(), StoreError> {
    let dirty = inner.table.take_dirty();
    let options = &inner.options;
    let proven = dirty
        .proven
        .chunks(PIN_BATCH_MAX)
        .map(|batch| (batch, options.room_ttl));
    let unproven = dirty
        .unproven
        .chunks(PIN_BATCH_MAX)
        .map(|batch| (batch, options.unproven_ttl()));

    let mut written = Ok(());
    for (batch, ttl) in proven.chain(unproven) {
        if written.is_ok() {
            written = write_batch(inner, batch, ttl).await;
        }
        if written.is_err() {
            inner.table.mark_dirty(batch);
        }
    }
    written
}

async fn write_batch(inner: &Inner, batch: &[PinUpdate], ttl: Duration) -> Result<(), StoreError> {
    let keeping = inner.store.keep(batch.to_vec(), inner.token(), ttl);
    let answer = inner.timeout(inner.options.write_timeout, keeping).await;
    let stored = answer.unwrap_or(Err(StoreError::Away(StoreDownReason::ResponseTimeout)))?;
    for (sent, stored) in batch.iter().zip(stored) {
        inner.table.adopt_kept(sent, stored);
    }
    Ok(())
}

async fn write_registry(inner: &Inner) -> Result<(), StoreError> {
    let token = inner.token();
    let ttl = inner.connections_ttl();
    let counts = inner.own_connections.lock().clone();
    let drains = inner.drains.lock().clone();
    let writing = async {
        inner.store.put_connections(counts, token, ttl).await?;
        inner.store.put_drains(drains, token, ttl).await
    };
    let written = inner.timeout(inner.options.write_timeout, writing).await;
    written.unwrap_or(Err(StoreError::Away(StoreDownReason::ResponseTimeout)))
}
