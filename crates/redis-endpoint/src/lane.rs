//! The way to the server: one connection for each database, which all clients share. That costs the server less than a
//! connection for each of them, and a client notices nothing when it is cut.

use crate::Options;
use crate::counts::{Counts, Tally, add};
use crate::frame::Scanner;
use crate::greeting::greet;
use crate::memory::Memory;
use crate::queue::{Queue, Request};
use crate::route::Route;
use bytes::{Buf, BytesMut};
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use tokio::io::AsyncWrite;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tokio_util::io::poll_read_buf;
use twinsite_sessions::{RedisStream, Why};

/// The pause before the next attempt, at first and at most.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// How often a connection is looked at that should answer and does not.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Bytes that are read at once.
const READ_BYTES: usize = 64 * 1024;
/// The largest answer. A session has a few kilobytes.
const ANSWER_BYTES_MAX: usize = 64 * 1024 * 1024;
/// How long there must have been no server before what one said earlier is given again: a planned change takes less.
const STALE_AFTER: Duration = Duration::from_secs(2);
/// For how long refusals are passed on once one has lasted for three quarters of the patience.
const FRANK_FOR: Duration = Duration::from_secs(30);
/// Answers with which a server says that it does nothing now, but may soon, or that another one may.
const NOT_NOW: [&[u8]; 8] = [
    b"-READONLY",
    b"-LOADING",
    b"-MASTERDOWN",
    b"-NOREPLICAS",
    b"-CLUSTERDOWN",
    b"-TRYAGAIN",
    b"-BUSY ",
    b"-NOAUTH",
];

/// Why a connection is good for nothing any more.
enum Lost {
    Why(Why),
    /// The server does nothing now.
    NotNow(String),
    /// There is none to use.
    Nowhere(String),
    /// The right to use the server as the primary has ended, or another one is it.
    Permit,
}

impl Lost {
    fn text(&self) -> String {
        match self {
            Self::Why(why) => why.to_string(),
            Self::NotNow(said) => format!("it says {said}"),
            Self::Nowhere(why) => why.clone(),
            Self::Permit => "which server is primary is being decided".to_owned(),
        }
    }
}

/// The way of one database.
pub(crate) struct Lane {
    database: u8,
    options: Cell<Options>,
    queue: RefCell<Queue>,
    /// Told when a command comes and no other waits.
    begun: Notify,
    /// Since when there has been no server that answers, and why.
    away: RefCell<Option<(Instant, String)>>,
    /// Until when refusals are passed on.
    frank: Cell<Option<Instant>>,
    tally: Rc<Tally>,
    /// What servers have answered, if that is to be given again.
    memory: RefCell<Option<Memory>>,
}

impl Lane {
    pub(crate) fn start(
        database: u8,
        options: Options,
        tally: &Rc<Tally>,
        route: watch::Receiver<Route>,
    ) -> Rc<Self> {
        let lane = Rc::new(Self {
            database,
            options: Cell::new(options),
            queue: RefCell::default(),
            begun: Notify::new(),
            away: RefCell::new(Some((Instant::now(), Why::Starting.to_string()))),
            frank: Cell::new(None),
            tally: Rc::clone(tally),
            memory: RefCell::new(options.serve_stale.map(Memory::new)),
        });
        tokio::task::spawn_local(Rc::clone(&lane).recall());
        tokio::task::spawn_local(Rc::clone(&lane).run(route));
        tokio::task::spawn_local(Rc::clone(&lane).expire());
        lane
    }

    pub(crate) fn configure(&self, options: Options) {
        self.options.set(options);
        if let (Some(memory), Some(lasts)) = (&mut *self.memory.borrow_mut(), options.serve_stale) {
            memory.set_lifetime(lasts);
        }
        self.memory.borrow_mut().take_if(|_| options.serve_stale.is_none());
    }

    /// Starts the memory after a change of the options. It reads single commands, so earlier batches must have left the queue.
    fn start_memory(&self) {
        let mut memory = self.memory.borrow_mut();
        if memory.is_none() && self.remembers() && !self.queue.borrow().has_batches() {
            *memory = self.options.get().serve_stale.map(Memory::new);
        }
    }

