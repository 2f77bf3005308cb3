//! Derives the servers and their leader from the mirrored keys: the member with the oldest session leads. Pure.

use super::keys;
use crate::{Compare, Error, MemberInfo, Membership, Op, Snapshot, Txn, member_key};

pub fn membership(snapshot: &Snapshot, member_id: u64) -> Membership {
    let mut members = snapshot.members();
    // The first server writes its record only after the store has opened.
    members.entry(member_id).or_default();
    let voters: Vec<u64> = members.into_iter().filter(|(_, info)| !info.removed).map(|(id, _)| id).collect();
    let sessions = voters.iter().filter_map(|&id| Some((snapshot.get(&keys::session(id))?.mod_revision, id)));
    let leader_id = sessions.clone().min().map_or(0, |(_, id)| id);
    let active = sessions.map(|(_, id)| id).filter(|&id| id != member_id).collect();
    Membership { member_id, leader_id, voters, learners: Vec::new(), active }
}

/// Builds the transaction that removes a member. It fails if the server that should remain was removed meanwhile.
pub fn plan_removal(snapshot: &Snapshot, id: u64) -> Result<Txn, Error> {
    let rejected = |problem: &str| Error::InvalidChange { reason: format!("member {id:016x} {problem}") };
    let info = snapshot.members().remove(&id).ok_or_else(|| rejected("is not in the cluster"))?;
    let remaining = membership(snapshot, id).active.first().and_then(|&other| snapshot.get(&member_key(other)));
    let remaining = remaining.ok_or_else(|| rejected("is the only running server"))?;
    let value = MemberInfo { removed: true, ..info }.encode();
    Ok(Txn {
        compare: vec![Compare::ModRevision { key: remaining.key.clone(), equals: remaining.mod_revision }],
        then: vec![Op::Put { key: member_key(id), value, lease: None }],
        otherwise: Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{KeyValue, map::Map};

    /// Members 1 to 3, of which 3 was removed, with these sessions from the oldest on.
    fn snapshot(sessions: &[u64]) -> Snapshot {
        let record = |id: u64| (member_key(id), MemberInfo { removed: id == 3, ..MemberInfo::default() }.encode());
        let sessions = sessions.iter().map(|&id| (keys::session(id), bytes::Bytes::new()));
        let mut map = Map::default();
        for ((key, value), mod_revision) in (1..=3).map(record).chain(sessions).zip(2..) {
            map.insert(Arc::new(KeyValue { key, value, create_revision: 2, mod_revision, version: 1, lease: None }));
        }
        Snapshot { map, revision: 10 }
    }

    #[test]
    fn member_with_the_oldest_session_leads() {
        for (sessions, leader) in [(vec![], 0), (vec![1, 2], 1), (vec![2, 1], 2), (vec![3, 9, 1], 1)] {
            let membership = membership(&snapshot(&sessions), 1);
            assert_eq!((membership.leader_id, membership.voters), (leader, vec![1, 2]), "{sessions:?}");
        }
    }

    #[test]
    fn only_running_server_cannot_be_removed() {
        assert!(plan_removal(&snapshot(&[1, 3]), 1).is_err());
        assert!(plan_removal(&snapshot(&[1, 3]), 2).is_ok());
    }
}
