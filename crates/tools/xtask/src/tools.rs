//! Fetches missing programs into `target/tools`. Children find them there by `PATH` and
//! `TWINSITE_TOOLS`.

use crate::error::TaskError;
use crate::folders::{folder, nodejs, search_path, unpacked_root};
use crate::run::{cargo, make_folder, output, run, write};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Name and version of cargo-deny.
pub const CARGO_DENY: (&str, &str) = ("cargo-deny", "0.19");
/// Name and version of cargo-fuzz.
pub const CARGO_FUZZ: (&str, &str) = ("cargo-fuzz", "0.13");
/// Name and version of cargo-nextest.
pub const CARGO_NEXTEST: (&str, &str) = ("cargo-nextest", "0.9");

/// The oldest major version of Node.js that the tests' packages support. Debian 12 has 18.
const NODEJS_MIN: u32 = 20;
/// The versions that replace an older Node.js and its npm.
const NODEJS: &str = "20.20.2";
const NPM: &str = "10.9.2";

/// Debian packages that work without an installation. Every package that has a service is among
/// them.
const UNPACKABLE: [&str; 15] = [
    "caddy",
    "coturn",
    "haproxy",
    "jq",
    "keepalived",
    "libfaketime",
    "libnginx-mod-stream",
    "nftables",
    "nginx",
    "openssh-sftp-server",
    "pebble",
    "prometheus",
    "redis-server",
    "redis-tools",
    "stress",
];

/// Whether a program, or a file with an absolute path, is installed or fetched.
pub fn found(name: &str) -> bool {
    search_path()
        .iter()
        .any(|folder| folder.join(name).is_file())
        || unpacked_root().join(name.trim_start_matches('/')).is_file()
}

/// Fetches a subcommand of cargo if it is missing.
pub fn ensure_cargo_tool((name, version): (&str, &str)) -> Result<(), TaskError> {
    if found(name) {
        return Ok(());
    }

    anstream::println!("fetching {name} into {}", folder().display());
    // A ready program saves minutes of compilation.
    let prefix = folder().join(name);
    if fetch_from_conda(&prefix, &format!("{name}={version}")) {
        return add_launcher(&prefix.join("bin").join(name));
    }

    let mut install = cargo(&[
        "install",
        "--locked",
        "--debug",
        name,
        "--version",
        &format!("^{version}"),
        "--root",
    ]);
    run(install
        .arg(folder())
        .env("CARGO_PROFILE_DEV_DEBUG", "false"))
    .map(drop)
}

/// Installs a package of conda-forge below `prefix`, if this machine has micromamba.
fn fetch_from_conda(prefix: &Path, package: &str) -> bool {
    let mut conda = Command::new("micromamba");
    conda.args([
        "create",
        "--yes",
        "--quiet",
        "--override-channels",
        "--channel",
        "conda-forge",
        "--prefix",
    ]);
    found("micromamba") && run(conda.arg(prefix).arg(package)).is_ok()
}

/// Fetches Node.js and npm, unless this machine's are new enough. Returns the reason on failure.
pub fn ensure_nodejs() -> Result<(), String> {
    let is_usable = || {
        let major =
            output(Command::new("node").args(["--print", "parseInt(process.versions.node)"]));
        major.and_then(|major| major.parse().ok()) >= Some(NODEJS_MIN) && found("npm")
    };
    if is_usable() {
        return Ok(());
    }

    anstream::println!("fetching Node.js {NODEJS} into {}", nodejs().display());
    // Without micromamba, the npm of Debian fetches both.
    if !fetch_from_conda(&nodejs(), &format!("nodejs={NODEJS}")) && ensure("npm", "npm") {
        let processor = if std::env::consts::ARCH == "aarch64" {
            "arm64"
        } else {
            "x64"
        };

        let mut npm = Command::new("npm");
        npm.args([
            "install",
            "--global",
            "--ignore-scripts",
            "--no-audit",
            "--no-fund",
            "--prefix",
        ])
        .arg(nodejs());
        run(npm.args([
            format!("node-linux-{processor}@{NODEJS}"),
            format!("npm@{NPM}"),
        ]))
        .map_err(|error| error.to_string())?;
    }

    is_usable()
        .then_some(())
        .ok_or_else(|| format!("install Node.js {NODEJS_MIN} or later, with npm"))
}

