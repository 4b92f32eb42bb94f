//! Pauses, drains, the breaker and the specification.

use super::context::{Context, floating_ip, invalid, parsed, shortened, state};
use super::mutation::change_requests;
use crate::backend::Mutation;
use crate::convert::specs_to_pb;
use crate::error::{ApiError, ErrorReason};
use crate::profiles;
use crate::request_size::check_json_field;
use crate::v1::maintenance_service_server::MaintenanceService;
use crate::{hosts, v1};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Response, Status};
use twinsite_controller::OperatorAction;
use twinsite_model::spec::{self, diff, validate};
use twinsite_model::{ClusterSpec, Command, Format, NodeId, Proposal, Revision, Role, State};

change_requests!(
    ApplySpecRequest,
    AttestPowerOffRequest,
    ConfirmTrialRequest,
    FinishUpgradeRequest,
    PauseRequest,
    RehearseRequest,
    ResetBreakerRequest,
    ResumeRequest,
    SetDrainRequest,
    SetEntranceRequest,
    SwitchRedisRequest,
    TrySpecRequest
);

const TRIAL_LENGTHS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_hours(24);

pub(super) struct Service(pub(super) Context);

#[tonic::async_trait]
impl MaintenanceService for Service {
    async fn pause(
        &self,
        request: Request<v1::PauseRequest>,
    ) -> Result<Response<v1::PauseResponse>, Status> {
        let (caller, given, request) = self.0.change(request, Role::Operator)?;
        let duration = request.duration_ms.map(Duration::from_millis);
        if duration == Some(Duration::ZERO) {
            return Err(invalid(
                "duration_ms",
                "a pause of 0 ms has no effect; omit it for the default, or call Resume",
            ));
        }

        let action = OperatorAction::Pause {
            duration,
            reason: shortened(request.reason),
        };
        let revision = self.0.backend.change(&caller, given, action).await?;
        Ok(Response::new(v1::PauseResponse {
            revision: revision.0,
        }))
    }

    async fn resume(
        &self,
        request: Request<v1::ResumeRequest>,
    ) -> Result<Response<v1::ResumeResponse>, Status> {
        let (caller, given, _) = self.0.change(request, Role::Operator)?;
        let revision = self
            .0
            .backend
            .change(
                &caller,
                given,
                OperatorAction::Propose(Command::Resume { expired: false }),
            )
            .await?;
        Ok(Response::new(v1::ResumeResponse {
            revision: revision.0,
        }))
    }

    async fn set_drain(
        &self,
        request: Request<v1::SetDrainRequest>,
    ) -> Result<Response<v1::SetDrainResponse>, Status> {
        let (caller, given, request) = self.0.change(request, Role::Operator)?;
        let upstream = parsed("upstream", &request.upstream)?;
        let timeout = request.within_ms.map(Duration::from_millis);
        let action = OperatorAction::SetDrain {
            upstream,
            draining: request.draining,
            timeout,
        };
        let revision = self.0.backend.change(&caller, given, action).await?;
        Ok(Response::new(v1::SetDrainResponse {
            revision: revision.0,
        }))
    }

    async fn attest_power_off(
        &self,
        request: Request<v1::AttestPowerOffRequest>,
    ) -> Result<Response<v1::AttestPowerOffResponse>, Status> {
        let (caller, given, request) = self.0.change(request, Role::Admin)?;
        let names = request.nodes.iter().map(|name| parsed("nodes", name));
        let action = OperatorAction::AttestPowerOff(names.collect::<Result<_, _>>()?);
        let revision = self.0.backend.change(&caller, given, action).await?;
        Ok(Response::new(v1::AttestPowerOffResponse {
            revision: revision.0,
        }))
    }

    async fn reset_breaker(
        &self,
        request: Request<v1::ResetBreakerRequest>,
    ) -> Result<Response<v1::ResetBreakerResponse>, Status> {
        let (caller, given, _) = self.0.change(request, Role::Operator)?;
        let revision = self
            .0
            .backend
            .change(
                &caller,
                given,
                OperatorAction::Propose(Command::ResetBreaker),
            )
            .await?;
        Ok(Response::new(v1::ResetBreakerResponse {
            revision: revision.0,
        }))
    }

