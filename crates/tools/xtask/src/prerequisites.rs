//! The tests' prerequisites other than Rust.

use crate::error::TaskError;
use crate::folders::{root, target};
use crate::run::{build, make_folder, output, run};
use crate::tools::{ensure, ensure_all, ensure_nodejs};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

/// The Debian release in which the package is tested.
const DEBIAN: &str = "bookworm";
/// Packages beyond the essential ones: a service manager, the tool that lists and clears kernel
/// rules, and Ansible's dependencies; Redis without its service, and an HTTPS client; the login of
/// `twinsite deploy`; the tools that every server has.
const DEBIAN_PACKAGES: [&str; 12] = [
    "systemd",
    "systemd-sysv",
    "ca-certificates",
    "nftables",
    "python3",
    "python3-apt",
    "redis-tools",
    "curl",
    "openssh-server",
    "sudo",
    "iproute2",
    "dbus",
];
/// Gives the root a package source of its own, because the tests' hosts have no internet.
const LOCAL_SOURCE_HOOK: &str = r#"--customize-hook=set -e
mkdir -p "$1/srv/packages/partial"
cd "$1/srv/packages"
APT_CONFIG=$MMDEBSTRAP_APT_CONFIG apt-get install --yes --download-only --no-install-recommends \
  -o Dir::Cache::archives="$PWD" -o Dir::State::status="$1/var/lib/dpkg/status" \
  redis-server ufw firewalld
dpkg-scanpackages . > Packages"#;

/// The commit of version 0.19.0, from which the tests upgrade.
const PREVIOUS_RELEASE: &str = "688e18c3a13d54c207dc00c5948be7d32e600818";

/// Something that a test needs besides Rust and the program.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// A program or a file, and the Debian package that has it.
    Debian(&'static str, &'static str),
    NodeJs,
    /// The locked npm packages of this folder in `tests`.
    Npm(&'static str),
    PythonGrpc,
    PythonRedis,
    /// mediasoup with its worker.
    MediaWorker,
    /// A minimal Debian root, and the tools for packaging.
    DebianRoot,
    /// The program `twinsite-tools`.
    SecondProgram,
    /// The package of [`PREVIOUS_RELEASE`].
    PreviousPackage,
    /// The kernel, the shell and the program of a virtual machine.
    GuestKit,
}

/// Fetches what is missing. A test that still misses its tool is skipped, which fails under `CI`.
pub fn fetch(needs: &BTreeSet<Need>) -> Result<(), TaskError> {
    let packages = needs.iter().filter_map(|need| match need {
        Need::Debian(program, package) => Some((*program, *package)),
        _ => None,
    });
    ensure_all(&packages.collect::<Vec<_>>());

    if needs.contains(&Need::SecondProgram) {
        run(build().arg("--bin=twinsite-tools"))?;
    }

    for need in needs {
        let fetched = match need {
            Need::Debian(..) | Need::SecondProgram => continue,
            Need::NodeJs => ensure_nodejs(),
            Need::Npm(folder) => npm_packages(folder),
            Need::PythonGrpc => python_requirements("api-clients"),
            Need::PythonRedis => python_redis(),
            Need::MediaWorker => media_worker(),
            Need::DebianRoot => debian_root(),
            Need::PreviousPackage => previous_package().map_err(|error| error.to_string()),
            Need::GuestKit => guest_kit().map_err(|error| error.to_string()),
        };
        if let Err(why) = fetched {
            anstream::println!("some tests will be skipped: {why}");
        }
    }
    Ok(())
}

