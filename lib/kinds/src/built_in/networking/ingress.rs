//! Ingress: HTTP routing from outside the cluster to Services.

use api::{
    json::{int, items, non_empty_str, str_field},
    meta,
    net::ingress_class::LEGACY_CLASS_ANNOTATION,
    validation::{
        field::{Errors, Path},
        names,
    },
};
use serde_json::{Value, json};

use crate::{
    built_in::{addresses, printer},
    kind::{Context, Kind, Strategy, Subresource, cow_strs},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        short_names: cow_strs(&["ing"]),
        subresources: vec![Subresource::status()],
        columns: vec![
            Column::name(),
            Column::string("Class", "The IngressClass."),
            Column::string("Hosts", "The hosts that the rules match."),
            Column::string("Address", "The load balancer addresses."),
            Column::string("Ports", "The ports at which it is served."),
            Column::age(),
        ],
        strategy: &Ingresses,
        ..Kind::built_in("networking.k8s.io", "Ingress", "ingresses")
    }
}

const MAX_HOSTS_SHOWN: usize = 3;

struct Ingresses;

impl Strategy for Ingresses {
    fn prepare_create(&self, object: &mut Value, _context: &Context<'_>) {
        object["status"] = json!({"loadBalancer": {}});
    }

    fn validate(&self, errors: &mut Errors, object: &Value) {
        let (path, spec) = (Path::root("spec"), &object["spec"]);
        let rules = items(spec, "rules");
        match spec.get("defaultBackend") {
            Some(default) => validate_backend(errors, &path.child("defaultBackend"), default),
            None if rules.is_empty() => {
                errors.invalid(&path, spec, "either `defaultBackend` or `rules` must be specified")
            }
            None => {}
        }
        for (index, rule) in rules.iter().enumerate() {
            let (field_path, host) = (path.child("rules"), str_field(rule, "host"));
            let field_path = field_path.index(index);
            if !host.is_empty() {
                errors.invalid_each(&field_path.child("host"), host, self::host_errors(host));
                reject_ip_host(errors, &field_path.child("host"), host);
            }
            for (index, path) in rule.pointer("/http/paths").and_then(Value::as_array).into_iter().flatten().enumerate()
            {
                self::validate_path(errors, &field_path.child("http").child("paths").index(index), path);
            }
        }
        for (index, tls) in items(spec, "tls").iter().enumerate() {
            let field_path = path.child("tls");
            let field_path = field_path.index(index);
            for (index, host) in items(tls, "hosts").iter().filter_map(Value::as_str).enumerate() {
                errors.invalid_each(&field_path.child("hosts").index(index), host, self::host_errors(host));
            }
        }
        let path = Path::root("status.loadBalancer.ingress");
        for (index, ingress_point) in printer::load_balancer_ingress(object).iter().enumerate() {
            reject_ip_host(errors, &path.index(index).child("hostname"), str_field(ingress_point, "hostname"));
        }
    }

    fn validate_create(&self, errors: &mut Errors, object: &Value) {
        if let Some(class) = meta::annotation(object, LEGACY_CLASS_ANNOTATION)
            && object.pointer("/spec/ingressClassName").is_some_and(|class_name| class_name != class)
        {
            let detail = "must be the same as `ingressClassName`";
            errors.invalid_str(&Path::root("annotations").child(LEGACY_CLASS_ANNOTATION), class, detail);
        }
    }

    fn warnings(&self, object: &Value, old: Option<&Value>) -> Vec<String> {
        let uses_annotation_only = meta::annotation(object, LEGACY_CLASS_ANNOTATION).is_some()
            && object["spec"].get("ingressClassName").is_none();
        let warning = (old.is_none() && uses_annotation_only).then(|| {
            format!("annotation {LEGACY_CLASS_ANNOTATION:?} is deprecated, please use 'spec.ingressClassName' instead")
        });
        warning.into_iter().collect()
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let spec = &object["spec"];
        let ports = if items(spec, "tls").is_empty() { "80" } else { "80, 443" };
        vec![
            printer::text_or_none(spec, "ingressClassName").into(),
            format_hosts(items(spec, "rules")).into(),
            printer::balancer_addresses(object).join(",").into(),
            ports.into(),
        ]
    }
}

/// Formats the Hosts column: `a.example.com,b.example.com`, or `*` if no rule names a host.
fn format_hosts(rules: &[Value]) -> String {
    let mut displayed = Vec::new();
    for rule in rules {
        if displayed.len() == MAX_HOSTS_SHOWN {
            return format!("{} + {} more...", displayed.join(","), rules.len() - MAX_HOSTS_SHOWN);
        }
        displayed.extend(non_empty_str(rule, "host"));
    }
    if displayed.is_empty() { "*".to_owned() } else { displayed.join(",") }
}

/// Validates a host such as `example.com` or `*.example.com`.
fn host_errors(text: &str) -> Vec<String> {
    match text.strip_prefix('*').filter(|rest| rest.starts_with('.')) {
        // Substitute a label for the wildcard.
        Some(rest) => names::dns1123_subdomain(&format!("a{rest}")),
        None => names::dns1123_subdomain(text),
    }
}

fn reject_ip_host(errors: &mut Errors, field_path: &Path<'_>, host: &str) {
    errors.invalid_each(field_path, host, addresses::not_ip(host));
}

