//! A class of the built-in ingress has Ingresses, and no annotation that says where they are served.

use api::net::ingress_class::{
    BUILT_IN_CLASS,
    listen::{self, Listen},
};

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    text,
    views::{View, network::Class},
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let mut sharing: Vec<&Class> = Vec::new();
    for class in index.cluster.ingress_classes.live() {
        let ingresses = index.cluster.ingresses.live().filter(|it| index.serves(it));
        let ingresses = Vec::from_iter(ingresses.filter(|it| it.class().unwrap_or(BUILT_IN_CLASS) == class.name()));
        let settings = index.ingress_environment().classes.get(Some(class.name()));
        let Some(settings) = settings.filter(|_| !ingresses.is_empty()) else { continue };
        match settings.listen {
            Err(reason) => {
                let problem = Problem::new(class.id(), "The Ingresses of the class are not served")
                    .evidence(&reason.message(class.name()))
                    .affects(ingresses.iter().map(|it| it.id()));
                diagnosis.report(problem.field("metadata.annotations").next(annotate(class, "source-ranges=CIDR")));
            }
            Ok(ref listen) if class.name() != BUILT_IN_CLASS && **listen == Listen::default() => sharing.push(class),
            Ok(_) => {}
        }
    }
    for class in sharing.iter().filter(|class| !class.metadata.annotations.contains_key(listen::ANNOTATION)) {
        let Some(other) = sharing.iter().find(|other| other.name() != class.name()) else { continue };
        let cause = format!("Every client of IngressClass {} also reaches this class's Ingresses", other.name());
        let problem = Problem::new(class.id(), cause)
            .evidence("If they are for other clients, give the class source-ranges=CIDR,... in place of default");
        diagnosis.report(problem.warning().next(annotate(class, "default")));
    }
}

fn annotate(class: &Class, value: &str) -> String {
    format!("kubectl annotate --overwrite ingressclass {} {}={value}", text::name(class.name()), listen::ANNOTATION)
}