/// Builds the previous release from the repository's history, as `target/previous/twinsite.deb`.
fn previous_package() -> Result<(), TaskError> {
    let folder = target().join("previous");
    if folder.join("twinsite.deb").exists() {
        return Ok(());
    }

    let source = folder.join("source");
    make_folder(&source)?;
    run(Command::new("git")
        .args(["archive", PREVIOUS_RELEASE, "--output"])
        .arg(source.join("source.tar"))
        .current_dir(root()))?;

    let script = "tar --extract --file source.tar
        cargo build --bin twinsite --bin xtask
        target/debug/xtask package --program target/debug/twinsite --to \"$PWD/built\"
        mv built/twinsite_*.deb ../twinsite.deb
        rm --recursive \"$PWD\"";
    run(Command::new("sh")
        .args(["-ec", script])
        .env("CARGO_TARGET_DIR", source.join("target"))
        .env("DPKG_DEB_COMPRESSOR_TYPE", "gzip")
        .current_dir(source))
    .map(drop)
}

/// Fills `target/guest`. The packages are only unpacked, so that this machine keeps its own kernel.
/// The program is optimised, because the guest's processor is emulated.
fn guest_kit() -> Result<(), TaskError> {
    let folder = target().join("guest");
    make_folder(&folder)?;
    run(build().args(["--release", "--bin=twinsite"]))?;

    let script = r#"cp ../release/twinsite .
        [ ! -d boot ] || exit 0
        kernel=$(apt-cache depends linux-image-cloud-amd64 | sed -n 's/.*Depends: //p')
        apt-get download busybox-static $kernel
        for package in *.deb; do dpkg-deb --extract "$package" . && rm "$package"; done"#;
    run(Command::new("sh").args(["-ec", script]).current_dir(folder)).map(drop)
}

/// Installs mediasoup with its worker. The first run on a machine compiles it.
fn media_worker() -> Result<(), String> {
    npm_packages("media")?;
    ensure_all(&[
        ("g++", "g++"),
        ("make", "make"),
        ("pkg-config", "pkg-config"),
        ("/usr/include/openssl/ssl.h", "libssl-dev"),
        ("/usr/include/uv.h", "libuv1-dev"),
        ("/usr/include/srtp2/srtp.h", "libsrtp2-dev"),
        ("/usr/include/usrsctp.h", "libusrsctp-dev"),
        ("/usr/include/absl/base/config.h", "libabsl-dev"),
        ("/usr/include/nlohmann/json.hpp", "nlohmann-json3-dev"),
    ]);

    let mut build = Command::new("node");
    build
        .arg(root().join("tests/media/build-worker.mjs"))
        .current_dir(target().join("media"));
    run(&mut build).map(drop).map_err(|error| error.to_string())
}

/// Installs the `requirements.txt` of a folder in `tests`. Returns the reason on failure.
pub fn python_requirements(name: &str) -> Result<(), String> {
    python_packages(name, "requirements.txt", |folder, list| {
        pip_install(folder, &list.lines().collect::<Vec<_>>())
    })
}

/// Installs the frameworks, and each listed version of redis-py into its own folder. Returns the
/// reason on failure.
fn python_redis() -> Result<(), String> {
    python_requirements("redis-clients")?;
    python_packages("redis-clients", "python-versions.txt", |folder, list| {
        list.lines()
            .try_for_each(|version| pip_install(&folder.join(version), &[version]))
    })
}

/// Calls `install` with a folder and the list of packages of a folder in `tests`, unless that list
/// is installed.
fn python_packages(
    name: &str,
    list: &str,
    install: fn(&Path, &str) -> Result<(), TaskError>,
) -> Result<(), String> {
    let folder = target().join(name).join("python");
    let wanted = fs::read_to_string(root().join("tests").join(name).join(list))
        .map_err(|error| error.to_string())?;
    if fs::read_to_string(folder.join(list)).is_ok_and(|installed| installed == wanted) {
        return Ok(());
    }
    if !ensure("pip3", "python3-pip") {
        return Err("pip3 is not installed".to_owned());
    }
    install(&folder, &wanted).map_err(|error| error.to_string())?;
    fs::write(folder.join(list), wanted).map_err(|error| error.to_string())
}

fn pip_install(folder: &Path, packages: &[&str]) -> Result<(), TaskError> {
    let options = [
        "install",
        "--quiet",
        "--upgrade",
        "--only-binary=:all:",
        "--disable-pip-version-check",
        "--target",
    ];
    run(Command::new("pip3")
        .args(options)
        .arg(folder)
        .args(packages))
    .map(drop)
}

