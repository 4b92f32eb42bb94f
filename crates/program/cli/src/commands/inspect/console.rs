//! `twinsite console`: serves the cluster's page on loopback, with the rights of the client
//! certificate.

use crate::client_file::{self, ClientFile};
use crate::commands::arguments::ClientArguments;
use crate::error::{CliError, Exit};
use crate::output;
use crate::runtime::runtime;
use crate::signals::interrupted;
use clap::Args;
use serde_json::json;
use std::io::{self, Write};
use std::process::{Command, Stdio};
use tempfile::NamedTempFile;
use twinsite_console::ConsoleServer;

/// `console`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  twinsite console
  # On a server; connect with ssh -L 7104:127.0.0.1:7104
  twinsite console --port 7104 --no-open

The printed URL contains a secret. Anyone who can open that URL has the rights of your
certificate until the command ends.")]
pub struct ConsoleArguments {
    /// Connection options
    #[command(flatten)]
    pub client: ClientArguments,
    /// Port to listen on at 127.0.0.1 [default: any free port]
    #[arg(long)]
    pub port: Option<u16>,
    /// Only print the address; do not start a browser
    #[arg(long)]
    pub no_open: bool,
}

/// Serves the console until Ctrl-C.
pub(crate) fn run(arguments: &ConsoleArguments) -> Result<Exit, CliError> {
    let file = ClientFile::find(arguments.client.client.as_deref())?;
    file.principal()?; // an unusable certificate fails before a browser starts

    // The port and the browser must stay outside the network namespace of a lab.
    let server = bind(arguments.port.unwrap_or(0))?;
    let url = server.url();
    let has_display = ["DISPLAY", "WAYLAND_DISPLAY"]
        .iter()
        .any(|name| std::env::var_os(name).is_some());
    let _redirect = (has_display && !arguments.no_open).then(|| {
        open_browser(&url).inspect_err(|error| {
            anstream::eprintln!("cannot start xdg-open ({error}); open the address yourself");
        })
    });

    file.enter()?;
    if arguments.client.json {
        output::json(&json!({ "url": url }))?;
    } else {
        output::line(&format!(
            "The console of {} is at {url}\nCtrl-C ends it.",
            file.cluster
        ))?;
    }

    runtime()?.block_on(async {
        tokio::select! {
            error = serve(server, &file) => Err(error),
            () = interrupted() => Ok(Exit::Done),
        }
    })
}

/// Opens the console's port. Call it before entering a lab.
pub(crate) fn bind(port: u16) -> Result<ConsoleServer, CliError> {
    ConsoleServer::bind(port).map_err(|error| {
        CliError::Refused(format!(
            "the console cannot listen on 127.0.0.1:{port}: {error}; choose another --port"
        ))
    })
}

/// Serves the console. Returns only on failure.
pub(crate) async fn serve(server: ConsoleServer, file: &ClientFile) -> CliError {
    let (client, user) =
        match client_file::client(file).and_then(|client| Ok((client, file.principal()?))) {
            Ok(both) => both,
            Err(error) => return error,
        };
    let Err(source) = server.serve(client, user).await;
    CliError::System {
        what: "serve the console",
        source,
    }
}

/// Starts the browser on a private file that redirects to the page, because other users can read
/// command lines.
fn open_browser(url: &str) -> io::Result<NamedTempFile> {
    let mut file = tempfile::Builder::new()
        .prefix("twinsite-console-")
        .suffix(".html")
        .tempfile()?;
    writeln!(
        file,
        r#"<!doctype html><meta http-equiv="refresh" content="0;url={url}"><a href="{url}">twinsite</a>"#
    )?;

    let mut opener = Command::new("xdg-open");
    let mut opener = opener
        .arg(file.path())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    std::thread::spawn(move || opener.wait());
    Ok(file)
}
