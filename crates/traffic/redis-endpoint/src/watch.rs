//! A client's watch: from its first `WATCH` to `EXEC`, `DISCARD` or `UNWATCH`.
//!
//! Redis forgets a watch with its connection. The endpoint then cannot know whether a key has
//! changed, so the transaction gets an error. A conflict would be a lie, which some clients read as
//! "another client has done this already".

use std::cell::Cell;
use std::rc::Rc;

/// The reply to `EXEC` after the watch was lost.
pub(crate) const WATCH_LOST: &[u8] = b"-TRYAGAIN twinsite: the connection to Redis that watched \
    the keys was lost; the transaction was not run\r\n";

/// One watch. Clones are equal, and share its state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Watch(Rc<Cell<Progress>>);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Progress {
    /// No `WATCH` has a reply yet, so the next server can begin the watch anew.
    #[default]
    Requested,
    Confirmed,
    Lost,
}

impl PartialEq for Watch {
    fn eq(&self, other: &Self) -> bool {
        Rc::ptr_eq(&self.0, &other.0)
    }
}

impl Watch {
    /// Records that a server has answered a `WATCH`.
    pub(crate) fn confirm(&self) {
        if self.0.get() == Progress::Requested {
            self.0.set(Progress::Confirmed);
        }
    }

    /// Records that the server has forgotten the watch.
    pub(crate) fn forget(&self) {
        if self.0.get() == Progress::Confirmed {
            self.0.set(Progress::Lost);
        }
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.0.get() == Progress::Lost
    }
}

/// The relation of a request to its client's watch.
pub(crate) enum WatchStep<'a> {
    /// `WATCH`.
    Extend(&'a Watch),
    /// A transaction, with the watch on which it depends.
    Execute(Option<&'a Watch>),
    /// `UNWATCH`.
    End,
}

/// Keeps new watches from beginning, shortly before a planned change of the primary. All
/// connections share it.
#[derive(Debug, Default)]
pub(crate) struct WatchGate(Cell<bool>);

/// Opens the gate when it is dropped.
pub(crate) struct ClosedGate<'a>(&'a WatchGate);

impl WatchGate {
    pub(crate) fn close(&self) -> ClosedGate<'_> {
        self.0.set(true);
        ClosedGate(self)
    }

    pub(crate) const fn is_closed(&self) -> bool {
        self.0.get()
    }
}

impl Drop for ClosedGate<'_> {
    fn drop(&mut self) {
        self.0.0.set(false);
    }
}
