//! A cluster on one machine: processes, network, clients and measurements. See `OVERVIEW.md`.

pub mod lab;
pub mod layout;
pub mod load;
pub mod measure;
pub mod meeting;
pub mod process;
pub mod provider;
pub mod provider_plan;
pub mod wan;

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
