//! The kinds of `helm.cattle.io/v1`, and the plan that installs their CRDs.

use std::sync::Arc;

use api::json::non_empty_str;
use client::object;
use k8s_openapi::{Metadata, NamespaceResourceScope, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use kinds::policy::helm_chart::{self, CHARTS, CONFIGS, GROUP};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::{
    crd::Crd,
    framework::plan::{Action, ObjectRef, Plan, Resource, Step, Subresource, Write},
};

pub const VERSION: &str = "v1";

/// Marks the CRDs that this controller installed. The value is their [`SCHEMA_REVISION`].
const SCHEMA_LABEL: &str = "minik8s.io/helm-schema";
/// Increase it with every change to the CRDs. A server never replaces a later revision.
const SCHEMA_REVISION: u32 = 3;
/// Helm's limit.
const MAX_RELEASE_NAME_BYTES: usize = 53;
/// Limits the Secrets that one reconcile reads, and the keys of each.
const MAX_LIST_ITEMS: usize = 64;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HelmChart {
    pub metadata: ObjectMeta,
    pub spec: Value,
    pub status: Value,
}

impl HelmChart {
    pub fn target_namespace(&self) -> &str {
        non_empty_str(&self.spec, "targetNamespace").unwrap_or(object::namespace(self))
    }

    /// Returns the ServiceAccount that Helm runs as. Without one, it runs as cluster-admin.
    pub fn service_account(&self) -> Option<&str> {
        helm_chart::service_account(&self.spec)
    }

    /// Returns the namespace of the release that this HelmChart has claimed.
    pub fn release_namespace(&self) -> Option<&str> {
        non_empty_str(&self.status, "releaseNamespace")
    }
}

impl k8s_openapi::Resource for HelmChart {
    const API_VERSION: &'static str = "helm.cattle.io/v1";
    const GROUP: &'static str = GROUP;
    const KIND: &'static str = "HelmChart";
    const VERSION: &'static str = VERSION;
    const URL_PATH_SEGMENT: &'static str = CHARTS;
    type Scope = NamespaceResourceScope;
}

impl Metadata for HelmChart {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

/// Returns whether another Helm controller installed the CRDs. `installed` are those of [`GROUP`].
pub fn are_foreign(installed: &[Arc<Crd>]) -> bool {
    installed.iter().any(|crd| [CHARTS, CONFIGS].contains(&&*crd.spec.names.plural) && revision(crd).is_none())
}

/// Creates missing CRDs and updates outdated ones.
pub fn plan(installed: &[Arc<Crd>]) -> Plan {
    if are_foreign(installed) {
        return Plan::nothing();
    }
    let write =
        |plural: &str, definition: fn() -> Value| match installed.iter().find(|crd| crd.spec.names.plural == plural) {
            None => {
                let action = Action::Create { resource: Resource::of::<Crd>(), object: definition() };
                Some(Write { action, guard: None, events: None })
            }
            Some(crd) if revision(crd) < Some(SCHEMA_REVISION) => {
                Some(Write::merge(ObjectRef::of(&**crd), Subresource::Main, definition()))
            }
            Some(_) => None,
        };
    Plan::nothing()
        .then(Step::parallel(write(CONFIGS, config_crd).into_iter().chain(write(CHARTS, chart_crd)).collect()))
}

/// Returns the path of a field that the schemas do not define. They preserve such fields, so that those of a later k3s
/// are reported instead of pruned.
pub fn unknown_field(spec: &Value, config: &Value) -> Option<String> {
    let find = |path: &str, spec: &Value, known: &[&[Field]]| {
        let is_known = |key: &str| known.iter().copied().flatten().any(|(name, ..)| *name == key);
        spec.as_object()?.keys().find(|key| !is_known(key)).map(|key| format!("{path}.{key}"))
    };
    find("spec", spec, &[CHART_FIELDS, SHARED_FIELDS])
        .or_else(|| find("HelmChartConfig spec", config, &[SHARED_FIELDS]))
}

fn revision(crd: &Crd) -> Option<u32> {
    object::label(crd, SCHEMA_LABEL)?.parse().ok()
}

/// A spec field's name, type and description.
type Field = (&'static str, Type, &'static str);

enum Type {
    String,
    Boolean,
    Count,
    Enum(&'static [&'static str]),
    Name,
    Namespace,
    Object,
    Reference,
    Scalars,
    SecretKeys,
}

const SHARED_FIELDS: &[Field] = &[
    ("valuesContent", Type::String, "Values, as YAML text."),
    ("values", Type::Object, "Values that override valuesContent."),
    ("valuesSecrets", Type::SecretKeys, "Secret keys with values files, which override values."),
    ("failurePolicy", Type::Enum(&["", "reinstall", "retry", "abort"]), "How to retry. No policy uninstalls."),
];

const CHART_FIELDS: &[Field] = &[
    ("chart", Type::String, "A chart's name in repo, the URL of a chart archive, or an oci:// reference."),
    ("repo", Type::String, "The URL of the chart repository."),
    ("version", Type::String, "The chart's version or version range. Defaults to the latest."),
    ("chartContent", Type::String, "A chart archive in base64. Overrides chart, repo and version."),
    ("targetNamespace", Type::Namespace, "The release's namespace. Defaults to that of the HelmChart."),
    ("createNamespace", Type::Boolean, "Create the target namespace."),
    ("serviceAccountName", Type::Name, "A ServiceAccount in this namespace to run Helm as. Defaults to cluster-admin."),
    ("set", Type::Scalars, "Single values by path. They override all other values."),
    ("authSecret", Type::Reference, "A Secret with the repository's username and password, or tls.crt and tls.key."),
    ("authPassCredentials", Type::Boolean, "Send the credentials to every host that the repository refers to."),
    ("dockerRegistrySecret", Type::Reference, "A Secret with a .dockerconfigjson for an OCI registry."),
    ("repoCA", Type::String, "The repository's CA certificates, in PEM."),
    ("repoCAConfigMap", Type::Reference, "A ConfigMap with more CA certificates."),
    ("insecureSkipTLSVerify", Type::Boolean, "Do not verify the repository's certificate."),
    ("plainHTTP", Type::Boolean, "Connect to an OCI registry without TLS."),
    ("timeout", Type::String, "Helm's timeout for each operation. Defaults to 5m."),
    ("backOffLimit", Type::Count, "How often a failed Job is retried. Defaults to 1000."),
    ("bootstrap", Type::Boolean, "Run Helm on the host network, also on a node that is not ready."),
    ("takeOwnership", Type::Boolean, "Adopt existing objects that do not belong to the release."),
    ("jobImage", Type::String, "An image with helm on its PATH. Defaults to the server's --helm-job-image."),
    ("podSecurityContext", Type::Object, "Overrides fields of the Job's pod security context."),
    ("securityContext", Type::Object, "Overrides fields of the Job's container security context."),
    ("helmVersion", Type::Enum(&["", "v3"]), "Deprecated. The image determines Helm's version."),
    ("driver", Type::Enum(&["", "secret"]), "Where Helm stores the release."),
];

impl Type {
    fn schema(&self) -> Value {
        let name = json!({"type": "string", "pattern": "^[a-z0-9][-.a-z0-9]*$"});
        match self {
            Type::String => json!({"type": "string"}),
            Type::Boolean => json!({"type": "boolean"}),
            Type::Count => json!({"type": "integer", "format": "int32", "minimum": 0}),
            Type::Enum(values) => json!({"type": "string", "enum": values}),
            Type::Name => name,
            Type::Namespace => {
                json!({"type": "string", "maxLength": 63, "pattern": "^[-a-z0-9]*$"})
            }
            Type::Object => json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true}),
            Type::Reference => {
                json!({"type": "object", "required": ["name"], "properties": {"name": name}})
            }
            Type::Scalars => {
                json!({"type": "object", "additionalProperties": {"x-kubernetes-int-or-string": true}})
            }
            Type::SecretKeys => json!({"type": "array", "maxItems": MAX_LIST_ITEMS, "items": {
                "type": "object",
                "required": ["name", "keys"],
                "properties": {
                    "name": name,
                    "keys": {"type": "array", "maxItems": MAX_LIST_ITEMS, "items": {"type": "string"}},
                    "ignoreUpdates": {"type": "boolean"},
                },
            }}),
        }
    }
}

