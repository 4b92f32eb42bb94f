//! Drills: a fault, on purpose, with guards, clients, measurements and a report. See `OVERVIEW.md`.

pub mod archive;
pub mod audit;
mod check;
pub mod client;
pub mod engine;
pub mod live;
pub mod persistent_lab;
pub mod random;
pub mod scenario;
mod time;

/// Records a check that cannot run here, for the summary of `cargo xtask test`.
#[cfg(test)]
pub(crate) fn left_out(what: &str) {
    let Some(path) = std::env::var_os("TWINSITE_LEFT_OUT") else {
        eprintln!("left out: {what}");
        return;
    };
    let file = std::fs::OpenOptions::new().create(true).append(true).open(path);
    std::io::Write::write_all(&mut file.unwrap(), format!("{what}\n").as_bytes()).unwrap();
}
