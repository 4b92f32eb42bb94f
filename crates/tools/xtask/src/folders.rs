//! The folders of the project, of its builds and of its tools.

use rustix::fs::StatVfsMountFlags;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The project's top folder.
pub fn root() -> PathBuf {
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR"));
    manifest.ancestors().nth(3).unwrap_or(manifest).to_owned()
}

/// Where cargo puts what it builds.
pub fn target() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root().join("target"), PathBuf::from)
}

/// Folder for the files of test clusters: in memory where possible, so that a test that copies much
/// does not delay the Raft log of another.
pub fn temporary_folder() -> PathBuf {
    const FREE_BYTES_MIN: u64 = 4 << 30;
    let memory = Path::new("/dev/shm");
    let is_usable = rustix::fs::statvfs(memory).is_ok_and(|about| {
        about.f_bavail * about.f_frsize >= FREE_BYTES_MIN
            && !about.f_flag.contains(StatVfsMountFlags::NOEXEC)
    });
    if is_usable {
        memory.to_owned()
    } else {
        std::env::temp_dir()
    }
}

/// Folder of cargo's downloads.
pub fn cargo_home() -> PathBuf {
    std::env::var_os("CARGO_HOME").map_or_else(
        || std::env::home_dir().unwrap_or_default().join(".cargo"),
        PathBuf::from,
    )
}

pub(crate) fn folder() -> PathBuf {
    target().join("tools")
}

pub(crate) fn unpacked_root() -> PathBuf {
    folder().join("root")
}

/// Returns the place of a fetched Node.js.
pub(crate) fn nodejs() -> PathBuf {
    folder().join("nodejs")
}

/// Returns the folders with programs. An ordinary user's `PATH` lacks `sbin`. A fetched Node.js
/// replaces an older one.
pub(crate) fn search_path() -> Vec<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let last = ["/usr/sbin".into(), "/sbin".into(), folder().join("bin")];
    [nodejs().join("bin")]
        .into_iter()
        .chain(std::env::split_paths(&path))
        .chain(last)
        .collect()
}

/// Lets a child find the fetched programs and files.
pub fn offer_to(command: &mut Command) {
    command.envs(std::env::join_paths(search_path()).map(|path| ("PATH", path)));
    command.env("TWINSITE_TOOLS", unpacked_root());
}