/// Installs the locked npm packages of a folder in `tests` into the target folder. Returns the
/// reason on failure.
pub fn npm_packages(name: &str) -> Result<(), String> {
    ensure_nodejs()?;
    let source = root().join("tests").join(name);
    let folder = target().join(name);
    let read = |folder: &Path| fs::read(folder.join("package-lock.json")).ok();

    // npm writes this last.
    if folder.join("node_modules/.package-lock.json").is_file() && read(&folder) == read(&source) {
        return Ok(());
    }

    let install = || -> Result<(), TaskError> {
        let failed = |source| TaskError::File {
            path: folder.clone(),
            source,
        };
        fs::create_dir_all(&folder).map_err(failed)?;
        for file in [".npmrc", "package.json", "package-lock.json"] {
            fs::copy(source.join(file), folder.join(file)).map_err(failed)?;
        }

        // None of the packages needs an install script.
        let arguments = ["ci", "--ignore-scripts", "--no-progress", "--prefix"];
        run(Command::new("npm")
            .args(arguments)
            .arg(&folder)
            .current_dir(&folder))
        .map(drop)
    };
    install().map_err(|error| error.to_string())
}

/// Creates a minimal Debian root in the target folder, for testing the package. The root is never
/// modified afterwards. Returns the reason on failure.
fn debian_root() -> Result<(), String> {
    if output(Command::new("id").arg("-u")).as_deref() != Some("0") {
        return Err("testing the package needs root".to_owned());
    }

    let tools = [
        ("mmdebstrap", "mmdebstrap"),
        ("systemd-nspawn", "systemd-container"),
        ("lintian", "lintian"),
        ("dh", "debhelper"),
        ("dpkg-buildpackage", "dpkg-dev"),
    ];
    if !ensure_all(&tools) {
        return Err("a packaging tool is not installed".to_owned());
    }

    let done = target().join("debian/root");
    let new = target().join("debian/new");
    let has = target().join("debian/packages");
    let packages = DEBIAN_PACKAGES.join(",");
    if done.is_dir() && fs::read_to_string(&has).is_ok_and(|has| has == packages) {
        return Ok(());
    }

    anstream::println!(
        "creating a minimal Debian root for testing the package; it is kept for later runs"
    );
    let make = || -> Result<(), TaskError> {
        // Remove an outdated or incomplete root.
        run(Command::new("rm")
            .args(["--recursive", "--force"])
            .args([&done, &new]))?;
        make_folder(&new)?;

        let include = format!("--include={packages}");
        run(Command::new("mmdebstrap")
            .args(["--variant=minbase", &include, LOCAL_SOURCE_HOOK, DEBIAN])
            .arg(&new))?;

        let failed = |source| TaskError::File {
            path: done.clone(),
            source,
        };
        fs::rename(&new, &done).map_err(failed)?;
        fs::write(&has, &packages).map_err(failed)
    };
    make().map_err(|error| error.to_string())
}

/// Checks that a lab can be created here, which needs root, network namespaces and TAP devices.
/// Returns the reason otherwise.
pub fn lab() -> Result<(), &'static str> {
    if output(Command::new("id").arg("-u")).as_deref() != Some("0") {
        return Err("a lab needs root");
    }
    if !ensure("ip", "iproute2") {
        return Err("a lab needs `ip` of the package iproute2");
    }

    let probe = format!("twinsite-probe-{}", std::process::id());
    let netns = |verb| output(Command::new("ip").args(["netns", verb, &probe])).is_some();
    if !(netns("add") && netns("delete")) {
        return Err("network namespaces cannot be made here");
    }
    if fs::File::options()
        .read(true)
        .write(true)
        .open("/dev/net/tun")
        .is_err()
    {
        return Err("/dev/net/tun cannot be opened here");
    }

    Ok(())
}