    async fn rehearse(
        &self,
        request: Request<v1::RehearseRequest>,
    ) -> Result<Response<v1::RehearseResponse>, Status> {
        let (caller, given, request) = self.0.change(request, Role::Operator)?;
        let backend = &self.0.backend;
        let ip = floating_ip(&backend.local_state(), &request.floating_ip)?;
        let revision = backend
            .change(&caller, given, OperatorAction::Rehearse(ip))
            .await?;
        Ok(Response::new(v1::RehearseResponse {
            revision: revision.0,
        }))
    }

    async fn finish_upgrade(
        &self,
        request: Request<v1::FinishUpgradeRequest>,
    ) -> Result<Response<v1::FinishUpgradeResponse>, Status> {
        let (caller, given, _) = self.0.change(request, Role::Admin)?;
        let request = v1::CheckHostsRequest::default();
        let checks = self.0.backend.check_hosts(request, None).await;
        if let Some(refusal) = hosts::older_programs(&checks).next() {
            return Err(ApiError::new(ErrorReason::RuleForbids, refusal).into());
        }

        let format = Format::NEWEST;
        let action = OperatorAction::Propose(Command::RaiseFormat { format });
        let revision = self.0.backend.change(&caller, given, action).await?;
        Ok(Response::new(v1::FinishUpgradeResponse {
            revision: revision.0,
            format: format.0,
        }))
    }

    async fn set_entrance(
        &self,
        request: Request<v1::SetEntranceRequest>,
    ) -> Result<Response<v1::SetEntranceResponse>, Status> {
        let (caller, given, request) = self.0.change(request, Role::Operator)?;
        let ip = parsed("floating_ip", &request.floating_ip)?;
        let why = shortened(request.reason);
        let why = if why.is_empty() {
            "an operator asked for it".to_owned()
        } else {
            why
        };

        let command = if request.open {
            Command::OpenEntrance { ip, why }
        } else {
            Command::CloseEntrance {
                ip,
                why,
                is_manual: true,
                keeps_connections: request.keep_connections,
            }
        };
        let revision = self
            .0
            .backend
            .change(&caller, given, OperatorAction::Propose(command))
            .await?;

        Ok(Response::new(v1::SetEntranceResponse {
            revision: revision.0,
        }))
    }

    async fn switch_redis(
        &self,
        request: Request<v1::SwitchRedisRequest>,
    ) -> Result<Response<v1::SwitchRedisResponse>, Status> {
        let (caller, given, request) = self.0.change(request, Role::Operator)?;
        let action = OperatorAction::SwitchRedis {
            to: NodeId(request.to),
            why: shortened(request.reason),
        };
        let revision = self.0.backend.change(&caller, given, action).await?;
        Ok(Response::new(v1::SwitchRedisResponse {
            revision: revision.0,
        }))
    }

    async fn apply_spec(
        &self,
        request: Request<v1::ApplySpecRequest>,
    ) -> Result<Response<v1::ApplySpecResponse>, Status> {
        let asks_hosts = self.0.may_try_spec(&request).is_ok();
        let reader = self.0.reader(&request)?;
        let (caller, given, request) = self.0.change(request, Role::Admin)?;
        let change = SpecReplacement {
            request,
            reader,
            asks_hosts,
            needs_confirmation: false,
        };
        Ok(Response::new(
            self.replace_spec(&caller, given, change).await?,
        ))
    }

    // This is a call of its own, as the API has published it.
    async fn try_spec(
        &self,
        request: Request<v1::TrySpecRequest>,
    ) -> Result<Response<v1::TrySpecResponse>, Status> {
        let asks_hosts = self.0.may_try_spec(&request).is_ok();
        let reader = self.0.reader(&request)?;
        let (caller, given, request) = self.0.change(request, Role::Admin)?;
        let request = v1::ApplySpecRequest {
            mutation: None,
            spec_json: request.spec_json,
            force: request.force,
            trial_ms: Some(request.trial_ms),
        };

        let change = SpecReplacement {
            request,
            reader,
            asks_hosts,
            needs_confirmation: true,
        };
        let v1::ApplySpecResponse { revision, changes } =
            self.replace_spec(&caller, given, change).await?;
        Ok(Response::new(v1::TrySpecResponse { revision, changes }))
    }

