//! The authentication and authorization review kinds, which are evaluated and not stored.

use crate::kind::{Kind, Review, Scope};

fn review(group: &'static str, kind: &'static str, plural: &'static str, review: Review) -> Kind {
    Kind { scope: Scope::Cluster, verbs: &["create"], review: Some(review), ..Kind::built_in(group, kind, plural) }
}

const AUTHENTICATION: &str = "authentication.k8s.io";
const AUTHORIZATION: &str = "authorization.k8s.io";

pub fn self_subject() -> Kind {
    review(AUTHENTICATION, "SelfSubjectReview", "selfsubjectreviews", Review::SelfSubject)
}

pub fn token() -> Kind {
    review(AUTHENTICATION, "TokenReview", "tokenreviews", Review::Token)
}

pub fn local_access() -> Kind {
    let kind = review(AUTHORIZATION, "LocalSubjectAccessReview", "localsubjectaccessreviews", Review::SubjectAccess);
    Kind { scope: Scope::Namespaced, ..kind }
}

pub fn self_access() -> Kind {
    review(AUTHORIZATION, "SelfSubjectAccessReview", "selfsubjectaccessreviews", Review::SelfAccess)
}

pub fn self_rules() -> Kind {
    review(AUTHORIZATION, "SelfSubjectRulesReview", "selfsubjectrulesreviews", Review::SelfRules)
}

pub fn access() -> Kind {
    review(AUTHORIZATION, "SubjectAccessReview", "subjectaccessreviews", Review::SubjectAccess)
}
