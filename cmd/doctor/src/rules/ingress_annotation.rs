//! The built-in ingress cannot apply an annotation.

use shared::ingress::Annotations;

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    views::View,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    for ingress in index.cluster.ingresses.live().filter(|ingress| index.serves(ingress)) {
        let annotations = Annotations::of(&ingress.with_hosts_only());
        let invalid = annotations.invalid.iter().map(|invalid| (invalid.fails_closed(), invalid.to_string()));
        for (fails_closed, message) in
            invalid.chain(annotations.guards.unenforced.iter().map(|it| (true, it.to_string())))
        {
            let cause = if fails_closed {
                "The Ingress rejects requests because an annotation is invalid or unsupported"
            } else {
                "An annotation is invalid"
            };
            diagnosis
                .report(Problem::new(ingress.id(), cause).warning_if(!fails_closed).evidence(&message).next_edit());
        }
    }
}
