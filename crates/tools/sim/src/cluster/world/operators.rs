//! Simulated clients and operators: placing rooms, reading, moving addresses, and replacing lost
//! machines.

use super::node::Node;
use crate::clock::{MS, TrueTime};
use crate::cluster::pending::{Replacement, RequestOutcome};
use crate::cluster::run_seed::SimulationRun;
use crate::cluster::seeded_bug::SeededBug;
use crate::random::random_subset;
use crate::runtime::{Executor, ProcessId, Raft, SimRuntime, spawn};
use crate::violation::Rule;
use std::sync::Arc;
use std::time::Duration;
use twinsite_cluster_tasks::{ControllerHandle, NodeRuntime};
use twinsite_consensus::{MemberRole, ProposeError, TransferError};
use twinsite_controller::{OperatorAction, OperatorAnswer, OperatorRefusal, OperatorRequest};
use twinsite_model::spec::NodeSpec;
use twinsite_model::{
    Command, DrillOutcome, Generation, Incarnation, MoveKind, MoveRequest, MoveTarget, NodeId,
    Profile, Proposal, RequestId, Revision, RoomKey, SafetyRule,
};

/// Number of rooms that are placed repeatedly.
const ROOMS: u8 = 12;

/// Maximum pause that an operator requests.
const PAUSE_MAX: TrueTime = 2_000 * MS;

/// Time for which a leader with the lease-read bug trusts its last quorum acknowledgement.
const LEASE_READ_TIMEOUT: Duration = Duration::from_millis(75);

impl SimulationRun {
    /// Sends one random client or operator request.
    pub(crate) fn send_random_request(&mut self) {
        self.replace();
        if self.drilling.u32(..100) < self.plan.drills {
            self.drill();
        }

        let node = self.random.usize(..self.nodes.len());
        let id = self.nodes[node].id;
        let (Some(raft), Some(process)) = (self.nodes[node].raft(), self.nodes[node].process)
        else {
            return;
        };
        if self.random.u32(..100) < self.plan.operator_requests {
            return self.event(Self::send_operator_request);
        }

        if self.random.u32(..100) < self.plan.behaviour.restless && self.provider.is_used() {
            let to = self.nodes[self.random.usize(..self.nodes.len())].id;
            return self.event(|incarnation, _| incarnation.moved_by_hand(to));
        }

        let heard = Arc::clone(&self.heard);
        let record = move |what| heard.lock().push(what);

        if self.random.u32(..3) == 0 {
            let floor = self.oracle.acknowledged();
            let mistake = self.mistake;
            drop(spawn(process, async move {
                record(read(&raft, id, floor, mistake).await);
            }));
        } else {
            self.requests += 1;
            let request =
                RequestId::new(format!("r{}", self.requests)).expect("the request id is short");
            let room = RoomKey([self.random.u8(..ROOMS); 16]);
            let upstreams = &self.plan.spec.upstreams;
            let upstream = upstreams[self.random.usize(..upstreams.len())].name.clone();
            let state = raft.state();
            let replace = state
                .sessions
                .pins
                .get(&room)
                .map(|pin| pin.upstream.clone());

            let command = Command::PinRoom {
                room,
                upstream,
                replace,
                token: state.session_token(),
            };
            drop(spawn(process, async move {
                record(propose(&raft, request, command).await);
            }));
        }
    }

    /// Sends a random operator request to a node that believes it leads.
    fn send_operator_request(&mut self, number: u64) {
        let Some((raft, controller_task, process)) = self.some_leader() else {
            return;
        };
        if self.random.u32(..8) == 0 {
            self.liveness.restart(Executor::now());
            return self.transfer(number, raft, process);
        }
        if self.plan.changes_profile && self.random.u32(..4) == 0 {
            return self.change_profile(number);
        }

        let ips = self.plan.spec.floating_ips.with_spares();
        let ip = ips[self.random.usize(..ips.len())].name.clone();

        let is_spare = self.plan.spec.service_ips().all(|it| it.name != ip);

        let action = match self.random.u32(..10) {
            0..6 if is_spare => OperatorAction::Rehearse(ip),
            0..6 => {
                let kind = if self.random.u32(..3) > 0 {
                    MoveKind::Switchover
                } else {
                    MoveKind::Failover
                };
                let to = if self.random.bool() {
                    MoveTarget::Best
                } else {
                    MoveTarget::Node(self.nodes[self.random.usize(..self.nodes.len())].id)
                };

                let overrides = random_subset(SafetyRule::ALL, || self.random.u32(..8) == 0);
                OperatorAction::Move(MoveRequest {
                    ip,
                    kind,
                    to,
                    overrides,
                    closes: false,
                })
            }
            6 => {
                self.liveness.restart(Executor::now());
                OperatorAction::Abort {
                    ip,
                    detail: "changed my mind".to_owned(),
                }
            }
            7 => OperatorAction::Pause {
                duration: Some(Duration::from_nanos(self.random.u64(MS..PAUSE_MAX))),
                reason: "work".to_owned(),
            },
            8 => OperatorAction::Propose(Command::Resume { expired: false }),
            _ => OperatorAction::Propose(Command::ResetBreaker),
        };
        self.note(|| format!("#{number} a person wants {action:?}"));

        let heard = Arc::clone(&self.heard);
        drop(spawn(process, async move {
            let answer = operate(&controller_task, action).await;
            heard.lock().push(answer);
        }));
    }

