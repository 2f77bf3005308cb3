//! Builds a document's `paths` from the verbs of kinds and subresources. The operations match Kubernetes', since
//! clients are generated from them.

use std::{
    collections::{BTreeMap, BTreeSet},
    iter,
    sync::Arc,
};

use api::schema::{self, Type};
use serde_json::{Map, Value, json};

use super::{
    META_PACKAGE, group_path, group_version_kind, reference,
    schemas::{list_name, subresource_schema},
};
use crate::kind::{Kind, Subresource, SubresourceAction};

/// An `x-kubernetes-action`.
struct Action {
    name: &'static str,
    /// The API verb.
    verb: &'static str,
    method: &'static str,
    /// The prefix of its operation IDs.
    id_prefix: &'static str,
    /// The types whose fields are its parameters.
    options: &'static [&'static str],
}

const ACTIONS: [Action; 9] = [
    Action { name: "list", verb: "list", method: "get", id_prefix: "list", options: &["ListOptions"] },
    Action { name: "post", verb: "create", method: "post", id_prefix: "create", options: &["CreateOptions"] },
    Action {
        name: "deletecollection",
        verb: "deletecollection",
        method: "delete",
        id_prefix: "delete",
        options: &["DeleteOptions", "ListOptions"],
    },
    Action { name: "get", verb: "get", method: "get", id_prefix: "read", options: &[] },
    Action { name: "put", verb: "update", method: "put", id_prefix: "replace", options: &["UpdateOptions"] },
    Action { name: "patch", verb: "patch", method: "patch", id_prefix: "patch", options: &["PatchOptions"] },
    Action { name: "delete", verb: "delete", method: "delete", id_prefix: "delete", options: &["DeleteOptions"] },
    Action { name: "watchlist", verb: "watch", method: "get", id_prefix: "watch", options: &["ListOptions"] },
    Action { name: "watch", verb: "watch", method: "get", id_prefix: "watch", options: &["ListOptions"] },
];

/// The actions on a collection, whose paths have no `{name}`.
const COLLECTION_ACTIONS: [&str; 4] = ["list", "post", "deletecollection", "watchlist"];

/// List options that `deletecollection` does not take.
const WATCH_OPTIONS: [&str; 2] = ["allowWatchBookmarks", "watch"];

/// The methods of proxy subresources. `exec`, `attach` and `portforward` have only the first two.
const METHODS: &[&str] = &["get", "post", "delete", "head", "options", "patch", "put"];

/// Media types for built-in kinds. `OperationTarget::supported` filters out protobuf and strategic merge patch for
/// custom resources.
const OBJECT_MEDIA_TYPES: &[&str] = &["application/json", "application/yaml", "application/vnd.kubernetes.protobuf"];
const WATCH_MEDIA_TYPES: &[&str] =
    &["application/json;stream=watch", "application/vnd.kubernetes.protobuf;stream=watch"];
const PATCH_MEDIA_TYPES: &[&str] = &[
    "application/apply-patch+yaml",
    "application/json-patch+json",
    "application/merge-patch+json",
    "application/strategic-merge-patch+json",
];
const ANY_MEDIA_TYPE: &[&str] = &["*/*"];

/// Returns a document's paths: its discovery endpoint and the operations of these kinds, built one kind at a time.
pub fn items<'a>(document: &'a str, kinds: &'a [&'a Arc<Kind>]) -> impl Iterator<Item = (String, Value)> + 'a {
    iter::once(None).chain(kinds.iter().map(Some)).flat_map(move |kind| {
        let (id_part, tag) = id_part_and_tag(document);
        let mut builder = PathsBuilder { id_part, tag, paths: BTreeMap::new() };
        match kind {
            Some(kind) => builder.add_kind(kind),
            None => builder.add_discovery(document),
        }
        builder.paths.into_iter().map(|(path, operations)| (path, path_item(operations)))
    })
}