fn config_crd() -> Value {
    let names = json!({"kind": "HelmChartConfig", "plural": CONFIGS, "shortNames": ["hcc"]});
    crd(CONFIGS, &names, "Overrides the values of the HelmChart with the same name.", &[SHARED_FIELDS])
}

fn chart_crd() -> Value {
    let names = json!({"kind": "HelmChart", "plural": CHARTS, "shortNames": ["hc"]});
    let mut crd = crd(CHARTS, &names, "A Helm release that the cluster installs.", &[CHART_FIELDS, SHARED_FIELDS]);
    let (version, string) = (&mut crd["spec"]["versions"][0], Type::String.schema());
    version["subresources"] = json!({"status": {}});
    version["additionalPrinterColumns"] = json!([
        {"name": "Chart", "type": "string", "jsonPath": ".spec.chart"},
        {"name": "Version", "type": "string", "jsonPath": ".spec.version"},
        {"name": "TargetNamespace", "type": "string", "jsonPath": ".status.releaseNamespace"},
        {"name": "Status", "type": "string", "jsonPath": ".status.conditions[?(@.type==\"Ready\")].reason"},
        {"name": "Job", "type": "string", "jsonPath": ".status.jobName"},
        {"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp"},
    ]);
    version["schema"]["openAPIV3Schema"]["properties"]["status"] = json!({"type": "object", "properties": {
        "jobName": string,
        "releaseNamespace": string,
        "conditions": {"type": "array", "items": {"type": "object", "properties": {
            "type": string, "status": string, "reason": string, "message": string,
            "lastTransitionTime": string, "observedGeneration": {"type": "integer"},
        }}},
    }});
    crd
}

fn crd(plural: &str, names: &Value, description: &str, fields: &[&[Field]]) -> Value {
    let property = |(name, type_, description): &Field| {
        let mut schema = type_.schema();
        schema["description"] = json!(description);
        ((*name).to_owned(), schema)
    };
    let mut spec = Type::Object.schema();
    spec["properties"] = fields.iter().copied().flatten().map(property).collect::<Map<_, _>>().into();
    let schema = json!({"type": "object", "description": description, "properties": {
        "metadata": {"type": "object", "properties": {"name": {"type": "string", "maxLength": MAX_RELEASE_NAME_BYTES}}},
        "spec": spec,
    }});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.{GROUP}"), "labels": {SCHEMA_LABEL: SCHEMA_REVISION.to_string()}},
        "spec": {
            "group": GROUP,
            "scope": "Namespaced",
            "names": names,
            "versions": [{"name": VERSION, "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}],
        },
    })
}
