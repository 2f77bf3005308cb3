//! An external etcd has raised an alarm, or cannot be compacted.

use api::cluster_api::Datastore;

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let servers = &index.cluster.servers;
    let Some(datastore) = &servers.status.datastore else { return };
    for alarm in &datastore.alarms {
        let hint = if alarm == Datastore::NO_SPACE {
            "Compact and defragment etcd, or raise its --quota-backend-bytes. Then run `etcdctl alarm disarm`"
        } else {
            "Keep the servers' snapshots. Replace the etcd member that the alarm names, then run `etcdctl alarm disarm`"
        };
        let problem =
            Problem::new(servers.id(), format!("The external etcd has the alarm {alarm}, and refuses writes"));
        diagnosis.report(problem.evidence(hint).next("etcdctl alarm list"));
    }
    if let Some(error) = &datastore.compaction_error {
        let problem = Problem::new(servers.id(), "The external etcd cannot be compacted, and will fill up");
        diagnosis.report(problem.warning().evidence(error).next("etcdctl endpoint status --write-out table"));
    }
}
