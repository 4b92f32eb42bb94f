//! Turns the difference between a host and its folder into steps. This module has no I/O.

use super::obstacles;
use super::package::Package;
use super::survey::{ENDPOINT, FIREWALL, GUARDIAN, NODE, REDIS, Survey};
use super::wanted::{FileKind, WantedFile, WantedHost};
use twinsite_model::{Format, NodeName};

/// Number of replaced versions of its files that a host remembers.
const REPLACED_MAX: usize = 500;

#[derive(Clone, Copy)]
pub(super) struct PlanOptions<'a> {
    pub(super) packages: &'a [Package],
    /// Whether files that were changed on the host are replaced.
    pub(super) overwrites: bool,
    pub(super) has_firewall: bool,
    /// Whether the cluster runs, and its specification has no Redis.
    pub(super) lacks_redis: bool,
    /// The cluster's format; `None` without a quorum.
    pub(super) format: Option<Format>,
}

/// The way in which a running node takes up its changes. The ways are ordered by their cost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) enum Activation {
    #[default]
    None,
    Certificate,
    Reload,
    Restart,
    RestartWithRedis,
}

impl Activation {
    const ALL: [Self; 5] = [
        Self::None,
        Self::Certificate,
        Self::Reload,
        Self::Restart,
        Self::RestartWithRedis,
    ];

    /// Returns the word with which a host records that this activation is due.
    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::None => "",
            Self::Certificate => "certificate",
            Self::Reload => "reload",
            Self::Restart => "restart",
            Self::RestartWithRedis => "restart-with-redis",
        }
    }

    const fn description(self) -> Option<&'static str> {
        match self {
            Self::None => None,
            Self::Certificate => Some("load the certificate"),
            Self::Reload => Some("reload the node"),
            Self::Restart => Some("restart the node for its secrets; its clients reconnect"),
            Self::RestartWithRedis => Some("restart Redis and the node; its clients reconnect"),
        }
    }
}

pub(super) struct FileChange {
    pub(super) file: WantedFile,
    /// Whether the file was changed on the host. The host then keeps a copy.
    pub(super) is_overwrite: bool,
}

#[derive(Default)]
pub(super) struct HostPlan {
    /// Whether the host's node runs as a member of the cluster.
    pub(super) is_running: bool,
    /// The activation that an earlier run has left undone.
    pub(super) overdue: Option<Activation>,
    /// Debian's packages that the host lacks.
    pub(super) dependencies: Vec<&'static str>,
    pub(super) package: Option<Package>,
    pub(super) files: Vec<FileChange>,
    /// The receipts of the folder's files, and of the versions that the host may have meanwhile.
    pub(super) receipts: Vec<String>,
    pub(super) former_receipts: Vec<String>,
    /// The receipts of the versions that newer ones have replaced on the host, the oldest first.
    pub(super) replaced_receipts: Vec<String>,
    pub(super) manages_redis: bool,
    pub(super) loads_firewall: bool,
    /// The units to enable and start, in order.
    pub(super) units: Vec<&'static str>,
    pub(super) activation: Activation,
    /// Differences that stay.
    pub(super) notes: Vec<String>,
}

impl HostPlan {
    /// Returns the steps for a host, or the reason why the operator must act first.
    pub(super) fn new(
        mut wanted: WantedHost,
        survey: &Survey,
        options: PlanOptions<'_>,
    ) -> Result<Self, String> {
        let is_due = |activation: &Activation| survey.lists("recorded-due", activation.as_str());
        let due = Activation::ALL.into_iter().find(is_due);
        let recorded = survey.values("recorded-files");
        let mut plan = Self {
            is_running: survey.is_active(NODE) && survey.has_joined(),
            overdue: due,
            activation: due.unwrap_or_default(),
            former_receipts: recorded.into_iter().map(str::to_owned).collect(),
            ..Self::default()
        };

        plan.add_obstacles(&wanted, survey, options.has_firewall)?;
        plan.add_package(survey, options)?;
        plan.add_redis(&mut wanted, survey);
        plan.add_unit(survey, GUARDIAN);
        plan.add_unit(survey, NODE);
        plan.add_endpoint(&wanted, survey, options.lacks_redis)?;
        plan.add_files(wanted.files, survey, options.overwrites)?;
        plan.add_replaced_receipts(survey);
        if options.has_firewall {
            plan.add_firewall(survey);
        }
        Ok(plan)
    }