    /// Adds how it stands.
    pub(crate) fn count(&self, counts: &mut Counts) {
        let queue = self.queue.borrow();
        counts.waiting += queue.len() as u64;
        counts.waiting_bytes += queue.bytes() as u64;
        let away = self.away.borrow().as_ref().map_or(Duration::ZERO, |(since, _)| since.elapsed());
        counts.away_ms = counts.away_ms.max(u64::try_from(away.as_millis()).unwrap_or(u64::MAX));
    }

    fn no_answer(&self, request: Request, why: &str) {
        add(&self.tally.unanswered, request.commands);
        request.answer(&no_answer(why));
    }

    /// Whether it is time to answer from memory.
    fn is_forsaken(&self) -> bool {
        let after = STALE_AFTER.min(self.options.get().patience / 2);
        self.away.borrow().as_ref().is_some_and(|(since, _)| since.elapsed() >= after)
    }

    /// Answers from memory what has begun to wait before that was time.
    async fn recall(self: Rc<Self>) {
        loop {
            sleep(LOOK_EVERY).await;
            if self.is_forsaken()
                && let Some(memory) = &*self.memory.borrow()
            {
                let recalled = self.queue.borrow_mut().recall(|message| memory.recall(message));
                add(&self.tally.stale, recalled.len());
                for (request, answer) in recalled {
                    request.answer(&answer);
                }
            }
        }
    }

    /// Whether each command is looked at, so that none may come together with others.
    pub(crate) fn remembers(&self) -> bool {
        self.options.get().serve_stale.is_some()
    }

    /// Takes commands in.
    pub(crate) fn submit(&self, request: Request) {
        self.start_memory();
        if let Some(memory) = &mut *self.memory.borrow_mut() {
            memory.sent(&request.message);
            if self.is_forsaken()
                && let Some(answer) = memory.recall(&request.message)
            {
                add(&self.tally.stale, 1);
                return request.answer(&answer);
            }
        }
        if let Some((since, why)) = &*self.away.borrow()
            && since.elapsed() >= self.options.get().patience
        {
            // Whoever asks now need not wait for what others waited for in vain.
            return self.no_answer(request, why);
        }
        let mut queue = self.queue.borrow_mut();
        // What has expired may still be in it, and nobody watches that.
        let is_first = queue.oldest().is_none();
        match queue.push(request, self.options.get().waiting_bytes_max) {
            Ok(()) if is_first => self.begun.notify_one(),
            Ok(()) => {}
            Err(request) => {
                drop(queue);
                self.no_answer(request, "too many commands wait");
            }
        }
    }

    /// Tells who has waited too long.
    async fn expire(self: Rc<Self>) {
        loop {
            let Some(came) = self.queue.borrow().oldest() else {
                self.begun.notified().await;
                continue;
            };
            let left = self.options.get().patience.saturating_sub(came.elapsed());
            if !left.is_zero() {
                // The patience may change meanwhile.
                sleep(left.min(LOOK_EVERY)).await;
                continue;
            }
            let why = self
                .away
                .borrow()
                .as_ref()
                .map_or_else(|| Why::ResponseTimeout.to_string(), |(_, why)| why.clone());
            let expired = self.queue.borrow_mut().expire(self.options.get().patience, &no_answer(&why));
            add(&self.tally.unanswered, expired);
        }
    }

    /// Connects, again and again, and talks.
    async fn run(self: Rc<Self>, mut route: watch::Receiver<Route>) {
        let mut pause = PAUSE_MIN;
        loop {
            let to = route.borrow_and_update().clone();
            if !to.permits(&to, self.options.get().clock) {
                self.lost(&Lost::Nowhere(to.why_not()));
                if route.changed().await.is_err() {
                    return; // nobody guides any more: the process ends
                }
                pause = PAUSE_MIN;
                continue;
            }
            let lost = match self.connect(&to).await {
                Ok(stream) => {
                    if let Some((since, _)) = self.away.take() {
                        let after = since.elapsed();
                        tracing::info!(database = self.database, %to, ?after, "Redis answers");
                    }
                    let (begun, lost) = (Instant::now(), self.hold(stream, &to, &mut route).await);
                    if begun.elapsed() > PAUSE_MAX {
                        pause = PAUSE_MIN;
                    }
                    lost
                }
                Err(lost) => lost,
            };
            self.lost(&lost);
            if matches!(lost, Lost::Permit) {
                pause = PAUSE_MIN;
            }
            let waited = sleep(pause.mul_f64(0.75 + fastrand::f64() / 2.0));
            tokio::select! {
                biased;
                () = goes_elsewhere(&mut route, &to) => pause = PAUSE_MIN,
                () = waited => pause = (2 * pause).min(PAUSE_MAX),
            }
        }
    }

