//! A fake provider of routed addresses: a script accepts calls, and a thread applies them after a
//! delay.

use parking_lot::Mutex;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, SystemTime};

const SCRIPT: &str = r#"#!/bin/sh
read -r question
case "$question" in
*'"action":"routing"'*)
    to=null; [ -e "$0.at" ] && to="\"$(cat "$0.at")\""
    busy=false; [ -e "$0.wanted" ] && busy=true
    echo "{\"version\":1,\"routed_to\":$to,\"busy\":$busy}";;
*'"action":"route"'*)
    echo "$question" | sed 's/.*"to":{"node":"[^"]*","server":"\([^"]*\)"}.*/\1/' > "$0.new" && mv "$0.new" "$0.wanted"
    echo '{"version":1,"accepted":true}';;
*) echo '{"version":1,"findings":[]}';;
esac
"#;

pub(crate) struct ExecProvider {
    program: PathBuf,
    stop: Arc<AtomicBool>,
    /// Locked while the route must not change.
    turn: Arc<Mutex<()>>,
    thread: Option<JoinHandle<()>>,
}

impl ExecProvider {
    /// `route` gets the name of the server to which the address moves.
    pub(crate) fn start(
        folder: &Path,
        delay: Duration,
        route: impl Fn(&str) + Send + 'static,
    ) -> Self {
        let program = folder.join("provider");
        fs::write(&program, SCRIPT).unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        let stop = Arc::new(AtomicBool::new(false));
        let wanted = program.with_extension("wanted");
        let at = program.with_extension("at");
        let turn = Arc::new(Mutex::new(()));
        let stopped = Arc::clone(&stop);

        let own_turn = Arc::clone(&turn);
        let thread = std::thread::spawn(move || {
            while !stopped.load(Ordering::Relaxed) {
                if let Ok(to) = fs::read_to_string(&wanted) {
                    sleep(delay);
                    drop(own_turn.lock());
                    route(to.trim());
                    fs::write(&at, to.trim()).unwrap();
                    fs::remove_file(&wanted).unwrap();
                }
                sleep(Duration::from_millis(20));
            }
        });

        Self {
            program,
            stop,
            turn,
            thread: Some(thread),
        }
    }

    /// Lets a node call this provider.
    pub(crate) fn add_to(&self, node_toml: &Path) {
        let section = format!(
            "\n[provider.exec]\nprogram = \"{}\"\n",
            self.program.display()
        );
        fs::write(node_toml, fs::read_to_string(node_toml).unwrap() + &section).unwrap();
    }

    /// Delays every change of the route, until the result is dropped.
    pub(crate) fn hold(&self) -> impl Drop {
        self.turn.lock()
    }

    /// Returns the time since the last change of the route.
    pub(crate) fn route_age(&self) -> Duration {
        let changed = fs::metadata(self.program.with_extension("at"))
            .unwrap()
            .modified()
            .unwrap();
        SystemTime::now().duration_since(changed).unwrap()
    }
}

impl Drop for ExecProvider {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}
