//! Checks that this node can open a descriptor, and that its peer and API ports accept connections.
//!
//! Clients of the proxy cannot use the reserve of descriptors, so a full proxy is no such fault.

use crate::tasks::servers::incoming;
use rustix::io::Errno;
use std::fs::File;
use std::io;

/// Returns why this node accepts no new connections.
pub(super) fn problem() -> Option<String> {
    let failure = incoming::take_failure();
    let exhausted = File::open("/dev/null")
        .err()
        .filter(is_exhaustion)
        .map(|error| {
            format!(
                "no file descriptor is left ({error}): raise LimitNOFILE or `fs.file-max`, or \
                 restart the node"
            )
        });
    exhausted.or(failure)
}

/// Whether the process or the host has no descriptor left.
pub(super) fn is_exhaustion(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::MFILE | Errno::NFILE)
    )
}