    async fn confirm_trial(
        &self,
        request: Request<v1::ConfirmTrialRequest>,
    ) -> Result<Response<v1::ConfirmTrialResponse>, Status> {
        let (caller, given, request) = self.0.change(request, Role::Admin)?;
        let trial = Revision(request.trial);
        let action = OperatorAction::Propose(Command::ConfirmTrial { trial });
        let revision = self.0.backend.change(&caller, given, action).await?;
        Ok(Response::new(v1::ConfirmTrialResponse {
            revision: revision.0,
        }))
    }

    async fn check_spec(
        &self,
        request: Request<v1::CheckSpecRequest>,
    ) -> Result<Response<v1::CheckSpecResponse>, Status> {
        let reader = self.0.reader(&request)?;
        let _turn = self.0.spec_check.lock().await;
        let wanted = self.parse_spec(&request.get_ref().spec_json)?;
        let state = self.0.backend.linearizable().await?;
        let revision = state.revision.0;
        let spec_revision = state.spec_revision.0;
        let changes = spec_changes(&state, &wanted, reader);
        let mut warnings: Vec<_> = validate::warnings(&wanted)
            .iter()
            .map(ToString::to_string)
            .collect();

        let force = request.get_ref().force;
        let asks_hosts = self.0.may_try_spec(&request).is_ok();
        let is_relevant = |former: &&Arc<ClusterSpec>| {
            let needs_probes = former.upstreams != wanted.upstreams
                || former.health != wanted.health
                || former.nodes != wanted.nodes;
            let concerns_hosts = former.floating_ips != wanted.floating_ips
                || former.redis != wanted.redis
                || former.sessions != wanted.sessions;
            may_be_refused(former, &wanted, force) || ((needs_probes || concerns_hosts) && !force)
        };
        let asks_hosts = asks_hosts && state.wanted_spec().as_ref().is_some_and(is_relevant);
        let checks = if asks_hosts {
            self.ask_hosts(&wanted).await
        } else {
            Vec::new()
        };

        let former = state.wanted_spec();
        let unservable =
            former.and_then(|former| refusal_by_hosts(former, &wanted, &checks, force));
        let untested = if force {
            None
        } else {
            hosts::untested_address(&state, &wanted)
        };
        let unservable = unservable.or(untested);
        warnings.extend(
            former
                .and_then(|former| profiles::warning(&former.timing(), &wanted.timing(), &checks)),
        );
        warnings.extend(hosts::failed_probes(&wanted, &checks));
        warnings.extend(hosts::not_followed(&checks));
        warnings.extend(hosts::removed_ports(&state, &wanted));

        let broken_routes = hosts::broken_routes(&state, &wanted, &checks);
        // Applies the command to a copy of the state, because a separate check here could diverge
        // from the state machine.
        let command = Command::ApplySpec {
            spec: Arc::new(wanted),
        };
        let applied =
            State::clone(&state).apply(revision + 1, &Proposal::by_controller(state.wall, command));
        let refusal = applied
            .result
            .err()
            .map(|refusal| refusal.with_names(|node| state.node_name(node)));

        let refusal = refusal.or(unservable).unwrap_or_default();
        Ok(Response::new(v1::CheckSpecResponse {
            revision,
            refusal,
            changes,
            warnings,
            spec_revision,
            broken_routes,
        }))
    }

    async fn list_specs(
        &self,
        request: Request<v1::ListSpecsRequest>,
    ) -> Result<Response<v1::ListSpecsResponse>, Status> {
        let reader = self.0.reader(&request)?;
        let state = state(&*self.0.backend, request.get_ref().consistency()).await?;
        Ok(Response::new(specs_to_pb(&state, reader)))
    }
}

/// An authorised call of `ApplySpec` or `TrySpec`.
struct SpecReplacement {
    request: v1::ApplySpecRequest,
    /// The caller's role. A viewer may make a dry run, whose result shows the present values.
    reader: Role,
    /// Whether the caller may have the nodes check the specification.
    asks_hosts: bool,
    needs_confirmation: bool,
}