    /// Applies `region` in place of `wan`, or the reverse.
    pub(crate) fn change_profile(&mut self, number: u64) {
        let Some((raft, controller_task, process)) = self.some_leader() else {
            return;
        };
        let Some(mut spec) = raft.state().wanted_spec().cloned() else {
            return;
        };

        let profile = if spec.profile == Profile::Wan {
            Profile::Region
        } else {
            Profile::Wan
        };
        Arc::make_mut(&mut spec).profile = profile;
        self.note(|| format!("#{number} a person applies the profile {profile}"));
        self.count("changes of the profile", 1);
        self.liveness.restart(Executor::now());

        drop(spawn(process, async move {
            drop(
                operate(
                    &controller_task,
                    OperatorAction::Propose(Command::ApplySpec { spec }),
                )
                .await,
            );
        }));
    }

    /// Begins, stops or ends a drill at a node that believes it leads. Faults during the drill are
    /// real ones.
    fn drill(&mut self) {
        let Some((raft, controller_task, process)) = self.some_leader() else {
            return;
        };

        let heard = Arc::clone(&self.heard);
        let chance = &mut self.drilling;
        let what = chance.u32(..6);
        let node = NodeId(chance.u64(1..=5));

        let timeout = Duration::from_millis(chance.u64(1..5_000));
        drop(spawn(process, async move {
            let state = raft.state();
            let action = match (what, &state.drill) {
                (0..3, _) => OperatorAction::BeginDrill {
                    name: "sim".to_owned(),
                    person: "ada".to_owned(),
                    runner: node,
                    incarnation: state
                        .nodes
                        .get(&node)
                        .map_or(Incarnation(0), |recorded| recorded.incarnation),
                    timeout,
                },
                (3, Some(drill)) => OperatorAction::Propose(Command::EndDrill {
                    drill: drill.id,
                    outcome: DrillOutcome::Passed,
                    summary: "{}".to_owned(),
                }),
                _ => OperatorAction::StopDrill {
                    reason: "changed my mind".to_owned(),
                },
            };

            let answer = match operate(&controller_task, action).await {
                RequestOutcome::Granted(_, revision) => {
                    RequestOutcome::Granted("wishes about drills carried out", revision)
                }
                RequestOutcome::WishRefused => RequestOutcome::DrillRefused,
                other => other,
            };
            heard.lock().push(answer);
        }));
    }

    /// Requests a leadership transfer to a random node, regardless of the consequences.
    fn transfer(&mut self, number: u64, raft: Raft, process: ProcessId) {
        let to = self.nodes[self.random.usize(..self.nodes.len())].id;
        self.note(|| format!("#{number} a person wants {to} to lead"));
        let heard = Arc::clone(&self.heard);
        drop(spawn(process, async move {
            let done = raft.transfer_leadership(to).await;
            heard.lock().push(RequestOutcome::Transferred(done));
        }));
    }

    pub(crate) fn some_leader(&self) -> Option<(Raft, ControllerHandle, ProcessId)> {
        let leads = |node: &&Node| {
            node.raft()
                .is_some_and(|raft| raft.status().borrow().is_leader)
        };
        let leader = self.nodes.iter().find(leads)?;
        let running = leader.running()?;
        Some((
            running.context.raft.clone(),
            running.context.controller_task.clone(),
            leader.process?,
        ))
    }

    /// Asks a node that believes it leads to retire the old node and add the new one. The
    /// membership reconciler does the rest.
    fn replace(&mut self) {
        if self.replacing {
            return;
        }
        let Some(Replacement { old, new }) = self.replacement else {
            return;
        };
        let Some((raft, controller_task, process)) = self.some_leader() else {
            return;
        };

        let place = self.nodes.iter().position(|node| node.id == new);
        let Some(former) = place.map(|place| self.plan.spec.nodes[place].clone()) else {
            return;
        };

        self.replacing = true;
        let heard = Arc::clone(&self.heard);
        let answer = spawn(process, async move {
            let state = raft.state();
            let Some(spec) = &state.spec else {
                return false;
            };

            let action = match (spec.node(old), spec.node(new)) {
                (Some(_), _) => Some(OperatorAction::RemoveNode(old)),
                (None, None) => Some(OperatorAction::PutNode(NodeSpec { id: new, ..former })),
                (None, Some(_)) => None,
            };
            if let Some(action) = action {
                drop(operate(&controller_task, action).await);
                return false;
            }

            let status = raft.status().borrow().clone();
            let role = status.members.get(&new).map(|member| member.role);
            let is_in = role == Some(MemberRole::Voter) && !status.members.contains_key(&old);
            is_in && status.is_leader && !status.is_changing
        });

        drop(spawn(ProcessId::WORLD, async move {
            let done = answer.await.unwrap_or(false);
            heard.lock().push(RequestOutcome::Replaced(done));
        }));
    }

