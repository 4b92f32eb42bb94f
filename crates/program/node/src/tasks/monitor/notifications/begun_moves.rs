//! Reports each move once. A leader that cannot commit its decision repeats it about every second.

use std::collections::BTreeMap;
use twinsite_controller::Decision;
use twinsite_model::{FloatingIpName, NodeId, Token};

/// The revoked token and the target of the last reported move of each address, until that move
/// ends.
#[derive(Debug, Default)]
pub(super) struct BegunMoves(BTreeMap<FloatingIpName, (Option<Token>, NodeId)>);

impl BegunMoves {
    /// Records a decision. Returns whether it is new.
    pub(super) fn insert(&mut self, decision: &Decision) -> bool {
        let begun = (decision.from, decision.target);
        self.0.insert(decision.ip.clone(), begun) != Some(begun)
    }

    pub(super) fn remove(&mut self, ip: &FloatingIpName) {
        self.0.remove(ip);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_model::{OperationKind, Reason};

    #[test]
    fn a_repeated_decision_is_new_only_after_its_move_ends() {
        let first = Decision {
            ip: "public".parse().unwrap(),
            kind: OperationKind::Failover,
            reason: Reason::OwnerSilent,
            from: Some(Token::new(1, 1)),
            target: NodeId(3),
            evidence: Vec::new(),
        };
        let mut moves = BegunMoves::default();
        assert!(moves.insert(&first) && !moves.insert(&first));

        moves.remove(&first.ip);
        assert!(moves.insert(&first));
        assert!(moves.insert(&Decision {
            target: NodeId(4),
            ..first
        }));
    }
}
