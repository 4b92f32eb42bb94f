//! BIND as the primary name server of `example.org`, and as the hosts' resolver.

use std::fs;
use std::path::Path;
use twinsite_tests::require;

/// The key file, as `tsig-keygen` writes it.
const KEY: &str = r#"key "twinsite" {
	algorithm hmac-sha256;
	secret "c2VjcmV0IG9mIHRoZSB0ZXN0cywgMzIgYnl0ZXMgLiE=";
};
"#;

/// Writes the server's files and `dns.secret` into a folder. Returns the command that runs the server
/// there, or `None` if BIND is missing. Pebble asks at port 8053.
pub(crate) fn prepare(folder: &Path, address: &str, records: &str) -> Option<String> {
    let program = require("named")?;
    let zone =
        format!("$TTL 60\n@ SOA ns admin 1 60 60 3600 1\n@ NS ns\nns A {address}\n{records}\n");
    let configuration = format!(
        r#"options {{
            pid-file none;
            session-keyfile none;
            listen-on {{ {address}; }};
            listen-on port 8053 {{ 127.0.0.1; }};
            listen-on-v6 {{ none; }};
            recursion no;
            notify no;
            dnssec-validation no;
        }};
        controls {{ }};
        {KEY}
        zone "example.org" {{
            type primary;
            file "zone";
            update-policy {{ grant twinsite zonesub A AAAA TXT; }};
        }};
        "#
    );

    for (name, text) in [
        ("zone", &*zone),
        ("named.conf", &configuration),
        ("dns.secret", KEY),
    ] {
        fs::write(folder.join(name), text).unwrap();
    }
    Some(format!("{} -g -n1 -c named.conf", program.display()))
}
