//! A cluster of one node, in memory.

use crate::{ClusterLink, CommitRefusal, PrivateKey, TxtChange};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, ready};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use twinsite_model::acme::{AcmeCommand, KeyId};
use twinsite_model::spec::DnsProviderKind;
use twinsite_model::{ClusterSpec, Command, Format, NodeId, Proposal, Revision, State, WallTime};

pub(super) struct MemoryCluster {
    state: Mutex<State>,
    keys: Mutex<Vec<PrivateKey>>,
}

impl MemoryCluster {
    pub(super) fn new(spec: ClusterSpec) -> Self {
        let this = Self {
            state: Mutex::new(State {
                format: Format::NEWEST,
                ..State::default()
            }),
            keys: Mutex::default(),
        };
        this.apply(Command::ApplySpec {
            spec: Arc::new(spec),
        })
        .unwrap();

        this.apply(Command::Acme(AcmeCommand::AppointIssuer {
            node: this.me(),
        }))
        .unwrap();
        this
    }

    pub(super) fn apply(&self, command: Command) -> Result<Revision, CommitRefusal> {
        let mut state = self.state.lock();
        let index = state.revision.0 + 1;
        let applied = state.apply(index, &Proposal::by_controller(self.now(), command));
        applied
            .result
            .map(|_| applied.revision)
            .map_err(|refusal| CommitRefusal(refusal.to_string()))
    }
}

impl ClusterLink for MemoryCluster {
    fn me(&self) -> NodeId {
        NodeId(1)
    }

    fn now(&self) -> WallTime {
        WallTime(0).plus(UNIX_EPOCH.elapsed().unwrap())
    }

    fn state(&self) -> Arc<State> {
        Arc::new(self.state.lock().clone())
    }

    fn catch_up(&self) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }

    fn commit(&self, command: AcmeCommand) -> BoxFuture<'_, Result<Revision, CommitRefusal>> {
        ready(self.apply(Command::Acme(command))).boxed()
    }

    fn share_key<'a>(&'a self, key: &'a PrivateKey) -> BoxFuture<'a, Result<(), String>> {
        self.keys.lock().push(key.clone());
        ready(Ok(())).boxed()
    }

    fn find_key<'a>(&'a self, id: &'a KeyId, _: Duration) -> BoxFuture<'a, Option<PrivateKey>> {
        ready(self.keys.lock().iter().find(|key| key.id() == id).cloned()).boxed()
    }

    fn await_owners(&self, _: Revision) -> BoxFuture<'_, Result<(), String>> {
        ready(Ok(())).boxed()
    }

    fn change_txt(&self, _: DnsProviderKind, _: TxtChange) -> BoxFuture<'_, Result<(), String>> {
        ready(Err("this cluster has no DNS provider".to_owned())).boxed()
    }
}
