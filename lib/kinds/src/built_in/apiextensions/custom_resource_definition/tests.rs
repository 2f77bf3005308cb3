//! Validates variants of a valid CRD and compares the field errors.

use api::meta::cause::Cause;
use serde_json::{Value, json};

use super::*;

const CONTEXT: Context<'static> = Context { now: 0, user: "", uid: "", groups: &[], extra: &[] };

/// Returns a valid CRD with the changes applied.
fn crd(changes: &[(&str, Value)]) -> Value {
    let schema = json!({"type": "object", "properties": {
        "spec": {"type": "object", "properties": {"size": {"type": "integer"}, "name": {"type": "string"}}},
        "status": {"type": "object"}}});
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}});
    let mut object = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "widgets.example.com"}, "spec": {"group": "example.com", "scope": "Namespaced",
            "names": {"plural": "widgets", "kind": "Widget"}, "versions": [version]}});
    for (pointer, value) in changes {
        set_pointer(&mut object, pointer, value.clone());
    }
    object
}

/// Sets the value at a JSON pointer. Null removes the field. A value is always appended to a list, whatever the index.
fn set_pointer(object: &mut Value, pointer: &str, value: Value) {
    let (parent, key) = pointer.rsplit_once('/').expect("a pointer");
    let parent = object.pointer_mut(parent).unwrap_or_else(|| panic!("{pointer}"));
    match (parent, value) {
        (Value::Object(fields), Value::Null) => drop(fields.remove(key)),
        (Value::Array(items), value) => items.push(value),
        (parent, value) => parent[key] = value,
    }
}

/// Decodes, defaults and prepares a CRD as a create does.
fn prepared(mut object: Value) -> Value {
    let kind = kind();
    kind.decode(&mut object).unwrap_or_else(|error| panic!("{object}: {error}"));
    kind.default(&mut object);
    CrdStrategy.prepare_create(&mut object, &CONTEXT);
    object
}

/// Formats errors as a sorted list of `Required spec.group`.
fn summarize(causes: &[Cause]) -> String {
    let reason = |cause: &Cause| format!("{:?}", cause.reason).replace("FieldValue", "");
    let mut summaries: Vec<String> = causes.iter().map(|cause| format!("{} {}", reason(cause), cause.field)).collect();
    summaries.sort();
    summaries.join(", ")
}

fn create_errors(object: Value) -> String {
    let (kind, object) = (kind(), prepared(object));
    let mut causes = kind.validate(&object);
    causes.extend(kind.validate_create(&object));
    summarize(&causes)
}

#[test]
fn applies_defaults() {
    let webhook = json!({"strategy": "Webhook", "webhook": {"conversionReviewVersions": ["v1"],
        "clientConfig": {"service": {"namespace": "n", "name": "s"}}}});
    let object = prepared(crd(&[]));
    let names = json!({"plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList"});
    assert_eq!((&object["spec"]["names"], &object["spec"]["conversion"]), (&names, &json!({"strategy": "None"})));
    let blank = json!({"conditions": null, "acceptedNames": {"plural": "", "kind": ""}, "storedVersions": ["v1"]});
    assert_eq!(object["status"], blank);
    let object = prepared(crd(&[("/spec/conversion", webhook)]));
    assert_eq!(object.pointer("/spec/conversion/webhook/clientConfig/service/port"), Some(&json!(443)));
}

#[test]
fn tracks_stored_versions() {
    let old = prepared(crd(&[]));
    let mut new = old.clone();
    new["spec"]["versions"][0]["storage"] = false.into();
    let mut second = old["spec"]["versions"][0].clone();
    second["name"] = "v2".into();
    set_pointer(&mut new, "/spec/versions/-", second);
    CrdStrategy.prepare_update(&mut new, &old, UpdateScope::Main, &CONTEXT);
    assert_eq!(new["status"]["storedVersions"], json!(["v1", "v2"]));
    assert_eq!(summarize(&kind().validate_update(&new, &old, UpdateScope::Main)), "");
    new["spec"]["versions"].as_array_mut().expect("versions").remove(0);
    assert_eq!(summarize(&kind().validate_update(&new, &old, UpdateScope::Main)), "Invalid status.storedVersions[0]");
    new["status"]["storedVersions"] = json!([]);
    kind().default(&mut new);
    assert_eq!(new["status"]["storedVersions"], json!(["v2"]));
}

