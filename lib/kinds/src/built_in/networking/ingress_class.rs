//! IngressClass: selects the controller for Ingresses.

use api::{
    json::{non_empty_str, str_field},
    meta,
    net::ingress_class::{
        self, IS_DEFAULT_CLASS_ANNOTATION, NGINX_DEFAULTS, NGINX_DEFAULTS_ANNOTATION,
        listen::{self, Listen},
    },
    validation::{
        field::{Errors, Path},
        names,
    },
};
use serde_json::Value;

use crate::{
    built_in::printer,
    kind::{Context, Kind, Scope, Strategy, UpdateScope},
    table::{Cell, Column},
};

pub fn kind() -> Kind {
    Kind {
        scope: Scope::Cluster,
        columns: vec![
            Column { cell: Cell::Computed, ..Column::name() },
            Column::string("Controller", "The controller that implements this class.").string_at("/spec/controller"),
            Column::string("Parameters", "The controller's configuration resource."),
            Column::age(),
        ],
        strategy: &IngressClasses,
        ..Kind::built_in("networking.k8s.io", "IngressClass", "ingressclasses")
    }
}

struct IngressClasses;

impl Strategy for IngressClasses {
    /// Only a new class gets all defaults. The API server's `migrate` gives a stored one without any the redirect.
    fn prepare_create(&self, object: &mut Value, _context: &Context<'_>) {
        if object["spec"]["controller"] == ingress_class::CONTROLLER
            && ingress_class::stands_for_nginx(meta::name(object))
            && meta::annotation(object, NGINX_DEFAULTS_ANNOTATION).is_none()
        {
            meta::set_annotation(object, NGINX_DEFAULTS_ANNOTATION, &NGINX_DEFAULTS.join(","));
        }
    }

    /// Replacing a class with its manifest must not take the defaults away.
    fn prepare_update(&self, new: &mut Value, old: &Value, _scope: UpdateScope, _context: &Context<'_>) {
        if let (Some(defaults), None) =
            (meta::annotation(old, NGINX_DEFAULTS_ANNOTATION), meta::annotation(new, NGINX_DEFAULTS_ANNOTATION))
        {
            meta::set_annotation(new, NGINX_DEFAULTS_ANNOTATION, defaults);
        }
    }

    fn validate(&self, errors: &mut Errors, object: &Value) {
        let defaults = meta::annotation(object, NGINX_DEFAULTS_ANNOTATION).unwrap_or_default();
        if ingress_class::nginx_defaults(defaults).any(|entry| !NGINX_DEFAULTS.contains(&entry)) {
            let detail = format!("must be none, or a list of {}", NGINX_DEFAULTS.join(", "));
            let metadata = Path::root("metadata");
            errors.invalid_str(&metadata.child("annotations").key(NGINX_DEFAULTS_ANNOTATION), defaults, &detail);
        }
        validate_listen_annotations(errors, object);
        let (path, spec) = (Path::root("spec"), &object["spec"]);
        if let Some(controller) = non_empty_str(spec, "controller") {
            errors.invalid_each(&path.child("controller"), controller, self::controller_errors(controller));
        }
        let Some(parameters) = spec.get("parameters") else { return };
        let path = path.child("parameters");
        let namespace_path = path.child("namespace");
        match (str_field(parameters, "scope"), parameters.get("namespace").and_then(Value::as_str)) {
            ("Namespace", None) => errors.required(&namespace_path, "`scope` is Namespace"),
            ("Namespace", Some(namespace)) => {
                errors.invalid_each(&namespace_path, namespace, names::dns1123_label(namespace))
            }
            ("Cluster", Some(_)) => errors.forbidden(&namespace_path, "`scope` is Cluster"),
            _ => {}
        }
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let is_default = meta::annotation(object, IS_DEFAULT_CLASS_ANNOTATION) == Some("true");
        let name = format!("{}{}", meta::name(object), if is_default { " (default)" } else { "" });
        let parameters = object["spec"].get("parameters").map(|parameters| {
            let group = non_empty_str(parameters, "apiGroup").map(|group| format!(".{group}")).unwrap_or_default();
            format!("{}{group}/{}", str_field(parameters, "kind"), str_field(parameters, "name"))
        });
        vec![name.into(), printer::or_none(parameters.unwrap_or_default()).into()]
    }
}

