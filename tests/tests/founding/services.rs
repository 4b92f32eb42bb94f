//! Other protocols than HTTP on the floating IP.

mod patroni;
mod turn;
mod udp;
mod writers;

use super::two_sites::TwoSites;
use twinsite_model::ClusterSpec;
use twinsite_model::spec::{from_toml, to_toml};

fn append(spec: &mut ClusterSpec, sections: &str) {
    *spec = from_toml(&(to_toml(spec).unwrap() + sections)).unwrap();
}

impl TwoSites {
    /// Starts a server on a host. It ends with the host's namespace.
    fn launch(&self, host: &str, name: &str, command: &str) {
        let log = self.0.folder.path().join(format!("{name}-{host}.log"));
        self.sh(
            host,
            &format!("setsid {command} > {} 2>&1 < /dev/null &", log.display()),
        );
    }

    fn kill_the_node(&self, host: &str) {
        self.0
            .run(host, "kill -9 $(cat /run/twinsite/twinsite-node.pid)");
    }
}