/// Returns a document's discovery operation: its name, response type and media types.
fn discovery_operation(document: &str) -> (&'static str, Option<String>, &'static [&'static str]) {
    let meta = |name: &str| Some(format!("{META_PACKAGE}.{name}"));
    match document.split('/').collect::<Vec<_>>()[..] {
        ["api"] => ("APIVersions", meta("APIVersions"), OBJECT_MEDIA_TYPES),
        ["apis"] => ("APIVersions", meta("APIGroupList"), OBJECT_MEDIA_TYPES),
        ["apis", _] => ("APIGroup", meta("APIGroup"), OBJECT_MEDIA_TYPES),
        ["api" | "apis", ..] => ("APIResources", meta("APIResourceList"), OBJECT_MEDIA_TYPES),
        ["version"] => ("CodeVersion", Some("io.k8s.apimachinery.pkg.version.Info".to_owned()), &["application/json"]),
        ["openid", ..] => ("ServiceAccountIssuerOpenIDKeyset", None, &["application/jwk-set+json"]),
        _ => ("ServiceAccountIssuerOpenIDConfiguration", None, &["application/json"]),
    }
}

/// Returns a group version's part of operation IDs, and its tag: `AppsV1`, `apps_v1`.
fn id_part_and_tag(document: &str) -> (String, String) {
    let parts: Vec<&str> = document.split('/').collect();
    let (group, version) = match parts[..] {
        ["api", ..] => ("core", parts.get(1)),
        ["apis", group, ..] => (group.strip_suffix(".k8s.io").unwrap_or(group), parts.get(2)),
        _ => return (String::new(), identifier(parts[0], false)),
    };
    let (mut id_part, mut tag) = (identifier(group, true), identifier(group, false));
    if let Some(version) = version {
        id_part += &identifier(version, true);
        tag += &format!("_{}", identifier(version, false));
    }
    (id_part, tag)
}

/// Converts a string to a camel-case identifier.
fn identifier(text: &str, mut capitalize_next: bool) -> String {
    let mut name = String::new();
    for (index, letter) in text.char_indices() {
        if !(letter.is_alphabetic() || letter == '_' || index > 0 && letter.is_numeric()) {
            capitalize_next = true;
        } else if std::mem::take(&mut capitalize_next) {
            name.extend(letter.to_uppercase());
        } else {
            name.push(letter);
        }
    }
    name
}

/// A parameter's name, location and type.
type Parameter = (&'static str, &'static str, &'static str);

struct Operation {
    method: &'static str,
    parameters: BTreeSet<Parameter>,
    /// The remaining OpenAPI fields.
    fields: Value,
}

/// Collects a document's paths, with its [`id_part_and_tag`].
struct PathsBuilder {
    id_part: String,
    tag: String,
    paths: BTreeMap<String, Vec<Operation>>,
}

/// The resource or subresource that an operation acts on.
struct OperationTarget<'a> {
    kind: &'a Kind,
    /// Its name in operation IDs, such as `PodStatus`.
    id_name: String,
    /// The body type. Logs have none.
    schema: Option<String>,
    group_version_kind: Value,
}

impl PathsBuilder {
    /// Adds an operation whose ID is the prefix, the group version and the suffix.
    fn add(&mut self, path: String, mut operation: Operation, prefix: &str, suffix: &str) {
        operation.fields["operationId"] = format!("{prefix}{}{suffix}", self.id_part).into();
        operation.fields["tags"] = json!([self.tag]);
        let in_path = ["name", "namespace", "path"].into_iter().filter(|name| path.contains(&format!("{{{name}}}")));
        operation.parameters.extend(in_path.map(|name| (name, "path", "string")));
        self.paths.entry(path).or_default().push(operation);
    }

    fn add_discovery(&mut self, document: &str) {
        let (operation_name, schema, media_types) = discovery_operation(document);
        let content = content(schema.as_deref(), media_types);
        let fields = json!({ "responses": responses(&[], &content) });
        let operation = Operation { method: "get", parameters: BTreeSet::new(), fields };
        self.add(format!("/{document}/"), operation, "get", operation_name);
    }

    fn add_kind(&mut self, kind: &Kind) {
        let root = format!("/{}", group_path(kind));
        let namespace_segment = if kind.namespaced() { "/namespaces/{namespace}" } else { "" };
        let target = OperationTarget {
            kind,
            id_name: kind.kind.to_string(),
            schema: Some(kind.schema.name()),
            group_version_kind: group_version_kind(&kind.api_version(), &kind.kind),
        };
        for action in ACTIONS.iter().filter(|action| kind.verbs.contains(&action.verb)) {
            let is_watch = action.verb == "watch";
            // The `/watch` paths are legacy and omitted for custom resources.
            if is_watch && kind.schema.crd_schema.is_some() {
                continue;
            }
            let root = if is_watch { format!("{root}/watch") } else { root.clone() };
            let name = if COLLECTION_ACTIONS.contains(&action.name) { "" } else { "/{name}" };
            self.add_action(format!("{root}{namespace_segment}/{}{name}", kind.plural), &target, action);
            if kind.namespaced() && ["list", "watchlist"].contains(&action.name) {
                self.add_action(format!("{root}/{}", kind.plural), &target, action);
            }
        }
        for subresource in &kind.subresources {
            self.add_subresource(
                format!("{root}{namespace_segment}/{}/{{name}}/{}", kind.plural, subresource.name),
                kind,
                subresource,
            );
        }
    }

    fn add_subresource(&mut self, path: String, kind: &Kind, subresource: &Subresource) {
        let (group, version, body_kind) = subresource.body_gvk(kind);
        let target = OperationTarget {
            kind,
            id_name: format!("{}{}", kind.kind, identifier(&subresource.name, true)),
            schema: subresource_schema(kind, subresource),
            group_version_kind: json!({ "group": group, "version": version, "kind": body_kind }),
        };
        let (methods, is_proxy) = match subresource.action {
            SubresourceAction::Proxy => (METHODS, true),
            SubresourceAction::Exec | SubresourceAction::Attach | SubresourceAction::PortForward => {
                (&METHODS[..2], false)
            }
            _ => {
                for action in ACTIONS.iter().filter(|action| subresource.verbs.contains(&action.verb)) {
                    self.add_action(path.clone(), &target, action);
                }
                return;
            }
        };
        for &method in methods {
            self.connect(path.clone(), &target, method, body_kind);
            if is_proxy {
                self.connect(format!("{path}/{{path}}"), &target, method, body_kind);
            }
        }
    }

    /// Adds a connect operation with the parameters of `options`.
    fn connect(&mut self, path: String, target: &OperationTarget<'_>, method: &'static str, options: &str) {
        let fields = json!({
            "responses": responses(&[], &content(None, ANY_MEDIA_TYPE)),
            "x-kubernetes-action": "connect",
            "x-kubernetes-group-version-kind": target.group_version_kind,
        });
        let scope = if target.kind.namespaced() { "Namespaced" } else { "" };
        let path_suffix = if path.ends_with("{path}") { "WithPath" } else { "" };
        let suffix = format!("{}{scope}{}{path_suffix}", identifier(method, true), target.id_name);
        self.add(path, Operation { method, parameters: parameters(options).collect(), fields }, "connect", &suffix);
    }

    fn add_action(&mut self, path: String, target: &OperationTarget<'_>, action: &Action) {
        let (request_type, response_type) = target.body_types(action);
        let mut media_types = target.supported(OBJECT_MEDIA_TYPES);
        if action.options == ["ListOptions"] {
            media_types.extend(target.supported(WATCH_MEDIA_TYPES));
        }
        if target.schema.is_none() {
            media_types.push("text/plain");
        }
        let extra_responses: &[(&str, &str)] = match action.name {
            "post" => &[("201", "Created"), ("202", "Accepted")],
            "put" | "patch" => &[("201", "Created")],
            "delete" => &[("202", "Accepted")],
            _ => &[],
        };
        let mut fields = json!({
            "responses": responses(extra_responses, &content(response_type.as_deref(), &media_types)),
            "x-kubernetes-action": action.name,
            "x-kubernetes-group-version-kind": target.group_version_kind,
        });
        if request_type.is_some() {
            let media_types = match action.name {
                "patch" => target.supported(PATCH_MEDIA_TYPES),
                _ if target.kind.schema.crd_schema.is_some() => target.supported(OBJECT_MEDIA_TYPES),
                _ => ANY_MEDIA_TYPE.to_vec(),
            };
            fields["requestBody"] = json!({ "content": content(request_type.as_deref(), &media_types) });
            // A delete's body is optional.
            if action.method != "delete" {
                fields["requestBody"]["required"] = true.into();
            }
        }
        let suffix = target.id_suffix(action, &path);
        let operation = Operation { method: action.method, parameters: target.parameters(action), fields };
        self.add(path, operation, action.id_prefix, &suffix);
    }
}

impl OperationTarget<'_> {
    /// Returns an action's request and response types.
    fn body_types(&self, action: &Action) -> (Option<String>, Option<String>) {
        let (subject_type, meta) = (|| self.schema.clone(), |name: &str| Some(format!("{META_PACKAGE}.{name}")));
        match action.name {
            "list" => (None, Some(list_name(self.kind))),
            "watch" | "watchlist" => (None, meta("WatchEvent")),
            "delete" if self.kind.returns_deleted_object => (meta("DeleteOptions"), subject_type()),
            "delete" | "deletecollection" => (meta("DeleteOptions"), meta("Status")),
            "patch" => (meta("Patch"), subject_type()),
            "post" | "put" => (subject_type(), subject_type()),
            _ => (None, subject_type()),
        }
    }

    /// Keeps the media types that the kind supports.
    fn supported(&self, types: &[&'static str]) -> Vec<&'static str> {
        let is_common = |name: &&str| !name.contains("protobuf") && !name.contains("strategic");
        types.iter().copied().filter(|name| self.kind.schema.crd_schema.is_none() || is_common(name)).collect()
    }

    fn parameters(&self, action: &Action) -> BTreeSet<Parameter> {
        // Only the `log` subresource has no body type.
        let options: &[&str] = if self.schema.is_none() { &["PodLogOptions"] } else { action.options };
        let mut query_parameters: BTreeSet<Parameter> =
            options.iter().flat_map(|options| parameters(options)).collect();
        query_parameters.insert(("pretty", "query", "string"));
        if action.name == "deletecollection" {
            query_parameters.retain(|(name, ..)| !WATCH_OPTIONS.contains(name));
        }
        query_parameters
    }

    /// Returns the end of an operation ID, such as `CollectionNamespacedPod` or `PodListForAllNamespaces`.
    fn id_suffix(&self, action: &Action, path: &str) -> String {
        let (prefix, suffix) = match action.name {
            "deletecollection" => ("Collection", ""),
            "watchlist" => ("", "List"),
            _ => ("", ""),
        };
        let (scope, all_namespaces) = match (self.kind.namespaced(), path.contains("{namespace}")) {
            (true, true) => ("Namespaced", ""),
            (true, false) => ("", "ForAllNamespaces"),
            (false, _) => ("", ""),
        };
        format!("{prefix}{scope}{}{suffix}{all_namespaces}", self.id_name)
    }
}

/// Returns the fields of an options type that can be query parameters.
fn parameters(options: &str) -> impl Iterator<Item = Parameter> {
    fn scalar_type(ty: &Type) -> Option<&'static str> {
        match ty {
            Type::String => Some("string"),
            Type::Int32 | Type::Int64 => Some("integer"),
            Type::Bool => Some("boolean"),
            Type::List(inner) => scalar_type(inner),
            _ => None,
        }
    }
    let fields = schema::by_kind("v1", options).into_iter().flat_map(|message| message.fields());
    fields.filter_map(|field| Some((&*field.name, "query", scalar_type(&field.ty)?)))
}

/// Builds `content` for these media types. Without a schema it is a string.
fn content(schema: Option<&str>, media_types: &[&str]) -> Value {
    let schema = schema.map_or_else(|| json!({ "type": "string" }), |name| json!({ "$ref": reference(name) }));
    media_types.iter().map(|media_type| ((*media_type).to_owned(), json!({ "schema": schema }))).collect()
}

/// Builds `responses`. All successful ones have the same content.
fn responses(extra_responses: &[(&str, &str)], content: &Value) -> Value {
    let success = |(code, description): &(&str, &str)| {
        ((*code).to_owned(), json!({ "description": description, "content": content }))
    };
    let unauthorized = ("401".to_owned(), json!({ "description": "Unauthorized" }));
    [("200", "OK")].iter().chain(extra_responses).map(success).chain([unauthorized]).collect()
}

/// Builds a path item, hoisting the parameters that all operations share.
fn path_item(operations: Vec<Operation>) -> Value {
    let mut shared = operations.first().map(|first| first.parameters.clone()).unwrap_or_default();
    for operation in &operations {
        shared.retain(|parameter| operation.parameters.contains(parameter));
    }
    let mut item = Map::new();
    for Operation { method, parameters, mut fields } in operations {
        let specific: Vec<Value> = parameters.difference(&shared).map(parameter).collect();
        if !specific.is_empty() {
            fields["parameters"] = specific.into();
        }
        item.insert(method.to_owned(), fields);
    }
    if !shared.is_empty() {
        item.insert("parameters".to_owned(), shared.iter().map(parameter).collect());
    }
    item.into()
}

fn parameter((name, location, ty): &Parameter) -> Value {
    let mut parameter = json!({ "name": name, "in": location, "schema": { "type": ty } });
    if *location == "path" {
        parameter["required"] = true.into();
    }
    parameter
}