    async fn connect(&self, to: &Route) -> Result<RedisStream, Lost> {
        let Route::To { server, under } = to else { return Err(Lost::Nowhere(to.why_not())) };
        let mut stream = server.connect().await.map_err(Lost::Why)?;
        let greeting = greet(&mut stream, server, self.database, under.is_some());
        match timeout(self.options.get().answer_within, greeting).await {
            Ok(Ok(())) => Ok(stream),
            Ok(Err(why)) => Err(Lost::Why(why)),
            Err(_) => Err(Lost::Why(Why::ResponseTimeout)),
        }
    }

    /// Talks until the connection is good for nothing any more.
    async fn hold(&self, stream: RedisStream, to: &Route, route: &mut watch::Receiver<Route>) -> Lost {
        let heard = Cell::new(Instant::now());
        let mut talk = Talk {
            lane: self,
            to,
            stream,
            route: route.clone(),
            heard: &heard,
            out: BytesMut::new(),
            is_flushed: true,
            input: BytesMut::new(),
            scanner: Scanner::of_answers(),
        };
        tokio::select! {
            biased;
            lost = poll_fn(|cx| talk.poll(cx)) => lost,
            () = goes_elsewhere(route, to) => Lost::Permit,
            () = self.falls_silent(&heard) => Lost::Why(Why::ResponseTimeout),
        }
    }

    /// Ends when the server has owed an answer for too long.
    async fn falls_silent(&self, heard: &Cell<Instant>) {
        loop {
            sleep(LOOK_EVERY).await;
            if !self.queue.borrow().is_awaiting() {
                heard.set(Instant::now());
            } else if heard.get().elapsed() > self.options.get().answer_within {
                return;
            }
        }
    }

    fn lost(&self, lost: &Lost) {
        let text = lost.text();
        {
            let mut away = self.away.borrow_mut();
            if away.as_ref().is_none_or(|(_, why)| *why != text) {
                tracing::warn!(database = self.database, why = %text, "Redis cannot be used; commands wait");
            }
            let since = away.as_ref().map_or_else(Instant::now, |(since, _)| *since);
            *away = Some((since, text));
        }
        let told = self.queue.borrow().told();
        let unknown = self.queue.borrow_mut().cut(matches!(lost, Lost::NotNow(_)));
        add(&self.tally.unknown, unknown.len());
        add(&self.tally.repeated, told - unknown.len());
        for request in unknown {
            request.answer(
                b"-ERR twinsite: the connection to Redis was lost; it is unknown whether this was done\r\n",
            );
        }
    }

    /// Whether this says that the server does nothing now, and is not to be passed on.
    fn refused(&self, answer: &[u8]) -> Result<(), Lost> {
        if answer[0] != b'-' || !NOT_NOW.iter().any(|word| answer.starts_with(word)) {
            return Ok(());
        }
        let now = Instant::now();
        let oldest = self.queue.borrow().oldest();
        let is_tired =
            oldest.is_some_and(|came| now.duration_since(came) >= self.options.get().patience / 4 * 3);
        if is_tired {
            self.frank.set(Some(now + FRANK_FOR));
        }
        if self.frank.get().is_some_and(|until| now < until) {
            return Ok(());
        }
        let said = answer.split(|byte| *byte == b' ').next().unwrap_or_default();
        Err(Lost::NotNow(String::from_utf8_lossy(said).trim_matches(['-', '\r', '\n']).to_owned()))
    }

    /// How many answers belong to commands that came together, and come next.
    fn awaited(&self) -> usize {
        self.queue.borrow().awaited().map_or(0, |request| request.commands)
    }

    /// Passes on answers to commands that came together.
    fn answered(&self, answers: &[u8], commands: usize) -> Result<(), Lost> {
        let mut queue = self.queue.borrow_mut();
        let request = queue.awaited().ok_or(Lost::Why(Why::Protocol))?;
        if let Some(memory) = &mut *self.memory.borrow_mut() {
            memory.answered(&request.message, answers);
        }
        queue.answered(answers, commands);
        add(&self.tally.answered, commands);
        Ok(())
    }
}