    /// Refuses a new host that could not work. A member only gets a note, because this run may be
    /// its repair.
    fn add_obstacles(
        &mut self,
        wanted: &WantedHost,
        survey: &Survey,
        checks_firewalls: bool,
    ) -> Result<(), String> {
        let mut found = Vec::from_iter(obstacles::on_host(&wanted.network, survey));
        if checks_firewalls {
            let blocked = obstacles::in_other_firewall(&wanted.network, survey);
            found.extend(blocked.map(|why| why + ", or add --no-firewall"));
        }

        if !survey.has_joined() && !found.is_empty() {
            return Err(found.join(". Also, "));
        }
        self.notes.extend(found);
        Ok(())
    }

    fn require(&mut self, activation: Activation) {
        self.activation = self.activation.max(activation);
    }

    fn add_dependency(&mut self, survey: &Survey, package: &'static str) {
        if !survey.lists("installed", package) {
            self.dependencies.push(package);
        }
    }

    fn add_unit(&mut self, survey: &Survey, unit: &'static str) {
        if !survey.is_active(unit) || !survey.lists("enabled", unit) {
            self.units.push(unit);
        }
    }

    fn add_package(&mut self, survey: &Survey, options: PlanOptions<'_>) -> Result<(), String> {
        let packages = options.packages;
        self.add_dependency(survey, "ca-certificates");
        let installed = survey.value("version");
        if packages.is_empty() {
            let problem = "the package twinsite is not installed; add --package FILE";
            return installed.map(drop).ok_or_else(|| problem.to_owned());
        }

        let architecture = survey.value("architecture").unwrap_or_default();
        let Some(package) = packages.iter().find(|it| it.architecture == architecture) else {
            return Err(format!(
                "no package fits the host's architecture; add a --package for {architecture}"
            ));
        };
        check_format(package, survey, options.format)?;
        if self.is_running {
            check_step(package, installed, options.format)?;
        }
        let unmet = survey.values(&format!("unmet-{}", package.checksum));
        if !unmet.is_empty() {
            return Err(format!(
                "the package needs {}, which apt cannot install there; build the package on the \
                 release of your oldest host",
                unmet.join(" ")
            ));
        }

        // Two builds can have the same version.
        let is_installed = installed == Some(&package.version)
            && survey.lists("recorded-package", &package.checksum);
        if !is_installed {
            self.package = Some(package.clone());
            self.require(Activation::Reload);
        }
        Ok(())
    }

    /// Decides whether the host's Redis server is ours to set up.
    fn add_redis(&mut self, wanted: &mut WantedHost, survey: &Survey) {
        let is_config = |file: &WantedFile| file.kind() == FileKind::RedisConfig;
        let config = wanted.files.iter().find(|file| is_config(file));

        if let (Some(config), Some(port)) = (config, wanted.redis_port) {
            let is_ours = survey.value("recorded-redis").is_some()
                || survey.lists(&config.key(), &config.checksum());
            let exists = survey.value(&config.key()).is_some() || survey.is_listening(port);
            self.manages_redis = is_ours || !exists;
            if self.manages_redis && wanted.may_hold_locks && evicts_locks_first(config) {
                self.notes.push(format!(
                    "a full Redis would delete locks and jobs first; write `maxmemory-policy \
                     noeviction` into the folder's {}, or `allkeys-lru` for a pure cache",
                    config.name
                ));
            }
            if !self.manages_redis {
                self.notes.push(format!(
                    "the Redis at port {port} was set up by hand, and stays as it is"
                ));
            }
        }

        if self.manages_redis {
            self.add_dependency(survey, "redis-server");
            self.add_unit(survey, REDIS);
        } else {
            wanted.files.retain(|file| !is_config(file));
        }
    }

    fn add_endpoint(
        &mut self,
        wanted: &WantedHost,
        survey: &Survey,
        lacks_redis: bool,
    ) -> Result<(), String> {
        let Some(port) = wanted.endpoint_port else {
            return Ok(());
        };
        if survey.is_listening(port) && !survey.is_active(ENDPOINT) {
            return Err(format!(
                "another server, perhaps a Redis, has the endpoint's port {port}; stop that \
                 server, or change `listen` under [redis] in the folder's node.toml"
            ));
        }

        if lacks_redis {
            let note = "the Redis endpoint needs `twinsite apply`, and then this command again";
            self.notes.push(note.to_owned());
        } else {
            self.add_unit(survey, ENDPOINT);
        }
        Ok(())
    }

    fn add_files(
        &mut self,
        files: Vec<WantedFile>,
        survey: &Survey,
        overwrites: bool,
    ) -> Result<(), String> {
        // An invited host has made its own key. Key and certificate work only as a pair.
        let is_identity = |file: &WantedFile| file.kind() == FileKind::Identity;
        let has_own_identity = files
            .iter()
            .any(|file| is_identity(file) && is_changed_on_host(file, survey));
        let keeps_identity = has_own_identity && survey.has_joined() && !overwrites;
        if keeps_identity {
            self.notes
                .push("keeps its own certificate and key".to_owned());
        }

        for file in files {
            if !(keeps_identity && is_identity(&file)) {
                self.add_file(file, survey, overwrites)?;
            }
        }
        Ok(())
    }

