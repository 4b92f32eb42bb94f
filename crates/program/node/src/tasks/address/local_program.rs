//! Runs the commands of `[program]`, for another program that uses the floating IPs. See
//! `docs/guides/tcp.md`.

use crate::tasks::command::{self, CommandError};
use crate::tasks::shared::NodeShared;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use twinsite_cluster_tasks::record_task_progress;
use twinsite_controller::FaultKind;
use twinsite_model::{FloatingIpName, Token};
use twinsite_node_config::config::{CommandLine, ProgramConfig};

/// Pause between two checks, and before `on_change` is repeated.
const REPEAT_DELAY: Duration = Duration::from_secs(1);
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval at which the wanted roles are compared with the delivered ones.
const COMPARE_INTERVAL: Duration = Duration::from_millis(50);
/// Time within which a restarted owner has its address again.
const RESTART_TIME: Duration = Duration::from_secs(10);
/// Number of failures in a row that make a fault.
const FAILURES_MAX: u32 = 3;

/// This node's role at one address, for `on_change`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Role {
    is_owner: bool,
    /// The newest token that this node knows.
    token: Option<Token>,
}

type NamedAddress = (FloatingIpName, IpAddr);
type Roles = BTreeMap<NamedAddress, Role>;

/// The last call of `on_change` for one address.
struct LastCall {
    role: Role,
    /// `None` if the call succeeded.
    failed_at: Option<Instant>,
}

/// Why a call of `on_change` is due. Changed roles sort first, and then the oldest failure.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum CallReason {
    RoleChanged,
    FailedAt(Instant),
}

/// The failures of one command in a row.
#[derive(Default)]
struct Streak {
    failures: u32,
    /// It keeps the first text, so that an alarm is sent once.
    fault: Option<String>,
}

impl Streak {
    /// Records a result of the command `key`. A timeout (`Late`) makes a fault at once.
    fn record(&mut self, key: &str, result: Result<(), CommandError>) {
        let Err(error) = result else {
            *self = Self::default();
            return;
        };

        if self.failures == 0 {
            tracing::warn!(key, %error, "a command of [program] failed");
        }
        self.failures = self.failures.saturating_add(1);
        if self.failures >= FAILURES_MAX || matches!(error, CommandError::Late { .. }) {
            self.fault
                .get_or_insert_with(|| format!("program.{key} fails: {error}"));
        }
    }
}

/// Runs whichever of the two commands are configured. Never returns.
///
/// A command that keeps failing sets the fault `Program`, which the node reports to the leader. The
/// leader may then move an address to a node whose program works. If both commands fail, the fault
/// has the text of `check`.
pub(crate) async fn run(shared: Arc<NodeShared>, config: ProgramConfig) {
    let checks = Mutex::<Streak>::default();
    let changes = Mutex::<Streak>::default();
    let checking = async {
        let Some(check) = &config.check else { return };
        loop {
            let is_owner = roles(&shared, false).values().any(|role| role.is_owner);
            let result = command::run(check, &[role_variable(is_owner)], CHECK_TIMEOUT).await;
            checks.lock().record("check", result);
            sleep(REPEAT_DELAY).await;
        }
    };

    let notifying = async {
        let Some(on_change) = &config.on_change else {
            return;
        };

        let began = Instant::now();

        // A reload ends the calls, because the successor tells the program its next role.
        let wanted_roles = || {
            if shared.node.is_reloading.load(Ordering::Relaxed) {
                return None;
            }
            let is_starting = began.elapsed() < RESTART_TIME;
            Some(roles(&shared, is_starting))
        };
        deliver(on_change, wanted_roles, &changes).await;
    };

    let reporting = async {
        loop {
            record_task_progress();
            let fault = checks
                .lock()
                .fault
                .clone()
                .or_else(|| changes.lock().fault.clone());
            shared.node.faults.set(FaultKind::Program, fault);
            sleep(REPEAT_DELAY / 5).await;
        }
    };
    tokio::join!(checking, notifying, reporting);
}

/// Tells the program that this node stops. Its task has ended by then.
pub(crate) async fn stand_by(shared: &NodeShared, config: &ProgramConfig) {
    let Some(on_change) = &config.on_change else {
        return;
    };

    for (address, role) in roles(shared, false) {
        let result = call(
            on_change,
            &address,
            Role {
                is_owner: false,
                ..role
            },
            CHECK_TIMEOUT,
        )
        .await;
        Streak::default().record("on_change", result);
    }
}

