//! `tls`: the certificate of a site.

use super::diagnostics::{Diagnostics, shown};
use super::line;
use super::names::Names;
use crate::document::Directive;
use crate::location::SourceLocation;
use std::path::PathBuf;
use twinsite_model::CertificateName;
use twinsite_model::spec::CertificateSpec;

/// The certificates that sites name, without duplicates.
#[derive(Debug, Default)]
pub(super) struct Certificates {
    pub(super) list: Vec<(CertificateSpec, SourceLocation)>,
    names: Names,
}

impl Certificates {
    /// Parses a site's `tls` and returns whether it names files. `host` is the site's first host.
    pub(super) fn read(&mut self, directive: &Directive, host: &str, notes: &mut Diagnostics) -> bool {
        for one in directive.block.iter().flatten() {
            let remedy = "remove it: twinsite offers TLS 1.2 and 1.3 to all clients, with the files of [[certificate]]";
            line::unknown::<()>("option", &one.name, remedy, notes);
        }
        let [chain, key] = directive.arguments.as_slice() else {
            if directive.arguments.len() > 2 {
                line::usage_error::<()>(directive, "tls /CERTIFICATE.pem /KEY.pem", notes);
            }
            return false;
        };
        for file in [chain, key] {
            if !file.text.starts_with('/') {
                let what =
                    format!("`{}` is relative to each node process's working directory", shown(&file.text));
                notes.error::<()>(&file.place, what, "write the absolute path, valid on every node");
            }
        }
        let (chain, key) = (PathBuf::from(&chain.text), PathBuf::from(&key.text));
        if !self.list.iter().any(|(other, _)| other.chain == chain && other.key == key)
            && let Ok(name) = CertificateName::new(self.names.free(host, "certificate"))
        {
            self.list.push((CertificateSpec { name, chain, key }, directive.name.place.clone()));
        }
        true
    }
}