    fn add_file(
        &mut self,
        file: WantedFile,
        survey: &Survey,
        overwrites: bool,
    ) -> Result<(), String> {
        let checksum = file.checksum();
        let receipt = file.receipt(&checksum);
        let is_folder_unchanged = survey.lists("recorded-files", &receipt);
        let was_replaced = survey.lists("recorded-replaced", &receipt);
        self.receipts.push(receipt);

        let present = survey.value(&file.key());
        if present == Some(&checksum) {
            return Ok(());
        }

        let kind = file.kind();
        let path = file.path();
        let only_ends_founding = kind == FileKind::Settings && survey.lists("settings", &checksum);

        // The folder may be an old copy, with a revoked secret.
        let follows_spec = matches!(
            kind,
            FileKind::Generated | FileKind::InstanceConfig | FileKind::InstanceUnit
        );
        let goes_back = was_replaced && !follows_spec && !only_ends_founding;
        if goes_back && !overwrites {
            return Err(format!(
                "the folder has a version of {path} that the host has replaced; use the newest \
                 copy of the folder, or add --overwrite to go back"
            ));
        }

        let is_overwrite = is_changed_on_host(&file, survey) && !only_ends_founding;
        let is_outdated_copy = kind == FileKind::Generated && !survey.was_deployed();
        let is_unused_identity = kind == FileKind::Identity && !survey.has_joined();
        if is_overwrite && !overwrites && !is_outdated_copy && !is_unused_identity {
            if !is_folder_unchanged {
                return Err(format!(
                    "{path} was changed on the host; merge that change into the folder, and add \
                     --overwrite"
                ));
            }
            self.notes
                .push(format!("keeps {path}, which was changed there"));
            return Ok(());
        }

        if kind == FileKind::RedisPassword && present.is_some() && self.is_running {
            return Err(
                "the Redis password cannot change one host at a time; stop twinsite-node \
                 on all hosts first, or restore the folder's former password"
                    .to_owned(),
            );
        }

        self.require(match kind {
            FileKind::Settings if only_ends_founding => Activation::None,
            FileKind::RedisConfig if survey.is_active(REDIS) => Activation::RestartWithRedis,
            FileKind::Generated
            | FileKind::ServerCertificate
            | FileKind::Firewall
            | FileKind::CookieSecret
            | FileKind::InstanceConfig
            | FileKind::InstanceUnit
            | FileKind::RedisConfig => Activation::None,
            FileKind::Identity => Activation::Certificate,
            FileKind::Settings | FileKind::Other => Activation::Reload,
            FileKind::Secret | FileKind::RedisPassword => Activation::Restart,
        });
        if let (Some(instance), Some(_)) = (file.configured_instance(), present) {
            self.notes.push(format!(
                "{instance} reads its new config.js at its next start; drain it, and restart it"
            ));
        }
        self.files.push(FileChange { file, is_overwrite });
        Ok(())
    }

    /// Remembers each deployed version of which the folder has another.
    fn add_replaced_receipts(&mut self, survey: &Survey) {
        let has_successor = |receipt: &&str| {
            let mut wanted = self.receipts.iter();
            wanted.any(|wanted| WantedFile::key_in(wanted) == WantedFile::key_in(receipt))
        };
        let superseded = survey.values("recorded-files");
        let superseded = superseded.into_iter().filter(has_successor);

        let mut replaced = survey.values("recorded-replaced");
        replaced.extend(superseded);
        replaced.retain(|receipt| self.receipts.iter().all(|wanted| wanted != receipt));

        let newest = &replaced[replaced.len().saturating_sub(REPLACED_MAX)..];
        self.replaced_receipts = newest.iter().map(|it| (*it).to_owned()).collect();
    }

    /// A new host gets the firewall. On any other host, the operator's choice stays.
    fn add_firewall(&mut self, survey: &Survey) {
        if survey.has_joined() && !survey.lists("enabled", FIREWALL) {
            return;
        }

        self.add_dependency(survey, "nftables");
        let is_current = survey.value("firewall") == survey.value("recorded-firewall");
        self.loads_firewall = !survey.is_active(FIREWALL) || !is_current;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.steps().is_empty()
    }

    /// Returns the activation that is still due after the files of this plan were put back.
    pub(super) fn activation_after_undo(&self) -> Activation {
        let for_package = self.package.as_ref().map(|_| Activation::Reload);
        self.overdue.max(for_package).unwrap_or_default()
    }