/// While the node `is_starting`, it omits the addresses that it is about to take again. A reload
/// thus stops no server.
fn roles(shared: &NodeShared, is_starting: bool) -> Roles {
    let node = &shared.node;
    let state = shared.node.raft.state();
    let Some(spec) = &state.spec else {
        return Roles::new();
    };

    let ips = spec
        .service_ips()
        .filter(|ip| spec.is_candidate(ip, node.me));
    let roles = ips.filter_map(|ip| {
        let owner = state.owner(&ip.name);
        let is_named = owner.is_some_and(|owner| owner.node == node.me);

        // A node that is cut off still believes in its token, but its lease has ended.
        let is_owner = is_named
            && node
                .ip_driver
                .of(&ip.name)
                .is_some_and(|driver| driver.answers());
        let role = Role {
            is_owner,
            token: owner.map(|owner| owner.token),
        };
        let is_retaking = is_starting && is_named && !is_owner;
        let address = ip.main_address_at(spec.node(node.me)?)?;
        (!is_retaking).then(|| ((ip.name.clone(), address), role))
    });
    roles.collect()
}

fn role_variable(is_owner: bool) -> (&'static str, String) {
    let role = if is_owner { "owner" } else { "standby" };
    ("TWINSITE_ROLE", role.to_owned())
}

async fn call(
    on_change: &CommandLine,
    (name, address): &NamedAddress,
    role: Role,
    limit: Duration,
) -> Result<(), CommandError> {
    let variables = [
        ("TWINSITE_FLOATING_IP", name.to_string()),
        ("TWINSITE_ADDRESS", address.to_string()),
        role_variable(role.is_owner),
        (
            "TWINSITE_TOKEN",
            role.token
                .map(|token| token.to_string())
                .unwrap_or_default(),
        ),
    ];
    command::run(on_change, &variables, limit).await
}

/// Calls the command, one call at a time, until it has succeeded for the present role at each
/// address. It keeps following the roles until `wanted` returns `None`.
///
/// A role that is replaced before its call is never delivered. All addresses share `streak`, from
/// which the caller reads the fault.
async fn deliver(
    on_change: &CommandLine,
    wanted: impl Fn() -> Option<Roles>,
    streak: &Mutex<Streak>,
) {
    let mut last_calls: BTreeMap<NamedAddress, LastCall> = BTreeMap::new();

    while let Some(mut roles) = wanted() {
        // The program must also learn that this node stands by at an address that is no longer
        // listed.
        for (address, last) in &last_calls {
            roles.entry(address.clone()).or_insert(Role {
                is_owner: false,
                ..last.role
            });
        }

        let due = roles.into_iter().filter_map(|(address, role)| {
            let reason = call_reason(last_calls.get(&address), role)?;
            Some((reason, address, role))
        });
        let Some((_, address, role)) = due.min_by_key(|(reason, ..)| *reason) else {
            sleep(COMPARE_INTERVAL).await;
            continue;
        };

        let result = call(on_change, &address, role, CHANGE_TIMEOUT).await;
        let failed_at = result.is_err().then(Instant::now);
        last_calls.insert(address, LastCall { role, failed_at });

        // A success ends the streak only if no other address still fails.
        let all_succeeded = last_calls.values().all(|last| last.failed_at.is_none());
        if result.is_err() || all_succeeded {
            streak.lock().record("on_change", result);
        }
    }
}

/// Returns why the program must be told of this role now, if it must.
fn call_reason(last: Option<&LastCall>, role: Role) -> Option<CallReason> {
    match last {
        Some(last) if last.role == role => last
            .failed_at
            .filter(|at| at.elapsed() >= REPEAT_DELAY)
            .map(CallReason::FailedAt),
        _ => Some(CallReason::RoleChanged),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_test_support::until;

    #[tokio::test]
    async fn a_change_is_repeated_until_it_succeeds_and_a_newer_one_replaces_it() {
        let folder = tempfile::tempdir().unwrap();
        let script = format!(
            "sh -c 'cd {}; echo $TWINSITE_ROLE $TWINSITE_TOKEN >> calls; test -e works'",
            folder.path().display()
        );
        let on_change = CommandLine::try_from(script).unwrap();
        let calls = || std::fs::read_to_string(folder.path().join("calls")).unwrap_or_default();
        let role = Role {
            is_owner: true,
            token: Some(Token::new(1, 7)),
        };
        let wanted = Mutex::new(Roles::from([(
            ("public".parse().unwrap(), [192, 0, 2, 1].into()),
            role,
        )]));

        let streak = Mutex::<Streak>::default();
        let steps = async {
            until("the fault", || streak.lock().fault.is_some()).await;
            assert!(calls().starts_with(&"owner 1.7\n".repeat(3)), "{}", calls());
            wanted.lock().clear();
            until("the newer role", || calls().ends_with("standby 1.7\n")).await;
            std::fs::write(folder.path().join("works"), "").unwrap();
            until("the end of the fault", || streak.lock().fault.is_none()).await;
        };
        tokio::select! {
            () = deliver(&on_change, || Some(wanted.lock().clone()), &streak) => {}
            () = steps => {}
        }
        assert!(!calls().contains("standby 1.7\nowner"), "{}", calls());
    }
}
