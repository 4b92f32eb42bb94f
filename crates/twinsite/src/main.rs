//! twinsite: a high-availability controller for services that run at two sites.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    let version = concat!(
        env!("CARGO_PKG_VERSION"),
        " (",
        env!("TWINSITE_COMMIT"),
        ")"
    );
    twinsite_cli::run(version, twinsite_cli::commands::run)
}