#[test]
fn delete_adds_cleanup_finalizer() {
    let mut object = prepared(crd(&[]));
    meta::set(&mut object, "deletionTimestamp", "2026-01-01T00:00:00Z");
    CrdStrategy.prepare_delete(&mut object);
    assert!(meta::has_finalizer(&object, CLEANUP_FINALIZER), "{object}");
    assert_eq!(object.pointer("/status/conditions/0/type"), Some(&json!("Terminating")));
    meta::set_finalizers(&mut object, Vec::new());
    CrdStrategy.prepare_delete(&mut object);
    assert!(!meta::has_finalizer(&object, CLEANUP_FINALIZER), "the finalizer is added only once");
}

#[test]
fn rejects_changes_to_immutable_fields() {
    // The last two columns are the errors before and after the CRD is established.
    let table = [
        ("/spec/group", json!("example.org"), "Invalid spec.group", "Invalid spec.group"),
        ("/spec/names/plural", json!("wodgets"), "Invalid spec.names.plural", "Invalid spec.names.plural"),
        ("/spec/names/kind", json!("Wodget"), "", "Invalid spec.names.kind"),
        ("/spec/scope", json!("Cluster"), "", "Invalid spec.scope"),
        ("/spec/names/shortNames", json!(["w"]), "", ""),
    ];
    for (pointer, value, before, after) in table {
        let (mut old, new) = (prepared(crd(&[])), prepared(crd(&[(pointer, value)])));
        assert_eq!(summarize(&kind().validate_update(&new, &old, UpdateScope::Main)), before, "{pointer}");
        old["status"]["conditions"] = json!([{"type": "Established", "status": "True"}]);
        assert_eq!(summarize(&kind().validate_update(&new, &old, UpdateScope::Main)), after, "{pointer}");
        assert_eq!(
            summarize(&kind().validate_update(&new, &old, UpdateScope::Status)).replace(before, ""),
            "",
            "{pointer}"
        );
    }
}

#[test]
fn update_rejects_invalid_ca_bundle() {
    let object = |bundle: &str| {
        let client = json!({"url": "https://a", "caBundle": bundle});
        let webhook = json!({"conversionReviewVersions": ["v1"], "clientConfig": client});
        prepared(crd(&[("/spec/conversion", json!({"strategy": "Webhook", "webhook": webhook}))]))
    };
    // `Cg==` is a single newline in base64, so it holds no certificate.
    let (mut old, new) = (object(""), object("Cg=="));
    assert_eq!(summarize(&kind().validate(&new)), "", "a create may have an invalid CA bundle");
    assert_eq!(summarize(&kind().validate_update(&new, &old, UpdateScope::Main)), "");
    old["status"]["conditions"] = json!([{"type": "Established", "status": "True"}]);
    let expected = "Invalid spec.conversion.webhookClientConfig.caBundle";
    assert_eq!(summarize(&kind().validate_update(&new, &old, UpdateScope::Main)), expected);
}

#[test]
fn protected_groups_require_approval() {
    let named = |annotation: Value| {
        crd(&[
            ("/metadata/name", json!("widgets.x.k8s.io")),
            ("/spec/group", json!("x.k8s.io")),
            ("/metadata/annotations", json!({APPROVAL_ANNOTATION: annotation})),
        ])
    };
    let path = "metadata.annotations[api-approved.kubernetes.io]";
    let table = [
        ("", format!("Required {path}")),
        ("yes", format!("Invalid {path}")),
        ("unapproved, for tests", String::new()),
        ("https://github.com/kubernetes/kubernetes/pull/1", String::new()),
    ];
    for (annotation, expected) in table {
        assert_eq!(create_errors(named(annotation.into())), expected, "{annotation}");
    }
    let (old, new) = (prepared(named("yes".into())), prepared(named("no".into())));
    assert_eq!(
        summarize(&kind().validate_update(&new, &old, UpdateScope::Main)),
        "",
        "an unchanged approval state is allowed"
    );
}