fn validate_path(errors: &mut Errors, field_path: &Path<'_>, rule: &Value) {
    let (kind, path) = (rule.get("pathType").and_then(Value::as_str), str_field(rule, "path"));
    let Some(kind) = kind else { return errors.required(&field_path.child("pathType"), "") };
    errors.one_of(&field_path.child("pathType"), Some(kind), &["Exact", "ImplementationSpecific", "Prefix"]);
    let is_exact_or_prefix = ["Exact", "Prefix"].contains(&kind);
    let path_field = field_path.child("path");
    if !path.starts_with('/') && (is_exact_or_prefix || kind == "ImplementationSpecific" && !path.is_empty()) {
        errors.invalid_str(&path_field, path, "must begin with '/'");
    }
    if is_exact_or_prefix {
        // Proxies interpret these inconsistently.
        for part in ["//", "/./", "/../", "%2f", "%2F"].into_iter().filter(|part| path.contains(part)) {
            errors.invalid_str(&path_field, path, &format!("must not contain '{part}'"));
        }
        for suffix in ["/..", "/."].into_iter().filter(|suffix| path.ends_with(suffix)) {
            errors.invalid_str(&path_field, path, &format!("must not end with '{suffix}'"));
        }
    }
    validate_backend(errors, &field_path.child("backend"), rule.get("backend").unwrap_or(&Value::Null));
}

fn validate_backend(errors: &mut Errors, field_path: &Path<'_>, backend: &Value) {
    match (backend.get("service"), backend.get("resource")) {
        (Some(service), None) => self::validate_service(errors, field_path, service),
        (None, Some(resource)) => {
            let field_path = field_path.child("resource");
            if let Some(group) = resource.get("apiGroup").and_then(Value::as_str) {
                errors.invalid_each(&field_path.child("apiGroup"), group, names::dns1123_subdomain(group));
            }
            for key in ["kind", "name"] {
                match non_empty_str(resource, key) {
                    None => errors.required(&field_path.child(key), ""),
                    Some(value) => errors.invalid_each(&field_path.child(key), value, names::path_segment(value)),
                }
            }
        }
        _ => errors.invalid_str(field_path, "", "must be either a service or a resource"),
    }
}

fn validate_service(errors: &mut Errors, field_path: &Path<'_>, service: &Value) {
    let (path, port) = (field_path.child("service"), &service["port"]);
    match non_empty_str(service, "name") {
        None => errors.required(&path.child("name"), ""),
        Some(name) => errors.invalid_each(&path.child("name"), name, names::dns1123_label(name)),
    }
    let path = path.child("port");
    match (non_empty_str(port, "name"), int(port, "number").filter(|number| *number != 0)) {
        (None, None) => errors.required(field_path, "port name or number is required"),
        (Some(_), Some(_)) => errors.invalid_str(field_path, "", "must name its port either by name or by number"),
        (Some(name), None) => errors.invalid_each(&path.child("name"), name, names::port_name(name)),
        (None, Some(number)) => {
            for message in names::port_number(number) {
                errors.invalid(&path.child("number"), &number.into(), &message);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table;

    fn error_fields(spec: &Value) -> String {
        let object = json!({"metadata": {"name": "a", "namespace": "n"}, "spec": spec});
        let fields: Vec<String> = kind().validate(&object).into_iter().map(|cause| cause.field).collect();
        fields.join(" ")
    }

    #[test]
    fn validates_rules_and_backends() {
        let service = json!({"service": {"name": "s", "port": {"number": 80}}});
        let table = [
            (json!({}), "spec"),
            (json!({"defaultBackend": service}), ""),
            (json!({"defaultBackend": {}}), "spec.defaultBackend"),
            (json!({"defaultBackend": {"service": {"name": "s"}}}), "spec.defaultBackend"),
            (json!({"defaultBackend": {"resource": {"kind": "K"}}}), "spec.defaultBackend.resource.name"),
            (json!({"rules": [{"host": "*.a.b"}, {"host": "a.*"}]}), "spec.rules[1].host"),
            (json!({"rules": [{"host": "1.2.3.4"}]}), "spec.rules[0].host"),
            (json!({"rules": [{"http": {}}]}), "spec.rules[0].http.paths"),
        ];
        for (spec, expected) in table {
            assert_eq!(error_fields(&spec), expected, "{spec}");
        }
        for (path, kind, expected) in [
            ("/a", "Exact", ""),
            ("", "ImplementationSpecific", ""),
            ("", "Prefix", "path"),
            ("/a//b/.", "Prefix", "path path"),
            ("/a", "Some", "pathType"),
        ] {
            let path = json!({"path": path, "pathType": kind, "backend": service});
            let fields = error_fields(&json!({"rules": [{"http": {"paths": [path]}}]}));
            assert_eq!(fields.replace("spec.rules[0].http.paths[0].", ""), expected, "{path}");
        }
    }

    #[test]
    fn table_truncates_host_list() {
        let row = |hosts: &[&str]| {
            let rules: Vec<Value> = hosts.iter().map(|host| json!({"host": host})).collect();
            let object = json!({"metadata": {"name": "a"}, "spec": {"rules": rules, "tls": [{}]},
                "status": {"loadBalancer": {"ingress": [{"ip": "1.2.3.4"}, {"hostname": "a.b"}]}}});
            json!(table::cells(&kind(), &object, 0))
        };
        for (hosts, displayed) in [
            (&[][..], "*"),
            (&["a", "", "b", "c"], "a,b,c"),
            (&["a", "b", "c", ""], "a,b,c + 1 more..."),
            (&["a", "b", "c", "d", "e"], "a,b,c + 2 more..."),
        ] {
            assert_eq!(row(hosts), json!(["a", "<none>", displayed, "1.2.3.4,a.b", "80, 443", "<unknown>"]));
        }
    }
}