    /// Whether the running services must be given the certificate files. A reload does not read
    /// them, and an interrupted run may have copied them.
    pub(super) fn installs_certificate(&self) -> bool {
        let mut kinds = self.files.iter().map(|change| change.file.kind());
        self.overdue.is_some() || kinds.any(|kind| kind == FileKind::Identity)
    }

    /// Whether the host's record of the deployed files is complete.
    pub(super) fn is_recorded(&self) -> bool {
        self.receipts == self.former_receipts
    }

    pub(super) fn steps(&self) -> Vec<String> {
        let mut steps = Vec::new();
        if !self.dependencies.is_empty() {
            steps.push(format!("install {}", self.dependencies.join(", ")));
        }
        if let Some(package) = &self.package {
            steps.push(format!("install twinsite {}", package.version));
        }

        let (overwritten, copied): (Vec<_>, Vec<_>) =
            self.files.iter().partition(|change| change.is_overwrite);
        if !copied.is_empty() {
            let names: Vec<_> = copied.iter().map(|it| it.file.name.as_str()).collect();
            steps.push(format!("copy {}", names.join(", ")));
        }
        for change in overwritten {
            steps.push(format!(
                "overwrite {}, and keep a copy in /var/lib/twinsite-deploy/overwritten",
                change.file.path()
            ));
        }

        if self.loads_firewall {
            steps.push("load the firewall".to_owned());
        }
        if !self.units.is_empty() {
            steps.push(format!("start {}", self.units.join(", ")));
        }
        if self.is_running {
            steps.extend(self.activation.description().map(str::to_owned));
        } else if steps.is_empty() {
            steps.push("start the node again, because it has not joined".to_owned());
        }
        steps
    }

    /// Returns the steps and the notes, one in each line.
    pub(super) fn describe(&self, name: &NodeName) -> String {
        let mut text = if self.is_empty() {
            format!("{name}: up to date")
        } else {
            format!("{name}:")
        };
        for line in self.steps().iter().chain(&self.notes) {
            text += &format!("\n  {}", line.replace('\n', "\\n"));
        }
        text
    }
}

/// Whether a full Redis with this configuration deletes the keys that expire next.
fn evicts_locks_first(config: &WantedFile) -> bool {
    let text = String::from_utf8_lossy(&config.content);
    let mut policies = text
        .lines()
        .filter_map(|line| line.trim().strip_prefix("maxmemory-policy"));
    policies.next_back().map(str::trim) == Some("volatile-ttl")
}

/// Refuses a package that may not read the cluster's data.
fn check_format(package: &Package, survey: &Survey, used: Option<Format>) -> Result<(), String> {
    let version = &package.version;
    match (Format::of_version(version), used) {
        (Some(reads), Some(used)) if reads < used => Err(format!(
            "version {version} reads format {} at most, and the cluster has switched to format \
             {} for good; name a newer --package",
            reads.0, used.0
        )),
        (Some(_), Some(_)) => Ok(()),
        _ if survey.lists("newer-than", version) => Err(format!(
            "the host has run a version after {version}, and no quorum confirms that {version} \
             reads the data; name a newer --package, or start the cluster first"
        )),
        _ => Ok(()),
    }
}

/// Refuses to replace a running node by a package that is more than one release ahead of it, or of
/// the cluster's format.
fn check_step(
    package: &Package,
    installed: Option<&str>,
    used: Option<Format>,
) -> Result<(), String> {
    let version = &package.version;
    let host_reads = installed.and_then(Format::of_version);
    let (Some(reads), Some(host_reads)) = (Format::of_version(version), host_reads) else {
        return Ok(());
    };

    let is_too_old = |format: Format| format.0 + 1 < reads.0;
    if is_too_old(host_reads) {
        return Err(format!(
            "version {version} cannot run beside version {}; deploy each release in between and \
             run `twinsite upgrade finish` after it, or run `systemctl stop twinsite-node` on \
             every host and deploy again",
            installed.unwrap_or_default()
        ));
    }

    match used {
        Some(used) if is_too_old(used) && host_reads < reads => Err(format!(
            "the last upgrade is not finished, because the cluster still has format {}; run \
             `twinsite upgrade finish`, and deploy again",
            used.0
        )),
        _ => Ok(()),
    }
}

/// Whether the host has a version of a file that neither the folder nor an earlier run had.
fn is_changed_on_host(file: &WantedFile, survey: &Survey) -> bool {
    survey.value(&file.key()).is_some_and(|present| {
        present != file.checksum() && !survey.lists("recorded-files", &file.receipt(present))
    })
}