impl Service {
    async fn replace_spec(
        &self,
        caller: &str,
        given: Mutation,
        change: SpecReplacement,
    ) -> Result<v1::ApplySpecResponse, Status> {
        let SpecReplacement {
            request,
            reader,
            asks_hosts,
            needs_confirmation,
        } = change;
        let _turn = if given.dry_run {
            Some(self.0.spec_check.lock().await)
        } else {
            None
        };
        let wanted = self.parse_spec(&request.spec_json)?;
        let trial = request.trial_ms.map(Duration::from_millis);
        if trial.is_some_and(|duration| !TRIAL_LENGTHS.contains(&duration)) {
            return Err(invalid(
                "trial_ms",
                "a trial lasts from one second to one day",
            ));
        }

        if asks_hosts {
            self.0.backend.require_leader()?;
            if let Some(refusal) = self.unservable(&wanted, request.force).await {
                return Err(ApiError::new(ErrorReason::RuleForbids, refusal).into());
            }
        }

        let changes = if given.dry_run {
            spec_changes(&*self.0.backend.linearizable().await?, &wanted, reader)
        } else {
            Vec::new()
        };
        let spec = Arc::new(wanted);
        let command = match trial {
            Some(duration) => Command::TrySpec {
                spec,
                duration,
                needs_confirmation,
            },
            None => Command::ApplySpec { spec },
        };

        let revision = self
            .0
            .backend
            .change(caller, given, OperatorAction::Propose(command))
            .await?;
        Ok(v1::ApplySpecResponse {
            revision: revision.0,
            changes,
        })
    }

    fn parse_spec(&self, text: &str) -> Result<ClusterSpec, Status> {
        check_json_field("spec_json", text)?;
        let state = self.0.backend.local_state();
        spec::successor_from_json(text.as_bytes(), state.wanted_spec().map(|spec| &**spec))
            .map_err(|error| invalid("spec_json", error))
    }

    /// Asks the nodes about a change of addresses, certificates or timings. Returns the refusal if
    /// none could serve or lead, or if a name would get an untested address.
    async fn unservable(&self, wanted: &ClusterSpec, force: bool) -> Option<String> {
        let state = self.0.backend.local_state();
        if !force && let Some(refusal) = hosts::untested_address(&state, wanted) {
            return Some(refusal);
        }

        let former = state.wanted_spec().cloned()?;
        if !may_be_refused(&former, wanted, force) {
            return None;
        }
        refusal_by_hosts(&former, wanted, &self.ask_hosts(wanted).await, force)
    }

    async fn ask_hosts(&self, wanted: &ClusterSpec) -> Vec<v1::HostCheck> {
        let spec_json = String::from_utf8_lossy(&spec::to_json(wanted)).into_owned();
        let request = v1::CheckHostsRequest {
            spec_json,
            ..v1::CheckHostsRequest::default()
        };
        self.0
            .backend
            .check_hosts(request, Some(wanted.clone()))
            .await
    }
}

/// Whether the change is of a kind that the hosts may refuse.
fn may_be_refused(former: &ClusterSpec, wanted: &ClusterSpec, force: bool) -> bool {
    let changes_service = (&former.floating_ips, &former.certificates)
        != (&wanted.floating_ips, &wanted.certificates);
    (changes_service && !force) || former.timing() != wanted.timing()
}

/// `force` does not pass a heartbeat that is too short. Without a leader, no later change could
/// correct it.
fn refusal_by_hosts(
    former: &ClusterSpec,
    wanted: &ClusterSpec,
    checks: &[v1::HostCheck],
    force: bool,
) -> Option<String> {
    let unservable = if force {
        None
    } else {
        hosts::unservable(wanted, checks)
    };
    unservable.or_else(|| profiles::refusal(&former.timing(), &wanted.timing(), checks))
}

fn spec_changes(state: &State, wanted: &ClusterSpec, reader: Role) -> Vec<v1::SpecChange> {
    let compare = if reader.reads_secrets() {
        diff::changes
    } else {
        diff::masked_changes
    };
    let changes = state
        .wanted_spec()
        .into_iter()
        .flat_map(|former| compare(former, wanted));
    changes
        .map(|diff::Change { key, before, after }| v1::SpecChange { key, before, after })
        .collect()
}
