//! twinsite: a high-availability controller for services that run at two sites.

fn main() -> std::process::ExitCode {
    twinsite_cli::run(twinsite_cli::commands::run)
}
