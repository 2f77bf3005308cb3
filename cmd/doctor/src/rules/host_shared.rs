//! Namespaces may use each other's hosts. An upgrade or an import allows this where it was in use.

use std::collections::BTreeSet;

use ingress_config::hosts::{CATCH_ALL_ANNOTATION, CERTIFICATES_ANNOTATION, SHARED_HOSTS_ANNOTATION, Sharing};

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    mute::MUTE_ANNOTATION,
    text,
    views::View,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let Some(class) = index.built_in_ingress_class().filter(|_| !index.is_ingress_disabled()) else { return };
    let sharing = Sharing::from_annotations(|name| class.metadata.annotations.get(name).map(String::as_str));
    let (hosts, invalid): (BTreeSet<String>, BTreeSet<String>) =
        sharing.hosts.into_iter().partition(|entry| Sharing::is_host_entry(entry));
    if !invalid.is_empty() {
        let cause = format!("The annotation {SHARED_HOSTS_ANNOTATION} has an entry that is not a host name");
        let problem = Problem::new(class.id(), cause)
            .evidence(&format!("Without effect: {}", text::list(invalid.iter())))
            .evidence("An entry is a name such as shop.example.com or *.example.com, without a scheme, port or path");
        diagnosis.report(problem.warning().next_edit());
    }
    let settings = [
        (SHARED_HOSTS_ANNOTATION, hosts, "Any namespace can take requests for the shared hosts"),
        (CATCH_ALL_ANNOTATION, sharing.catch_all_namespaces, "Requests for any namespace's hosts may fall through to"),
        (CERTIFICATES_ANNOTATION, sharing.certificate_namespaces, "Any namespace's hosts may get certificates from"),
    ];
    for (annotation, entries, effect) in settings {
        if entries.is_empty() {
            continue;
        }
        let problem = Problem::new(class.id(), format!("{effect} {}", text::list(entries.iter())))
            .evidence(&format!("Remove from the annotation {annotation} what you do not need"))
            .evidence(&format!("If all of it is intended, add the annotation {MUTE_ANNOTATION}=host-shared"));
        diagnosis.report(problem.warning().next_edit());
    }
}