#[test]
fn validates_spec() {
    let column = |change: Value| {
        let mut column = json!({"name": "A", "type": "string", "jsonPath": ".spec.name"});
        column.as_object_mut().expect("a column").extend(change.as_object().expect("fields").clone());
        ("/spec/versions/0/additionalPrinterColumns", json!([column]))
    };
    let scale = |spec: &str, status: &str, selector: &str| {
        let scale = json!({"specReplicasPath": spec, "statusReplicasPath": status, "labelSelectorPath": selector});
        ("/spec/versions/0/subresources", json!({"scale": scale}))
    };
    let selectable = |paths: &[&str]| {
        let fields: Vec<Value> = paths.iter().map(|path| json!({"jsonPath": path})).collect();
        ("/spec/versions/0/selectableFields", json!(fields))
    };
    let webhook = |change: Value| {
        let mut webhook = json!({"conversionReviewVersions": ["v1"], "clientConfig": {"url": "https://a"}});
        webhook.as_object_mut().expect("a webhook").extend(change.as_object().expect("fields").clone());
        ("/spec/conversion", json!({"strategy": "Webhook", "webhook": webhook}))
    };
    let service = |service: Value| webhook(json!({"clientConfig": {"service": service}}));
    let table = [
        (("/metadata/name", json!("widget.example.com")), "Invalid metadata.name"),
        (("/spec/group", json!("example")), "Invalid metadata.name, Invalid spec.group"),
        (("/spec/group", json!("Example.com")), "Invalid metadata.name, Invalid spec.group"),
        (("/spec/group", Value::Null), "Invalid metadata.name, Required spec.group"),
        (("/spec/scope", Value::Null), "Required spec.scope"),
        (("/spec/scope", json!("All")), "NotSupported spec.scope"),
        (
            ("/spec/names/kind", Value::Null),
            "Required spec.names.kind, Required spec.names.listKind, Required spec.names.singular",
        ),
        (
            ("/spec/names/kind", json!("Wid get")),
            "Invalid spec.names.kind, Invalid spec.names.listKind, Invalid spec.names.singular",
        ),
        (("/spec/names/listKind", json!("Widget")), "Invalid spec.names.listKind"),
        (("/spec/names/shortNames", json!(["w", "W"])), "Invalid spec.names.shortNames[1]"),
        (("/spec/names/categories", json!(["all", "1"])), "Invalid spec.names.categories[1]"),
        (("/spec/versions", json!([])), "Invalid spec.versions, Invalid status.storedVersions"),
        (("/spec/versions/0/storage", json!(false)), "Invalid spec.versions, Invalid status.storedVersions"),
        (("/spec/versions/0/name", json!("1")), "Invalid spec.versions[0].name"),
        (("/spec/versions/0/schema", Value::Null), "Required spec.versions[0].schema.openAPIV3Schema"),
        (("/spec/versions/0/deprecationWarning", json!("old")), "Invalid spec.versions[0].deprecationWarning"),
        (("/spec/preserveUnknownFields", json!(true)), "Invalid spec.preserveUnknownFields"),
        (column(json!({})), ""),
        (column(json!({"name": ""})), "Required spec.additionalPrinterColumns[0].name"),
        (column(json!({"type": "text"})), "Invalid spec.additionalPrinterColumns[0].type"),
        (column(json!({"format": "text"})), "Invalid spec.additionalPrinterColumns[0].format"),
        (column(json!({"jsonPath": "spec"})), "Invalid spec.additionalPrinterColumns[0].JSONPath"),
        (scale(".spec.replicas", ".status.replicas", ".status.selector"), ""),
        (scale(".spec.replicas", ".status.replicas", ""), ""),
        (
            scale("", ".spec.replicas", "a"),
            "Invalid spec.subresources.scale.labelSelectorPath, Invalid spec.subresources.scale.statusReplicasPath, \
             Required spec.subresources.scale.specReplicasPath",
        ),
        (selectable(&[".spec.name", ".spec.size"]), ""),
        (selectable(&[".spec.name", ".spec.name"]), "Duplicate spec.selectableFields[1]"),
        (selectable(&[".spec"]), "Invalid spec.selectableFields[0]"),
        (
            selectable(&[".spec.nome", ""]),
            "Invalid spec.selectableFields[0].jsonPath, Required spec.selectableFields[1].jsonPath",
        ),
        (webhook(json!({})), ""),
        (webhook(json!({"clientConfig": null})), "Required spec.conversion.webhookClientConfig"),
        (webhook(json!({"clientConfig": {}})), "Required spec.conversion.webhookClientConfig"),
        (webhook(json!({"clientConfig": {"url": "http://a"}})), "Invalid spec.conversion.webhookClientConfig.url"),
        (webhook(json!({"conversionReviewVersions": []})), "Required spec.conversion.conversionReviewVersions"),
        (webhook(json!({"conversionReviewVersions": ["v2"]})), "Invalid spec.conversion.conversionReviewVersions"),
        (service(json!({"namespace": "n", "name": "s"})), ""),
        (
            service(json!({"namespace": "n", "port": 0})),
            "Invalid spec.conversion.webhookClientConfig.service.port, \
             Required spec.conversion.webhookClientConfig.service.name",
        ),
        (
            ("/spec/conversion", json!({"strategy": "None", "webhook": {"conversionReviewVersions": ["v1"]}})),
            "Forbidden spec.conversion.conversionReviewVersions",
        ),
        (("/spec/conversion", json!({"strategy": "Other"})), "NotSupported spec.conversion.strategy"),
    ];
    assert_eq!(create_errors(crd(&[])), "");
    for (change, expected) in table {
        assert_eq!(create_errors(crd(std::slice::from_ref(&change))), expected, "{change:?}");
    }
}

