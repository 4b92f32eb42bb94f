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
use crate::files::write_atomically;
use crate::output;
use input::{Fragment, RenderInput};
use std::fs;
use std::path::Path;
use twinsite_model::UpstreamName;
use twinsite_node_config::config::HostConfig;

/// The files that `deploy` gives an instance.
pub(super) struct InstanceFiles {
    pub(super) name: UpstreamName,
    pub(super) config_js: String,
    pub(super) unit: String,
}

/// Returns the path at which `deploy` puts an instance's `config.js`. The server's user may not
/// enter /etc/twinsite.
pub(super) fn deployed_config_js(instance: &impl std::fmt::Display) -> String {
    format!("/etc/meeting/{instance}/config.js")
}

/// Renders the files of each instance on a host of the cluster's folder.
pub(super) fn instance_files(host: &HostConfig) -> Result<Vec<InstanceFiles>, CliError> {
    let known = RenderInput::of_host(host);
    let render = |instance| {
        let config_js = config_js::render(&known, instance)?.text;
        let unit = systemd::of_instance(&known, instance).swap_remove(0).text;
        Ok(InstanceFiles {
            name: instance.name.clone(),
            config_js,
            unit,
        })
    };
    let instances = host.spec.instances_at(&host.me);
    instances.into_iter().map(render).collect()
}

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

        // A `config.js` may have the cookie secret.
        let has_secret = path.ends_with("config.js");
        let mode = if has_secret { 0o640 } else { 0o644 };
        write_atomically(&path, text, mode).map_err(failed)?;
        output::line(&path.display().to_string())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
