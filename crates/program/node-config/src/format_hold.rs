//! The *format hold*: a file with which the Debian package keeps the cluster at its format after an
//! upgrade, so that the previous version can still read the data.
//!
//! The file has one line: the version of the new package, and the end of the hold in seconds since
//! 1970.

use crate::config::NodeConfig;
use twinsite_model::WallTime;

/// The file beside `node.toml`.
const FILE: &str = "format-hold";

/// Returns the end of the hold, if the host has a hold for this version of the program.
pub fn end(config: &NodeConfig) -> Option<WallTime> {
    let text = std::fs::read_to_string(config.file.with_file_name(FILE)).ok()?;
    end_in(&text, env!("CARGO_PKG_VERSION"))
}

fn end_in(text: &str, own_version: &str) -> Option<WallTime> {
    let (package_version, seconds) = text.trim().split_once(' ')?;

    // A package's version may have a suffix, as in `0.19.0+1`.
    let version = package_version.split(['+', '-', '~']).next()?;
    if version != own_version {
        return None;
    }
    Some(WallTime(seconds.parse::<u64>().ok()?.checked_mul(1_000)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hold_counts_only_for_the_version_that_was_deployed() {
        for text in ["0.19.1 7\n", "0.19.1+2 7"] {
            assert_eq!(end_in(text, "0.19.1"), Some(WallTime(7_000)));
        }
        for text in ["0.19.10 7", "0.18.0 7", "0.19.1", "0.19.1 soon", ""] {
            assert_eq!(end_in(text, "0.19.1"), None);
        }
    }
}