/// Returns whether `program` is available, after fetching its Debian package if necessary.
pub fn ensure(program: &str, package: &str) -> bool {
    ensure_all(&[(program, package)])
}

/// Like [`ensure`] for several programs. Names each package that stays missing.
pub fn ensure_all(wanted: &[(&str, &str)]) -> bool {
    let missing = || {
        wanted
            .iter()
            .filter(|(program, _)| !found(program))
            .map(|(_, package)| *package)
    };

    if found("apt-get") {
        let (unpackable, others): (Vec<_>, Vec<_>) =
            missing().partition(|package| UNPACKABLE.contains(package));
        for error in [install(&others), unpack(&unpackable)]
            .into_iter()
            .filter_map(Result::err)
        {
            anstream::eprintln!("xtask: {error}");
        }
    }

    let packages = missing().collect::<Vec<_>>().join(" ");
    if !packages.is_empty() {
        anstream::println!("missing Debian packages: as root, run `apt-get install {packages}`");
    }
    packages.is_empty()
}

fn apt(arguments: &[&str]) -> Command {
    let mut command = Command::new("apt-get");
    command
        .env("DEBIAN_FRONTEND", "noninteractive")
        .args(["--yes", "--quiet"])
        .args(arguments);
    command
}

fn install(packages: &[&str]) -> Result<(), TaskError> {
    if packages.is_empty() || !rustix::process::geteuid().is_root() {
        return Ok(());
    }

    anstream::println!(
        "installing on this machine, because they cannot be unpacked: {}",
        packages.join(" ")
    );
    run(&mut apt(&["update"]))?;

    // At this run level, no dependency starts a service.
    run(apt(&["install", "--no-install-recommends"])
        .env("RUNLEVEL", "1")
        .args(packages))
    .map(drop)
}

/// Unpacks packages with the dependencies that this machine lacks. Needs no root, and runs no
/// script of a package.
fn unpack(packages: &[&str]) -> Result<(), TaskError> {
    if packages.is_empty() {
        return Ok(());
    }

    anstream::println!(
        "unpacking below {}: {}",
        folder().display(),
        packages.join(" ")
    );

    let state = folder().join("apt");
    for part in ["lists/partial", "archives/partial"] {
        make_folder(&state.join(part))?;
    }

    let options = [
        format!("-oDir::State::Lists={}/lists", state.display()),
        format!("-oDir::Cache={}", state.display()),
        "-oDebug::NoLocking=1".to_owned(),
    ];
    run(apt(&["update"]).args(&options))?;
    run(
        apt(&["install", "--download-only", "--no-install-recommends"])
            .args(&options)
            .args(packages),
    )?;

    for archive in
        files_in(&state.join("archives")).filter(|file| file.extension() == Some("deb".as_ref()))
    {
        run(Command::new("dpkg-deb")
            .arg("--extract")
            .arg(archive)
            .arg(unpacked_root()))?;
    }

    let folders = ["bin", "sbin", "usr/bin", "usr/sbin"].map(|folder| unpacked_root().join(folder));
    folders
        .iter()
        .flat_map(|folder| files_in(folder))
        .try_for_each(|program| add_launcher(&program))
}

fn files_in(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| path.is_file())
}

/// Puts a script on the search path that starts a program with the unpacked libraries. Other
/// programs do not see those.
fn add_launcher(program: &Path) -> Result<(), TaskError> {
    let quoted = |path: &Path| format!("'{}'", path.display().to_string().replace('\'', r"'\''"));
    let libraries = ["lib", "usr/lib"].map(|folder| {
        quoted(&unpacked_root().join(format!("{folder}/{}-linux-gnu", std::env::consts::ARCH)))
    });
    let path = folder()
        .join("bin")
        .join(program.file_name().unwrap_or_default());
    make_folder(&folder().join("bin"))?;

    write(
        &path,
        &format!(
            "#!/bin/sh\nexport LD_LIBRARY_PATH={}\nexec {} \"$@\"\n",
            libraries.join(":"),
            quoted(program)
        ),
    )?;
    fs::set_permissions(&path, Permissions::from_mode(0o755))
        .map_err(|source| TaskError::File { path, source })
}