    pub(crate) fn collect_outcomes(&mut self) {
        let heard = std::mem::take(&mut *self.heard.lock());
        let now = Executor::now();

        for heard in heard {
            let what = match heard {
                RequestOutcome::Acknowledged(generation, request, revision) => {
                    self.trace.mix(&[now, revision.0]);
                    self.oracle.acknowledge(generation, request, revision, now);
                    "commands acknowledged"
                }
                RequestOutcome::Read {
                    node,
                    floor,
                    revision,
                } => {
                    self.oracle.read(node, floor, revision, now);
                    "reads answered"
                }
                RequestOutcome::Late => "commands that came too late",
                RequestOutcome::Unknown => "commands of unknown outcome",
                RequestOutcome::Refused => "commands refused",
                RequestOutcome::NotRead => "reads refused",
                RequestOutcome::Granted(what, revision) => {
                    self.trace.mix(&[now, revision]);
                    what
                }
                RequestOutcome::Transferred(Ok(())) => "transfers of leadership",
                RequestOutcome::Transferred(Err(TransferError::Failed(_))) => {
                    "transfers that failed"
                }
                RequestOutcome::Transferred(Err(_)) => "transfers that were not tried",
                RequestOutcome::WishRefused => "wishes refused",
                RequestOutcome::DrillRefused => "wishes about drills refused",
                RequestOutcome::NotAnswered => "wishes that nobody answered",
                RequestOutcome::Recovered(Ok(recovered)) => {
                    self.recovered(recovered);
                    "forced recoveries"
                }
                RequestOutcome::Recovered(Err(why)) => {
                    self.oracle.report(
                        Rule::Recovers,
                        now,
                        format!("forced recovery failed: {why}"),
                    );
                    continue;
                }
                RequestOutcome::Replaced(false) => {
                    self.replacing = false;
                    "steps of a replacement that were tried again"
                }
                RequestOutcome::Replaced(true) => {
                    self.replacing = false;
                    self.replacement = None;
                    "replaced nodes"
                }
            };
            self.count(what, 1);
        }
    }
}

pub(crate) async fn operate(
    controller_task: &ControllerHandle,
    action: OperatorAction,
) -> RequestOutcome {
    let request = OperatorRequest {
        by: "ada".to_owned(),
        request: None,
        expected_revision: None,
        preconditions: Vec::new(),
        action,
    };

    match controller_task.operator(request).await {
        Ok(Ok(answer)) => {
            let (OperatorAnswer::Done { revision }
            | OperatorAnswer::Unchanged { revision }
            | OperatorAnswer::Repeated { revision }
            | OperatorAnswer::Began { revision, .. }) = answer;
            RequestOutcome::Granted("wishes carried out", revision.0)
        }
        Ok(Err(OperatorRefusal::OutcomeUnknown)) | Err(_) => RequestOutcome::NotAnswered,
        Ok(Err(_)) => RequestOutcome::WishRefused,
    }
}

async fn propose(raft: &Raft, request: RequestId, command: Command) -> RequestOutcome {
    let proposal = Proposal {
        at: SimRuntime::wall_now(),
        by: "sim".to_owned(),
        request: Some(request.clone()),
        expected_revision: None,
        preconditions: Vec::new(),
        command,
    };
    match raft.propose(&proposal).await {
        // The room may have moved meanwhile, which leaves the state unchanged.
        Ok(applied) if applied.events.is_empty() => RequestOutcome::Late,
        Ok(applied) => RequestOutcome::Acknowledged(raft.generation(), request, applied.revision),
        Err(ProposeError::OutcomeUnknown) => RequestOutcome::Unknown,
        Err(_) => RequestOutcome::Refused,
    }
}

async fn read(
    raft: &Raft,
    node: NodeId,
    floor: (Generation, Revision),
    mistake: Option<SeededBug>,
) -> RequestOutcome {
    if mistake == Some(SeededBug::TrustTheFlag) && raft.status().borrow().is_leader {
        return RequestOutcome::Read {
            node,
            floor,
            revision: (raft.generation(), raft.state().revision),
        };
    }

    let fresh = raft
        .quorum_ack_age()
        .is_some_and(|age| age < LEASE_READ_TIMEOUT);
    if mistake == Some(SeededBug::LeaseRead) && raft.status().borrow().is_leader && fresh {
        return RequestOutcome::Read {
            node,
            floor,
            revision: (raft.generation(), raft.state().revision),
        };
    }

    let Ok(index) = raft.read_index().await else {
        return RequestOutcome::NotRead;
    };
    if mistake == Some(SeededBug::ReadBeforeApplied) {
        return RequestOutcome::Read {
            node,
            floor,
            revision: (raft.generation(), raft.state().revision),
        };
    }

    match raft.wait_applied(index, Duration::from_secs(2)).await {
        Ok(()) => RequestOutcome::Read {
            node,
            floor,
            revision: (raft.generation(), raft.state().revision),
        },
        Err(_) => RequestOutcome::NotRead,
    }
}
