//! A class of the built-in ingress has Ingresses, and no annotation that says where they are served.

use api::net::ingress_class::{BUILT_IN_CLASS, listen};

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
            Ok(_) if class.name() == BUILT_IN_CLASS || class.metadata.annotations.contains_key(listen::ANNOTATION) => {}
            Ok(_) => sharing.push(class),
        }
    }
    if let [first, second] = sharing[..] {
        let cause = format!("Every client of IngressClass {} also reaches this class's Ingresses", first.name());
        let problem = Problem::new(second.id(), cause)
            .evidence("If they are for other clients, give the class source-ranges=CIDR,... in place of default");
        diagnosis.report(problem.warning().next(annotate(second, "default")));
    }
}

fn annotate(class: &Class, value: &str) -> String {
    format!("kubectl annotate --overwrite ingressclass {} {}={value}", text::name(class.name()), listen::ANNOTATION)
}