/// Ends when commands are to go another way. That a permit lasts longer than before changes nothing.
async fn goes_elsewhere(route: &mut watch::Receiver<Route>, to: &Route) {
    while route.changed().await.is_ok() {
        if !route.borrow_and_update().is_same_way(to) {
            return;
        }
    }
    std::future::pending::<()>().await; // nobody guides any more: the process ends
}

/// What a client is told when there is no answer. Asking again may help.
fn no_answer(why: &str) -> Vec<u8> {
    format!("-TRYAGAIN twinsite: no answer from Redis: {why}\r\n").into_bytes()
}

/// A connection in use.
struct Talk<'a> {
    lane: &'a Lane,
    /// The way that was taken.
    to: &'a Route,
    stream: RedisStream,
    route: watch::Receiver<Route>,
    /// When the server last said something.
    heard: &'a Cell<Instant>,
    out: BytesMut,
    /// Whether all that was written is on its way.
    is_flushed: bool,
    input: BytesMut,
    scanner: Scanner,
}

impl Talk<'_> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Lost> {
        self.lane.queue.borrow_mut().wake(cx.waker());
        if let Err(lost) = self.write(cx) {
            return Poll::Ready(lost);
        }
        match ready!(self.read(cx)) {
            Ok(()) => {
                // Clients take their answers first, and ask on while the server still writes.
                cx.waker().wake_by_ref();
                Poll::Pending
            }
            Err(lost) => Poll::Ready(lost),
        }
    }

    fn is_permitted(&self) -> bool {
        self.route.borrow().permits(self.to, self.lane.options.get().clock)
    }

    /// As much as the server takes.
    fn write(&mut self, cx: &mut Context<'_>) -> Result<(), Lost> {
        loop {
            if self.out.is_empty() && self.lane.queue.borrow().has_more() && !self.is_permitted() {
                return Err(Lost::Permit);
            }
            self.lane.queue.borrow_mut().gather(&mut self.out);
            if self.out.is_empty() {
                break;
            }
            match Pin::new(&mut self.stream).poll_write(cx, &self.out) {
                Poll::Ready(Ok(written)) if written > 0 => self.out.advance(written),
                Poll::Ready(_) => return Err(Lost::Why(Why::Closed)),
                Poll::Pending => return Ok(()),
            }
            self.is_flushed = false;
        }
        // TLS keeps the last piece until it is asked to send it.
        if !self.is_flushed {
            match Pin::new(&mut self.stream).poll_flush(cx) {
                Poll::Ready(Ok(())) => self.is_flushed = true,
                Poll::Ready(Err(_)) => return Err(Lost::Why(Why::Closed)),
                Poll::Pending => {}
            }
        }
        Ok(())
    }

    fn read(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Lost>> {
        if self.input.capacity() - self.input.len() < READ_BYTES / 4 {
            self.input.reserve(READ_BYTES);
        }
        match ready!(poll_read_buf(Pin::new(&mut self.stream), cx, &mut self.input)) {
            Ok(read) if read > 0 => {}
            _ => return Poll::Ready(Err(Lost::Why(Why::Closed))),
        }
        if !self.is_permitted() {
            return Poll::Ready(Err(Lost::Permit)); // see `Permit`
        }
        self.heard.set(Instant::now());
        Poll::Ready(self.answers())
    }

    /// Passes on all answers that are there.
    fn answers(&mut self) -> Result<(), Lost> {
        let (mut end, mut commands) = (0, 0);
        let all = loop {
            let length = match self.scanner.scan(&self.input[end..]) {
                Ok(Some(length)) => length,
                Ok(None) => break Ok(()),
                Err(_) => break Err(Lost::Why(Why::Protocol)),
            };
            if let Err(lost) = self.lane.refused(&self.input[end..end + length]) {
                break Err(lost);
            }
            (end, commands) = (end + length, commands + 1);
            if commands >= self.lane.awaited() {
                self.lane.answered(&self.input[..end], commands)?;
                self.input.advance(end);
                (end, commands) = (0, 0);
            }
        };
        if commands > 0 {
            self.lane.answered(&self.input[..end], commands)?;
            self.input.advance(end);
        }
        if self.input.len() > ANSWER_BYTES_MAX {
            // Asked for again it would be as large.
            self.lane.answered(b"-ERR twinsite: the answer is too large\r\n", 1)?;
            return Err(Lost::Why(Why::Protocol));
        }
        all
    }
}
