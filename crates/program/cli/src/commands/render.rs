//! `twinsite render`: generates configuration for related software from `cluster.toml` and, if
//! given, `node.toml`.

mod arguments;
mod config_js;
mod firewall;
mod input;
mod prometheus;
mod systemd;

pub(super) use arguments::RenderCommand;

use crate::error::{CliError, Exit};
use crate::output;
use input::{Fragment, RenderInput};
use std::fs;
use std::path::Path;

/// `twinsite render`.
pub(super) fn run(command: &RenderCommand) -> Result<Exit, CliError> {
    let known = RenderInput::read(command.source())?;
    let fragments = match command {
        RenderCommand::ConfigJs(of) => vec![config_js::render(&known, known.upstream(&of.name)?)?],
        RenderCommand::Firewall(of) => {
            let name = of.name.as_deref().map_or_else(|| known.local_name(), Ok)?;
            vec![firewall::render(&known, &known.host(name)?, of.managed)?]
        }
        RenderCommand::Systemd(of) => systemd::render(&known, &known.host(&of.name)?),
        RenderCommand::Prometheus(_) => vec![prometheus::render(&known)],
    };

    match &command.source().output {
        Some(folder) => write(folder, &fragments)?,
        None => {
            let alone = fragments.len() == 1;
            for Fragment { path, text } in &fragments {
                // Prefix each file with its path to separate the files.
                let head = if alone {
                    String::new()
                } else {
                    format!("# ---- {} ----\n", path.display())
                };
                output::line(&format!("{head}{}", text.trim_end()))?;
            }
        }
    }
    Ok(Exit::Done)
}

fn write(folder: &Path, fragments: &[Fragment]) -> Result<(), CliError> {
    for Fragment { path, text } in fragments {
        let path = folder.join(path.file_name().unwrap_or(path.as_os_str()));
        let failed = |source| CliError::Write {
            path: path.clone(),
            source,
        };
        fs::create_dir_all(folder).map_err(failed)?;
        fs::write(&path, text).map_err(failed)?;
        output::line(&path.display().to_string())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
