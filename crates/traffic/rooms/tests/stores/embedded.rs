//! The embedded store on a local state instead of a cluster's log.

use crate::contract::StoreUnderTest;
use parking_lot::Mutex;
use std::sync::Arc;
use twinsite_model::spec::from_toml;
use twinsite_model::{
    ApplyResult, Command, Epoch, Format, Proposal, SessionToken, State, WallTime,
};
use twinsite_rooms::{BoxFuture, EmbeddedStore, PinProposalError, PinStore, Proposer};

const SPEC: &str = r#"
version = 1
cluster = "meet"

[[site]]
name = "gra"
announced_ip = "192.0.2.10"

[[site]]
name = "sbg"
announced_ip = "198.51.100.10"

[[node]]
id = 1
name = "gra-1"
site = "gra"
peer = "10.1.0.1:7100"
api = "10.1.0.1:7101"
http = ["10.1.0.1:8080"]

[[upstream]]
name = "one"
site = "gra"
address = "10.1.0.11:3443"

[[upstream]]
name = "two"
site = "gra"
address = "10.1.0.12:3443"

[[upstream]]
name = "three"
site = "gra"
address = "10.1.0.13:3443"
"#;

/// A single-node log that applies each proposal immediately.
#[derive(Clone, Default)]
pub(crate) struct SingleNodeLog(Arc<Mutex<(u64, State)>>);

impl SingleNodeLog {
    fn apply(&self, command: Command) -> ApplyResult {
        let (index, state) = &mut *self.0.lock();
        *index = (*index).max(state.revision.0) + 1;
        state.apply(*index, &Proposal::by_controller(WallTime(*index), command))
    }
}

impl Proposer for SingleNodeLog {
    fn propose(&self, command: Command) -> BoxFuture<'_, Result<ApplyResult, PinProposalError>> {
        Box::pin(async move { Ok(self.apply(command)) })
    }

    fn state(&self) -> Arc<State> {
        Arc::new(self.0.lock().1.clone())
    }
}

pub(crate) struct EmbeddedFixture {
    log: SingleNodeLog,
    store: EmbeddedStore<SingleNodeLog>,
}

impl EmbeddedFixture {
    pub(crate) fn start() -> Self {
        let log = SingleNodeLog::default();
        log.0.lock().1.format = Format::NEWEST;
        let spec = Arc::new(from_toml(SPEC).unwrap());
        assert!(log.apply(Command::ApplySpec { spec }).result.is_ok());
        Self {
            store: EmbeddedStore::new(log.clone()),
            log,
        }
    }
}

impl StoreUnderTest for EmbeddedFixture {
    fn store(&self) -> &dyn PinStore {
        &self.store
    }

    /// Simulates a change of owner, which makes older tokens stale in the replicated state.
    fn raise(&mut self) -> SessionToken {
        let state = &mut self.log.0.lock().1;
        state.moves = Epoch(state.moves.0 + 1);
        state.session_token()
    }

    /// This store never loses acknowledged writes.
    async fn forget(&mut self) -> bool {
        false
    }
}
