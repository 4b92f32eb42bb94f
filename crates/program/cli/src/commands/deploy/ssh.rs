//! A connection to a host through the system's `ssh`. The operator logs in once for each host, and
//! all commands share that connection.

use super::script::Script;
use crate::commands::confirm;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{IpAddr, Ipv4Addr};
use std::process::{Child, Command, Output, Stdio};
use tempfile::TempDir;
use twinsite_model::spec::NodeSpec;

/// Prints the user's id and the connection's addresses. It then keeps the connection open until its
/// input ends, which also happens if this process is killed.
const GREETING: &str = r#"sh -c 'echo; echo "twinsite-login $(id -u) $SSH_CONNECTION"; exec cat'"#;
/// Stores its input as the package to install.
const UPLOAD: &str = "sh -c 'mkdir -p -m 700 /var/lib/twinsite-deploy \
                      && cat > /var/lib/twinsite-deploy/package.deb'";
/// Exit code of `ssh` for a failure of its own.
const CONNECTION_FAILED: i32 = 255;
/// Number of lines from the end of an error output that a message shows.
const ERROR_LINES: usize = 4;

pub(super) struct Connection {
    pub(super) node: NodeSpec,
    /// The loopback address at which `ssh` forwards the node's API port.
    pub(super) tunnel: IpAddr,
    /// The port of the host's SSH server.
    pub(super) port: u16,
    user: Option<String>,
    needs_sudo: bool,
    master: Option<Child>,
    /// Holds the control socket and the master's error output.
    directory: TempDir,
}

impl Connection {
    /// Logs in, and checks that the user can act as root.
    pub(super) fn open(node: &NodeSpec, user: Option<&str>) -> Result<Self, String> {
        // A socket's path must be short, which `TMPDIR` may not be.
        let directory = tempfile::tempdir_in("/tmp").map_err(|error| format!("/tmp: {error}"))?;
        let random = getrandom::u32().map_err(|error| error.to_string())?;
        let [_, second, third, _] = random.to_be_bytes();
        let mut this = Self {
            node: node.clone(),
            tunnel: Ipv4Addr::new(127, second, third, 71).into(),
            port: 22,
            user: user.map(str::to_owned),
            needs_sudo: false,
            master: None,
            directory,
        };

        let greeting = this.start_master().map_err(|error| cannot_start(&error))?;
        let greeting = greeting.map_err(|output| this.login_error(output))?;
        let words: Vec<_> = greeting.split_whitespace().collect();
        this.needs_sudo = words.first() != Some(&"0");
        if let Some(Ok(port)) = words.get(4).map(|port| port.parse()) {
            this.port = port;
        }

        if this.needs_sudo {
            this.run(&Script::default()).map_err(|error| {
                format!(
                    "the user cannot act as root ({error}); allow sudo without a password \
                     (NOPASSWD), or add --user root"
                )
            })?;
        }
        Ok(this)
    }

    /// Starts the shared connection. Returns the host's greeting, or its output if the login fails.
    fn start_master(&mut self) -> io::Result<Result<String, Vec<u8>>> {
        let api = self.node.api;
        let forward = format!("{}:{}:{api}", self.tunnel, api.port());
        let mut options = vec!["-oControlMaster=yes", "-oControlPersist=no"];
        options.extend(["-oExitOnForwardFailure=no", "-L", &forward]);
        if !confirm::is_interactive() {
            options.push("-oBatchMode=yes");
        }

        let mut command = self.ssh(&options, GREETING);
        command.stderr(File::create(self.directory.path().join("errors"))?);
        let master = self.master.insert(command.spawn()?);

        // A login script may print text of its own.
        let lines = master.stdout.iter_mut();
        let lines = lines.flat_map(|output| BufReader::new(output).split(b'\n'));
        let mut output = Vec::new();
        for line in lines.map_while(Result::ok) {
            if let Some(words) = line.strip_prefix(b"twinsite-login ") {
                return Ok(Ok(String::from_utf8_lossy(words).into_owned()));
            }
            output.extend(line.into_iter().chain([b'\n']));
        }

        master.wait()?;
        Ok(Err(output))
    }

    /// A cloud image refuses root on its standard output, and names the right user there.
    fn login_error(&self, mut output: Vec<u8>) -> String {
        output.extend(std::fs::read(self.directory.path().join("errors")).unwrap_or_default());
        let user = self.user.as_ref().map(|user| format!("{user}@"));
        format!(
            "cannot log in ({}); make `ssh {}{}` work without a question, and run this again",
            last_lines(&output),
            user.unwrap_or_default(),
            self.node.peer.ip()
        )
    }

    /// Runs a script as root, and returns its output. The script travels as input, so that no
    /// command line shows its secrets.
    pub(super) fn run(&self, script: &Script) -> Result<String, String> {
        let run = || {
            let mut child = self.as_root("sh -s").spawn()?;
            if let Some(mut input) = child.stdin.take() {
                // If the host does not read the script, the exit code tells why.
                input.write_all(script.text().as_bytes()).ok();
            }
            child.wait_with_output()
        };
        result_of(run())
    }

    /// Copies a package to the host.
    pub(super) fn upload(&self, package: File) -> Result<(), String> {
        result_of(self.as_root(UPLOAD).stdin(package).output()).map(drop)
    }

    fn as_root(&self, command: &str) -> Command {
        let sudo = if self.needs_sudo { "sudo -n " } else { "" };
        let options = ["-oControlMaster=no", "-oBatchMode=yes"];
        self.ssh(&options, &format!("{sudo}{command}"))
    }

    fn ssh(&self, options: &[&str], remote_command: &str) -> Command {
        let mut command = Command::new("ssh");
        command.args(["-T", "-oRemoteCommand=none"]);
        command.args(["-oConnectTimeout=10", "-oServerAliveInterval=15"]);
        command.arg("-S").arg(self.directory.path().join("control"));
        command.args(options);
        if let Some(user) = &self.user {
            command.args(["-l", user]);
        }
        command.args(["--", &self.node.peer.ip().to_string(), remote_command]);

        command.stdin(Stdio::piped());
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Some(master) = &mut self.master {
            // An error means that the process has already exited.
            master.kill().and_then(|()| master.wait()).ok();
        }
    }
}

fn result_of(output: io::Result<Output>) -> Result<String, String> {
    let output = output.map_err(|error| cannot_start(&error))?;
    match output.status.code() {
        Some(0) => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        Some(CONNECTION_FAILED) | None => Err("the SSH connection was lost".to_owned()),
        Some(code) if output.stderr.is_empty() => Err(format!("exit code {code}")),
        Some(_) => Err(last_lines(&output.stderr)),
    }
}

fn cannot_start(error: &io::Error) -> String {
    format!("cannot run ssh: {error}; install OpenSSH's client on this machine")
}

/// Joins the last lines of an error output into one line.
fn last_lines(output: &[u8]) -> String {
    let text = String::from_utf8_lossy(output);
    let lines = text.lines().map(str::trim);
    let lines: Vec<_> = lines.filter(|line| !line.is_empty()).collect();
    lines[lines.len().saturating_sub(ERROR_LINES)..].join("; ")
}
