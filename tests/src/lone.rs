//! A single node without a cluster, for tests of its error messages.

use crate::{CommandOutput, client_file, program, retry, run};
use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;
use twinsite_drill::scenario::topology::{ClusterShape, StoreChoice};
use twinsite_lab::layout::Layout;
use twinsite_lab::process::LoopbackBlock;
use twinsite_model::{PersonName, Profile, Role};
use twinsite_pki::CertificateAuthority;

/// The files of one stopped node, which a test can corrupt before running it.
pub struct LoneNode {
    pub folder: tempfile::TempDir,
    /// The layout that the files follow.
    pub layout: Layout,
    /// Keeps other tests off the loopback addresses of the layout.
    _block: LoopbackBlock,
}

impl LoneNode {
    /// Writes valid files for the first node of a standard cluster.
    pub fn standard() -> Self {
        Self::of(|block| {
            Layout::paired(
                block,
                Profile::Lan,
                &ClusterShape::default(),
                StoreChoice::Embedded,
            )
        })
    }

    /// Writes valid files for a cluster of one node and one instance.
    pub fn single(profile: Profile) -> Self {
        Self::of(|block| {
            let mut layout = Layout::paired(
                block,
                profile,
                &ClusterShape::default(),
                StoreChoice::Embedded,
            );
            layout.nodes.truncate(1);
            layout.instances.truncate(1);
            layout
        })
    }

    /// Writes valid files for the first node of a layout in a free block of addresses.
    pub fn of(layout: impl FnOnce(u8) -> Layout) -> Self {
        let block = LoopbackBlock::claim().unwrap_or_else(|error| panic!("{error}"));
        let layout = layout(block.number());
        let folder = tempfile::tempdir().unwrap_or_else(|error| panic!("{error}"));
        let authority =
            CertificateAuthority::new(&layout.cluster).unwrap_or_else(|error| panic!("{error}"));
        let this = Self {
            folder,
            layout,
            _block: block,
        };

        let node = &this.layout.nodes[0];
        let identity = authority.node(node.id, &this.layout.addresses_of(node));
        let identity = identity.unwrap_or_else(|error| panic!("{error}"));
        this.write("cluster.toml", &toml(&this.layout));
        this.write("ca.pem", authority.pem());
        this.write("node.pem", &identity.certificate);
        this.write("node.key", &identity.key);

        let name = PersonName::new("admin").unwrap_or_else(|error| panic!("{error}"));
        let operator = authority
            .person(Role::Admin, &name)
            .unwrap_or_else(|error| panic!("{error}"));
        this.write("operator.pem", &operator.certificate);
        this.write("operator.key", &operator.key);
        this.write(
            "client.toml",
            &client_file(&this.layout, &this.layout.nodes[..1]),
        );
        this.write_node("data");
        this
    }

    /// Writes `node.toml` with this data directory.
    pub fn write_node(&self, data: &str) {
        let name = &self.layout.nodes[0].name;
        self.write(
            "node.toml",
            &format!(
                "node = \"{name}\"\n\
                 cluster_file = \"cluster.toml\"\n\
                 bootstrap = true\n\
                 data = \"{data}\"\n\n\
                 [tls]\n\
                 ca = \"ca.pem\"\n\
                 cert = \"node.pem\"\n\
                 key = \"node.key\"\n\n\
                 [lab]\n\
                 exit_with_stdin = false\n"
            ),
        );
    }

    /// Writes a file of the folder.
    ///
    /// # Panics
    /// If it cannot be written.
    pub fn write(&self, file: &str, text: &str) {
        fs::write(self.path(file), text).unwrap_or_else(|error| panic!("{file}: {error}"));
    }

    /// Reads a file of the folder.
    ///
    /// # Panics
    /// If it cannot be read.
    pub fn read(&self, file: &str) -> String {
        fs::read_to_string(self.path(file)).unwrap_or_else(|error| panic!("{file}: {error}"))
    }

    /// Replaces text in a file.
    ///
    /// # Panics
    /// If the text is missing.
    pub fn replace(&self, file: &str, old: &str, new: &str) {
        let text = self.read(file);
        assert!(text.contains(old), "{file} does not hold {old:?}: {text}");
        self.write(file, &text.replacen(old, new, 1));
    }

    pub fn path(&self, file: &str) -> PathBuf {
        self.folder.path().join(file)
    }

    /// Runs the node, which is expected to exit unprompted.
    pub fn run(&self) -> CommandOutput {
        run(&[
            "node",
            "--config",
            &self.path("node.toml").display().to_string(),
        ])
    }

    /// Starts `twinsite COMMAND` with this node's files.
    ///
    /// # Panics
    /// If it cannot be started.
    pub fn spawn(&self, command: &str) -> Child {
        let mut child = Command::new(program());
        child
            .args([command, "--config"])
            .arg(self.path("node.toml"))
            .env("RUST_LOG", "error");
        child.spawn().unwrap_or_else(|error| panic!("{error}"))
    }

    /// Waits until the node's API can be reached.
    ///
    /// # Panics
    /// If that does not happen in time.
    pub fn wait_until_listening(&self) {
        let api = self.layout.api(&self.layout.nodes[0]);
        retry("the API port", Duration::from_secs(20), || {
            std::net::TcpStream::connect(api)
        });
    }

    /// Starts the node and shuts it down, so that it has a data directory. Returns its exit code.
    pub fn start_and_stop(&self) -> i32 {
        let mut guardian = self.spawn("guardian");
        let mut process = self.spawn("node");
        self.wait_until_listening();
        let code = Self::end(&mut process);
        Self::end(&mut guardian);
        code
    }

    /// Terminates a process and returns its exit code.
    ///
    /// # Panics
    /// If waiting for it fails.
    pub fn end(child: &mut Child) -> i32 {
        let pid = rustix::process::Pid::from_child(child);
        // An error means that it has already exited.
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).ok();
        child
            .wait()
            .unwrap_or_else(|error| panic!("{error}"))
            .code()
            .unwrap_or(-1)
    }
}

fn toml(layout: &Layout) -> String {
    toml::to_string(&layout.spec()).unwrap_or_else(|error| panic!("{error}"))
}
