//! The tests' prerequisites other than Rust.

use crate::error::TaskError;
use crate::folders::{root, target};
use crate::run::{make_folder, output, run};
use crate::tools::{CARGO_NEXTEST, ensure, ensure_all, ensure_cargo_tool, ensure_nodejs};
use std::fs;
use std::path::Path;
use std::process::Command;

/// The Debian release in which the package is tested.
const DEBIAN: &str = "bookworm";
/// Packages beyond the essential ones: a service manager, the tool that lists and clears kernel rules, and
/// Ansible's dependencies; Redis without its service, and an HTTPS client.
const DEBIAN_PACKAGES: [&str; 8] = [
    "systemd",
    "systemd-sysv",
    "ca-certificates",
    "nftables",
    "python3",
    "python3-apt",
    "redis-tools",
    "curl",
];

/// Fetches the programs that tests use. A test that still misses its program is skipped, which fails under `CI`.
pub fn for_tests() -> Result<(), TaskError> {
    ensure_cargo_tool(CARGO_NEXTEST)?;
    let faketime = format!("/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1", std::env::consts::ARCH);
    ensure_all(&[
        ("redis-server", "redis-server"),
        ("ip", "iproute2"),
        ("nft", "nftables"),
        ("keepalived", "keepalived"),
        (&faketime, "libfaketime"),
        ("pebble", "pebble"),
        ("curl", "curl"),
        ("jq", "jq"),
        ("openssl", "openssl"),
        ("script", "bsdutils"),
        ("python3", "python3"),
        ("caddy", "caddy"),
        ("haproxy", "haproxy"),
        ("nginx", "nginx"),
        ("/usr/lib/nginx/modules/ngx_stream_module.so", "libnginx-mod-stream"),
        ("stress", "stress"),
        ("groff", "groff-base"),
        ("scp", "openssh-client"),
        ("/usr/lib/openssh/sftp-server", "openssh-sftp-server"),
        ("promtool", "prometheus"),
        ("h2load", "nghttp2-client"),
        ("go", "golang-go"),
        ("chromium", "chromium"),
        ("firefox-esr", "firefox-esr"),
        // Without a font, the browser draws no text.
        ("/usr/share/fonts/truetype/dejavu/DejaVuSans.ttf", "fonts-dejavu-core"),
    ]);
    let npm = ["socketio", "redis-clients", "browser", "api-clients"].map(npm_packages);
    for why in npm.into_iter().chain([python_redis(), python_grpc(), media_worker()]).filter_map(Result::err)
    {
        anstream::println!("tests with real clients will be skipped: {why}");
    }
    Ok(())
}

/// Fetches the real servers behind the TCP routes of tier 3.
pub fn for_services() {
    ensure_all(&[
        ("turnserver", "coturn"),
        ("psql", "postgresql"),
        ("etcd", "etcd-server"),
        ("patroni", "patroni"),
        ("/usr/lib/python3/dist-packages/etcd/__init__.py", "python3-etcd"),
    ]);
}

/// Fetches what the tests of the package, the image and the playbooks need.
pub fn for_packages() {
    ensure_all(&[("ansible-playbook", "ansible-core"), ("buildah", "buildah")]);
    if let Err(why) = debian_root() {
        anstream::println!("the tests of the Debian package will be skipped: {why}");
    }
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
    build.arg(root().join("tests/media/build-worker.mjs")).current_dir(target().join("media"));
    run(&mut build).map(drop).map_err(|error| error.to_string())
}

fn python_grpc() -> Result<(), String> {
    python_packages("api-clients", "requirements.txt", |folder, list| {
        pip_install(folder, &list.lines().collect::<Vec<_>>())
    })
}

/// Installs each listed version of redis-py into its own folder. Returns the reason on failure.
fn python_redis() -> Result<(), String> {
    python_packages("redis-clients", "python-versions.txt", |folder, list| {
        list.lines().try_for_each(|version| pip_install(&folder.join(version), &[version]))
    })
}

/// Calls `install` with a folder and the list of packages of a folder in `tests`, unless that list is installed.
fn python_packages(
    name: &str,
    list: &str,
    install: fn(&Path, &str) -> Result<(), TaskError>,
) -> Result<(), String> {
    let folder = target().join(name).join("python");
    let wanted =
        fs::read_to_string(root().join("tests").join(name).join(list)).map_err(|error| error.to_string())?;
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
    let options =
        ["install", "--quiet", "--upgrade", "--only-binary=:all:", "--disable-pip-version-check", "--target"];
    run(Command::new("pip3").args(options).arg(folder).args(packages)).map(drop)
}

/// Installs the locked npm packages of a folder in `tests` into the target folder. Returns the reason on failure.
pub fn npm_packages(name: &str) -> Result<(), String> {
    ensure_nodejs()?;
    let (source, folder) = (root().join("tests").join(name), target().join(name));
    let read = |folder: &Path| fs::read(folder.join("package-lock.json")).ok();
    // npm writes this last.
    if folder.join("node_modules/.package-lock.json").is_file() && read(&folder) == read(&source) {
        return Ok(());
    }
    let install = || -> Result<(), TaskError> {
        let failed = |source| TaskError::File { path: folder.clone(), source };
        fs::create_dir_all(&folder).map_err(failed)?;
        for file in [".npmrc", "package.json", "package-lock.json"] {
            fs::copy(source.join(file), folder.join(file)).map_err(failed)?;
        }
        // None of the packages needs an install script.
        let arguments = ["ci", "--ignore-scripts", "--no-progress", "--prefix"];
        run(Command::new("npm").args(arguments).arg(&folder).current_dir(&folder)).map(drop)
    };
    install().map_err(|error| error.to_string())
}

/// Creates a minimal Debian root in the target folder, for testing the package. The root is never modified
/// afterwards. Returns the reason on failure.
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
    let (done, new) = (target().join("debian/root"), target().join("debian/new"));
    let (has, packages) = (target().join("debian/packages"), DEBIAN_PACKAGES.join(","));
    if done.is_dir() && fs::read_to_string(&has).is_ok_and(|has| has == packages) {
        return Ok(());
    }
    anstream::println!("creating a minimal Debian root for testing the package; it is kept for later runs");
    let make = || -> Result<(), TaskError> {
        // Remove an outdated or incomplete root.
        run(Command::new("rm").args(["--recursive", "--force"]).args([&done, &new]))?;
        make_folder(&new)?;
        let include = format!("--include={packages}");
        run(Command::new("mmdebstrap").args(["--variant=minbase", &include, DEBIAN]).arg(&new))?;
        let failed = |source| TaskError::File { path: done.clone(), source };
        fs::rename(&new, &done).map_err(failed)?;
        fs::write(&has, &packages).map_err(failed)
    };
    make().map_err(|error| error.to_string())
}

/// Checks that a lab can be created here, which needs root, network namespaces and TAP devices. Returns the
/// reason otherwise.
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
    if fs::File::options().read(true).write(true).open("/dev/net/tun").is_err() {
        return Err("/dev/net/tun cannot be opened here");
    }
    Ok(())
}