#[test]
fn per_version_errors_use_version_paths() {
    let schema = json!({"type": "object", "properties": {"spec": {}}});
    let version = |name: &str, schema: &Value| {
        let schema = json!({"openAPIV3Schema": schema});
        json!({"name": name, "served": true, "storage": name == "v1", "schema": schema})
    };
    let other = json!({"type": "object"});
    let table = [
        (&schema, "Required spec.validation.openAPIV3Schema.properties[spec].type"),
        (&other, "Required spec.versions[0].schema.openAPIV3Schema.properties[spec].type"),
    ];
    for (second, expected) in table {
        let versions = json!([version("v1", &schema), version("v2", second)]);
        assert_eq!(create_errors(crd(&[("/spec/versions", versions)])), expected);
    }
    let versions = json!([version("v1", &other), version("v1", &other)]);
    assert_eq!(create_errors(crd(&[("/spec/versions", versions)])), "Invalid spec.versions, Invalid spec.versions");
}

/// Each row has the schema of `spec.x` and the expected errors, with `~` for its path.
#[test]
fn requires_structural_schemas() {
    let text = json!({"type": "string"});
    let int_or_string = json!([{"type": "integer"}, {"type": "string"}]);
    let embedded = |overrides: Value| {
        let mut schema = json!({"type": "object", "x-kubernetes-embedded-resource": true});
        schema.as_object_mut().expect("a schema").extend(overrides.as_object().expect("fields").clone());
        schema
    };
    let table = [
        (json!({}), "Required ~.type"),
        (json!({"x-kubernetes-preserve-unknown-fields": true}), ""),
        (json!({"x-kubernetes-int-or-string": true}), ""),
        (json!({"x-kubernetes-int-or-string": true, "anyOf": int_or_string}), ""),
        (json!({"x-kubernetes-int-or-string": true, "allOf": [{"anyOf": int_or_string}, {"pattern": "^a"}]}), ""),
        (
            json!({"x-kubernetes-int-or-string": true, "oneOf": int_or_string}),
            "Forbidden ~.oneOf[0].type, Forbidden ~.oneOf[1].type",
        ),
        (json!({"type": "text"}), "NotSupported ~.type"),
        (json!({"type": "array"}), "Required ~.items"),
        (json!({"type": "array", "items": {}}), "Required ~.items.type"),
        (json!({"type": "array", "items": [text]}), "Forbidden ~.items"),
        (json!({"type": "array", "items": text, "uniqueItems": true}), "Forbidden ~.uniqueItems"),
        (json!({"type": "object", "additionalProperties": {}}), "Required ~.additionalProperties.type"),
        (
            json!({"type": "object", "additionalProperties": false, "properties": {"a": text}}),
            "Forbidden ~.additionalProperties",
        ),
        (json!({"type": "object", "additionalProperties": true, "properties": {"a": text}}), ""),
        (json!({"type": "string", "pattern": "("}), "Invalid ~.pattern"),
        (json!({"type": "string", "$ref": "#/a"}), "Forbidden ~.$ref"),
        (json!({"type": "object", "definitions": {"a": text}}), "Forbidden ~.definitions"),
        (json!({"type": "object", "patternProperties": {"a": text}}), "Forbidden ~.patternProperties"),
        (
            json!({"type": "string", "anyOf": [{"description": "a", "nullable": true, "default": "b"}]}),
            "Forbidden ~.anyOf[0].default, Forbidden ~.anyOf[0].description, Forbidden ~.anyOf[0].nullable",
        ),
        (json!({"type": "string", "not": {"not": {"type": "string"}}}), "Forbidden ~.not.not.type"),
        (embedded(json!({"x-kubernetes-preserve-unknown-fields": true})), ""),
        (embedded(json!({"properties": {"spec": text}})), ""),
        (embedded(json!({})), "Required ~.properties"),
        (
            embedded(
                json!({"x-kubernetes-preserve-unknown-fields": true, "properties": {"kind": {"type": "integer"}}}),
            ),
            "Invalid ~.properties[kind].type",
        ),
        (
            json!({"x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true}),
            "Required ~.type",
        ),
        // Defaults.
        (json!({"type": "string", "default": "a"}), ""),
        (json!({"type": "string", "default": 1}), "TypeInvalid ~.default"),
        (json!({"type": "string", "enum": ["a"], "default": "b"}), "NotSupported ~.default"),
        (json!({"type": "object", "default": {"a": 1}}), "Invalid ~.default"),
        (
            json!({"type": "object", "required": ["a"], "properties": {"a": text}, "default": {}}),
            "Required ~.default.a",
        ),
    ];
    for (schema, expected) in table {
        let path = "spec.validation.openAPIV3Schema.properties[spec].properties[x]";
        let change = ("/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/x", schema);
        assert_eq!(create_errors(crd(std::slice::from_ref(&change))).replace(path, "~"), expected, "{}", change.1);
    }
}

#[test]
fn validates_root_schema() {
    let text = json!({"type": "string"});
    let metadata = |metadata: Value| ("properties", json!({"metadata": metadata}));
    let table = [
        (("type", Value::Null), "Required ~.type"),
        (("type", json!("array")), "Invalid ~.type, Required ~.items"),
        (("nullable", json!(true)), "Forbidden ~.nullable"),
        (("additionalProperties", json!(true)), "Forbidden ~.additionalProperties"),
        (("$schema", json!("x")), "Invalid ~"),
        (("anyOf", json!([{"properties": {"other": {"minLength": 1}}}])), "Required ~.properties[other]"),
        (("anyOf", json!([{"properties": {"spec": {"required": ["x"]}}}])), ""),
        (
            ("anyOf", json!([{"properties": {"metadata": {}}}])),
            "Forbidden ~.anyOf[0].properties[metadata], Required ~.properties[metadata]",
        ),
        (metadata(json!({"type": "object"})), ""),
        (metadata(json!({"type": "object", "properties": {"name": {"type": "string", "maxLength": 9}}})), ""),
        (metadata(json!({"type": "object", "properties": {"labels": text}})), "Forbidden ~.properties[metadata]"),
        (metadata(json!({"type": "object", "description": "x"})), "Forbidden ~.properties[metadata]"),
        (
            metadata(json!({"type": "object", "properties": {"name": {"type": "string", "default": "a"}}})),
            "Forbidden ~.properties[metadata].properties[name].default",
        ),
        (("properties", json!({"kind": {"type": "integer"}})), "Invalid ~.properties[kind].type"),
    ];
    for ((key, value), expected) in table {
        let (field_path, pointer) =
            ("spec.validation.openAPIV3Schema", format!("/spec/versions/0/schema/openAPIV3Schema/{key}"));
        assert_eq!(
            create_errors(crd(&[(&pointer, value.clone())])).replace(field_path, "~"),
            expected,
            "{key} {value}"
        );
    }
    let with_status = |change: (&str, Value)| {
        let status = ("/spec/versions/0/subresources", json!({"status": {}}));
        create_errors(crd(&[status, change]))
    };
    let path = "/spec/versions/0/schema/openAPIV3Schema";
    assert_eq!(with_status((&format!("{path}/description"), json!("x"))), "");
    assert_eq!(
        with_status((&format!("{path}/not"), json!({"required": ["x"]}))),
        "Invalid spec.validation.openAPIV3Schema"
    );
}

#[test]
fn validates_list_types() {
    let list = |item: Value, overrides: Value| {
        let mut schema = json!({"type": "array", "items": item});
        schema.as_object_mut().expect("a schema").extend(overrides.as_object().expect("fields").clone());
        schema
    };
    let item = |overrides: Value| {
        let mut item = json!({"type": "object", "required": ["k"], "properties": {"k": {"type": "string"}}});
        item.as_object_mut().expect("a schema").extend(overrides.as_object().expect("fields").clone());
        item
    };
    let keyed_by = |keys: Value| json!({"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": keys});
    let set = json!({"x-kubernetes-list-type": "set"});
    let table = [
        (list(item(json!({})), keyed_by(json!(["k"]))), ""),
        (list(item(json!({})), keyed_by(json!(["k", "k"]))), "Invalid ~.x-kubernetes-list-map-keys"),
        (list(item(json!({})), keyed_by(json!(["l"]))), "Invalid ~.x-kubernetes-list-map-keys"),
        (list(item(json!({})), keyed_by(json!([]))), "Required ~.x-kubernetes-list-map-keys"),
        (list(item(json!({"required": []})), keyed_by(json!(["k"]))), "Required ~.items.properties[k].default"),
        (
            list(item(json!({"properties": {"k": {"type": "object"}}})), keyed_by(json!(["k"]))),
            "Invalid ~.items.properties[k].type",
        ),
        (list(item(json!({"nullable": true})), keyed_by(json!(["k"]))), "Forbidden ~.items.nullable"),
        (list(json!({"type": "string"}), keyed_by(json!(["k"]))), "Invalid ~.items.type"),
        (list(json!({"type": "string"}), set.clone()), ""),
        (list(item(json!({})), set.clone()), "Invalid ~.items.x-kubernetes-map-type"),
        (list(item(json!({"x-kubernetes-map-type": "atomic"})), set), ""),
        (list(item(json!({})), json!({"x-kubernetes-list-type": "bag"})), "NotSupported ~.x-kubernetes-list-type"),
        (list(item(json!({})), json!({"x-kubernetes-list-map-keys": ["k"]})), "Required ~.x-kubernetes-list-type"),
        (json!({"type": "string", "x-kubernetes-map-type": "atomic"}), "Invalid ~.type"),
    ];
    for (schema, expected) in table {
        let path = "spec.validation.openAPIV3Schema.properties[spec].properties[x]";
        let change = ("/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/x", schema);
        assert_eq!(create_errors(crd(std::slice::from_ref(&change))).replace(path, "~"), expected, "{}", change.1);
    }
}

#[test]
fn validates_cel_rules() {
    let table = [
        (json!({"rule": "self.size > 1 && has(self.name)"}), ""),
        (json!({"rule": " "}), "Required ~.rule"),
        (json!({"rule": "self.size >"}), "Invalid ~.rule"),
        (json!({"rule": "self.width > 1"}), "Invalid ~.rule"),
        (json!({"rule": "other.size > 1"}), "Invalid ~.rule"),
        (json!({"rule": "self.size"}), "Invalid ~.rule"),
        (json!({"rule": "self.size == 'a'"}), "Invalid ~.rule"),
        (json!({"rule": format!("{}true{}", "(".repeat(5000), ")".repeat(5000))}), "Invalid ~.rule"),
        (json!({"rule": format!("1{} > 1", "+1".repeat(5000))}), "Invalid ~.rule"),
        (json!({"rule": "[1, 2].all(i, i < self.size)"}), ""),
        (json!({"rule": "self.name.split('').exists(c, c == 'a')"}), "Forbidden ~.rule"),
        (json!({"rule": "self.size >= oldSelf.size"}), ""),
        (json!({"rule": "oldSelf.hasValue() || self.size == 1", "optionalOldSelf": true}), ""),
        (json!({"rule": "self.size == 1", "optionalOldSelf": true}), "Invalid ~.optionalOldSelf"),
        (json!({"rule": "true", "reason": "NotFound"}), "NotSupported ~.reason"),
        (json!({"rule": "true", "reason": "FieldValueForbidden", "fieldPath": ".size"}), ""),
        (json!({"rule": "true", "fieldPath": ".width"}), "Invalid ~.fieldPath"),
        (json!({"rule": "true", "fieldPath": "size"}), "Invalid ~.fieldPath"),
        (json!({"rule": "true", "message": "a\nb"}), "Invalid ~.message"),
        (json!({"rule": "true", "message": " "}), "Invalid ~.message"),
        (json!({"rule": "true ||\nfalse"}), "Required ~.message"),
        (json!({"rule": "true ||\nfalse", "message": "never"}), ""),
        (json!({"rule": "true", "messageExpression": "'size is %d'.format([self.size])"}), ""),
        (json!({"rule": "true", "messageExpression": "self.size"}), "Invalid ~.messageExpression"),
        (json!({"rule": "true", "messageExpression": " "}), "Required ~.messageExpression"),
    ];
    for (rule, expected) in table {
        let path = "spec.validation.openAPIV3Schema.properties[spec].x-kubernetes-validations[0]";
        let pointer = "/spec/versions/0/schema/openAPIV3Schema/properties/spec/x-kubernetes-validations";
        assert_eq!(create_errors(crd(&[(pointer, json!([rule]))])).replace(path, "~"), expected, "{rule}");
    }
}

/// Each row has a root rule and whether it compiles.
#[test]
fn type_checks_rules_against_schema() {
    let item = json!({"type": "object", "properties": {"n": {"type": "integer"}}});
    let properties = json!({
        "labels": {"type": "object", "additionalProperties": {"type": "string"}},
        "port": {"x-kubernetes-int-or-string": true},
        "free": {"x-kubernetes-preserve-unknown-fields": true},
        "a-b": {"type": "boolean"},
        "in": {"type": "boolean"},
        "namespace": {"type": "string"},
        "my_field": {"type": "string"},
        "since": {"type": "string", "format": "date-time"},
        "items": {"type": "array", "maxItems": 9, "items": item},
    });
    let table = [
        ("self.metadata.name == 'a' && self.kind == 'Widget'", true),
        ("self.metadata.labels.size() == 0", false),
        ("self.labels.all(k, k.size() < 9 && self.labels[k] != '')", true),
        ("self.labels.any == 'a'", true),
        ("self.port == 1 || self.port == 'a'", true),
        ("has(self.free)", false),
        ("self.a__dash__b && self.__in__", true),
        ("self.__namespace__ == 'a' && self.namespace == 'a' && self.my_field == 'a'", true),
        ("self.?port.hasValue()", true),
        ("cel.bind(x, self.labels, x.size() > 1)", false),
        ("self.since < timestamp('2026-01-01T00:00:00Z')", true),
        ("self.items.all(i, i.n > 1)", true),
        ("self.items.exists(i, i.m > 1)", false),
        ("self.items[0].n > 1 && self.items.map(i, i.n).sum() > 1", true),
        ("self.items[0].n.m > 1", false),
        ("self.items.n > 1", false),
        ("math.greatest(self.items.size(), 1) > 1", false),
        ("(has(self.labels) ? self.labels.size() : 0) > 1", true),
        ("[self.port, type(self.port) == int ? 1 : 2].size() == 2", false),
        ("{'a': self.a__dash__b}.a", true),
        ("{'a': self.b}.a", false),
    ];
    for (rule, compiles) in table {
        let path = "/spec/versions/0/schema/openAPIV3Schema";
        let rules = (format!("{path}/x-kubernetes-validations"), json!([{"rule": rule}]));
        let fields = (format!("{path}/properties"), properties.clone());
        let found = create_errors(crd(&[(&rules.0, rules.1), (&fields.0, fields.1)]));
        assert_eq!(found.is_empty(), compiles, "{rule}: {found}");
    }
}

#[test]
fn old_self_requires_correlatable_items() {
    let item = json!({"type": "object", "required": ["k"], "properties": {"k": {"type": "string", "maxLength": 9}},
        "x-kubernetes-validations": [{"rule": "self.k == oldSelf.k"}]});
    let mut list = json!({"type": "array", "maxItems": 9, "items": item});
    let path = "spec.validation.openAPIV3Schema.properties[list].items.x-kubernetes-validations[0].rule";
    let pointer = "/spec/versions/0/schema/openAPIV3Schema/properties/list";
    assert_eq!(create_errors(crd(&[(pointer, list.clone())])), format!("Invalid {path}"));
    list["x-kubernetes-list-type"] = "map".into();
    list["x-kubernetes-list-map-keys"] = json!(["k"]);
    assert_eq!(create_errors(crd(&[(pointer, list)])), "");
}

#[test]
fn warns_about_unrecognized_formats() {
    let schema = json!({"type": "object", "properties": {"a": {"type": "string", "format": "date-time"},
        "b": {"type": "string", "format": "odd"}, "c": {"type": "integer", "format": "int32"}}});
    let object = prepared(crd(&[("/spec/versions/0/schema/openAPIV3Schema", schema)]));
    assert_eq!(kind().warnings(&object, None), ["unrecognized format \"odd\""]);
}

#[test]
fn enforces_estimated_cost_limits() {
    let text = json!({"type": "string"});
    let item = json!({"type": "object", "properties": {"a": text, "b": text}, "x-kubernetes-validations": [
        {"rule": "has(self.a) && self.a != 'a' && self.a != 'b' && self.b != 'a'"}]});
    let list = json!({"type": "array", "items": text});
    let nested = |rule: &str| json!({"type": "array", "items": list, "x-kubernetes-validations": [{"rule": rule}]});
    // Each expected error is the rule's path below `x`, or `whole` for the schema's total, and part of its message.
    let over_budget = vec![("", "more than 100x"), ("", "contributed to"), ("whole", "more than 100x")];
    let path = "spec.validation.openAPIV3Schema";
    let table = [
        // A request holds 2^20 items of 3 bytes (`{},`). At a cost of 10 each, that is 1.048576 times the rule limit.
        (json!({"type": "array", "items": item}), vec![(".items", "1.048576x")]),
        (json!({"type": "array", "maxItems": 100, "items": item}), vec![]),
        (nested("self.all(a, a.all(s, s == 'b'))"), over_budget.clone()),
        (nested("self.all(i, a, a.all(j, s, s == 'b'))"), over_budget.clone()),
        (nested("self.exists(a, a.transformList(i, s, s).size() > 1)"), over_budget),
    ];
    for (schema, expected) in table {
        let pointer = "/spec/versions/0/schema/openAPIV3Schema/properties/x";
        let causes = kind().validate(&prepared(crd(&[(pointer, schema.clone())])));
        assert_eq!(causes.len(), expected.len(), "{schema}: {causes:?}");
        for (cause, (subpath, fragment)) in causes.iter().zip(expected) {
            let rule = format!("{path}.properties[x]{subpath}.x-kubernetes-validations[0].rule");
            assert_eq!(cause.field, if subpath == "whole" { path.to_owned() } else { rule });
            assert!(cause.message.starts_with("Forbidden") && cause.message.contains(fragment), "{cause}");
        }
    }
}