fn validate_listen_annotations(errors: &mut Errors, class: &Value) {
    let metadata = Path::root("metadata");
    let annotations = class["metadata"]["annotations"].as_object().into_iter().flatten();
    for (name, value) in annotations {
        let text = value.as_str().unwrap_or_default();
        if listen::is_misspelt(name, text) {
            let detail = format!("has no effect under this name: use {}", listen::ANNOTATION);
            errors.invalid_str(&metadata.child("annotations").key(name), text, &detail);
        }
        if listen::is_annotation(name)
            && let Err(detail) = Listen::parse(text)
        {
            errors.invalid_str(&metadata.child("annotations").key(name), text, detail);
        }
    }
}

/// Validates a controller name such as `example.com/ingress`.
fn controller_errors(name: &str) -> Vec<String> {
    let Some((domain, path)) = name.split_once('/').filter(|(domain, path)| !domain.is_empty() && !path.is_empty())
    else {
        return vec!["must be a domain and a path (such as example.com/ingress)".to_owned()];
    };
    let mut messages = names::dns1123_subdomain(domain);
    if !path.bytes().all(|b| b.is_ascii_alphanumeric() || b"/-._~%!$&'()*+,;=:".contains(&b)) {
        messages.push("must have a valid HTTP path".to_owned());
    }
    messages
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::table;

    #[test]
    fn refuses_invalid_listen_annotations() {
        let annotations = json!({"minik8s.io/listen": "source-range=10.0.0.0/8", "entrypoint.minik8s.io/a": "http=81",
            "minik8s.io/listens": "http=82"});
        let class = json!({"metadata": {"name": "a", "annotations": annotations}, "spec": {"controller": "a.b/c"}});
        let fields: Vec<String> = kind().validate(&class).into_iter().map(|cause| cause.field).collect();
        assert_eq!(fields, ["metadata.annotations[minik8s.io/listen]", "metadata.annotations[minik8s.io/listens]"]);
    }

    #[test]
    fn validates_controller_and_parameters() {
        let with_parameters = |parameters: Value| json!({"controller": "a.b/c", "parameters": parameters});
        let table = [
            (json!({"controller": "a.b/c"}), ""),
            (json!({}), "spec.controller"),
            (json!({"controller": "a"}), "spec.controller"),
            (json!({"controller": "A/b c"}), "spec.controller spec.controller"),
            (with_parameters(json!({"kind": "K", "name": "n"})), ""),
            (with_parameters(json!({"kind": "K", "name": "n", "namespace": "a"})), "spec.parameters.namespace"),
            (with_parameters(json!({"kind": "K", "name": "n", "scope": "Namespace"})), "spec.parameters.namespace"),
            (
                with_parameters(json!({"kind": "K", "name": "a/b", "scope": "x"})),
                "spec.parameters.name spec.parameters.scope",
            ),
        ];
        for (spec, expected) in table {
            let mut object = json!({"metadata": {"name": "a"}, "spec": spec});
            kind().default(&mut object);
            let fields: Vec<String> = kind().validate(&object).into_iter().map(|cause| cause.field).collect();
            assert_eq!(fields.join(" "), expected, "{spec}");
        }
        let object = json!({"metadata": {"name": "a", "annotations": {IS_DEFAULT_CLASS_ANNOTATION: "true"}},
            "spec": {"controller": "a.b/c", "parameters": {"apiGroup": "x.y", "kind": "K", "name": "n"}}});
        assert_eq!(json!(table::cells(&kind(), &object, 0)), json!(["a (default)", "a.b/c", "K.x.y/n", "<unknown>"]));
    }
}
