//! A stored webhook configuration, admission policy or NetworkPolicy cannot be decrypted or decoded.

use crate::{
    diagnosis::{Diagnosis, Problem},
    graph::Id,
    index::Index,
    text,
    views::restriction::Unreadable,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    for Unreadable { kind, object, error } in &index.cluster.unreadable {
        let problem = match object.as_ref().map(Id::of) {
            Some(id) => Problem::new(id, format!("The {kind} cannot be decoded, so it refuses all that it may match"))
                .next(text::kubectl("get -o yaml", id)),
            None => {
                let cause = format!("A stored {kind} cannot be read, so it refuses all that it may match");
                Problem::new(index.cluster.servers.id(), cause).next("journalctl -u minik8s -e")
            }
        };
        diagnosis.report(problem.evidence(error).evidence("Delete it by name, and create it again"));
    }
}
