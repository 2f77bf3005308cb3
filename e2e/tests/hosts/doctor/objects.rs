//! Builds test objects from a working default and a few fields in YAML. Most are named `web`.

use anyhow::Result;
use e2e::Cluster;
use serde_json::{Value, json};

pub const REGISTRY: &str = "10.77.0.9:5000";
/// A host belongs to one namespace, so [`create`] replaces this with `NAMESPACE.test`.
const OWN_HOST: &str = "own.test";

/// Parses the inside of a flow mapping.
pub fn fields(yaml: &str) -> Value {
    serde_saphyr::from_str(&format!("{{{}}}", yaml.replace('\n', " ")))
        .unwrap_or_else(|error| panic!("{yaml}: {error}"))
}

pub fn with(mut object: Value, yaml: &str) -> Value {
    fn merge(object: &mut Value, patch: Value) {
        match patch {
            Value::Object(entries) if object.is_object() => {
                entries.into_iter().for_each(|(key, value)| merge(&mut object[key], value))
            }
            other => *object = other,
        }
    }
    merge(&mut object, fields(yaml));
    object
}

/// `kind` starts with the API version: `apps/v1/Deployment`.
pub fn object(kind: &str, yaml: &str) -> Value {
    let (api_version, kind) = kind.rsplit_once('/').expect("an API version");
    with(json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": "web"}}), yaml)
}

/// A web server on port 3000.
pub fn container(yaml: &str) -> Value {
    let image = format!("{REGISTRY}/thecraftman/docker-demo");
    with(json!({"name": "app", "image": image, "imagePullPolicy": "IfNotPresent"}), yaml)
}

pub fn template(container_fields: &str, pod_fields: &str) -> Value {
    let spec = json!({"containers": [container(container_fields)], "terminationGracePeriodSeconds": 1});
    json!({"metadata": {"labels": {"app": "web"}}, "spec": with(spec, pod_fields)})
}

pub fn workload(kind: &str, container: &str, pod: &str) -> Value {
    let template = template(container, pod);
    object(
        &format!("apps/v1/{kind}"),
        &format!("spec: {{selector: {{matchLabels: {{app: web}}}}, template: {template}}}"),
    )
}

pub fn deployment(container: &str, pod: &str) -> Value {
    workload("Deployment", container, pod)
}

pub fn web() -> Value {
    deployment("", "")
}

pub fn mounting(source: &str) -> Value {
    deployment("volumeMounts: [{name: data, mountPath: /data}]", &format!("volumes: [{{name: data, {source}}}]"))
}

pub fn pod(name: &str, container: &str, spec: &str) -> Value {
    let spec = &template(container, spec)["spec"];
    object("v1/Pod", &format!("metadata: {{name: {name}, labels: {{app: {name}}}}}, spec: {spec}"))
}

pub fn job(container: &str, spec: &str) -> Value {
    object("batch/v1/Job", &format!("spec: {{template: {}, {spec}}}", template(container, "restartPolicy: Never")))
}

pub fn service(spec: &str) -> Value {
    with(
        object("v1/Service", "spec: {selector: {app: web}, ports: [{port: 80, targetPort: 3000}]}"),
        &format!("spec: {{{spec}}}"),
    )
}

pub fn ingress(spec: &str) -> Value {
    let paths = "[{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]";
    object(
        "networking.k8s.io/v1/Ingress",
        &format!("spec: {{rules: [{{host: {OWN_HOST}, http: {{paths: {paths}}}}}], {spec}}}"),
    )
}

pub fn claim(spec: &str) -> Value {
    let default = "metadata: {annotations: {backup.minik8s.io/exclude: 'true'}},
        spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}";
    with(object("v1/PersistentVolumeClaim", default), &format!("spec: {{{spec}}}"))
}

pub fn policy(name: &str, spec: &str) -> Value {
    object(
        "networking.k8s.io/v1/NetworkPolicy",
        &format!("metadata: {{name: {name}}}, spec: {{podSelector: {{}}, {spec}}}"),
    )
}

pub fn autoscaler() -> Value {
    object(
        "autoscaling/v2/HorizontalPodAutoscaler",
        "spec: {maxReplicas: 1, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}}",
    )
}

pub fn gateway(class: &str) -> Value {
    let spec = format!("spec: {{gatewayClassName: {class}, listeners: [{{name: web, port: 8088, protocol: HTTP}}]}}");
    object("gateway.networking.k8s.io/v1/Gateway", &spec)
}

pub fn route(parent: &str) -> Value {
    let spec =
        format!("spec: {{parentRefs: [{{name: web, {parent}}}], rules: [{{backendRefs: [{{name: web, port: 80}}]}}]}}");
    object("gateway.networking.k8s.io/v1/HTTPRoute", &spec)
}

pub fn tls_secret(expiry_year: i32) -> Value {
    let key = rcgen::KeyPair::generate().expect("a key");
    let mut params = rcgen::CertificateParams::new(["*.test".to_owned()]).expect("a name");
    params.not_after = rcgen::date_time_ymd(expiry_year, 1, 1);
    let data =
        json!({"tls.crt": params.self_signed(&key).expect("a certificate").pem(), "tls.key": key.serialize_pem()});
    object("v1/Secret", &format!("type: kubernetes.io/tls, stringData: {data}"))
}

pub fn crd(group: &str, kind: &str, plural: &str, scope: &str) -> Value {
    let yaml = format!(
        "metadata: {{name: {plural}.{group}, annotations: {{api-approved.kubernetes.io: unapproved}}}},
         spec: {{group: {group}, scope: {scope}, names: {{kind: {kind}, plural: {plural}}},
           versions: [{{name: v1, served: true, storage: true, subresources: {{status: {{}}}},
             schema: {{openAPIV3Schema: {{type: object, x-kubernetes-preserve-unknown-fields: true}}}}}}]}}"
    );
    object("apiextensions.k8s.io/v1/CustomResourceDefinition", &yaml)
}

/// Creates namespaces with their objects. A Namespace among the objects replaces the default one.
pub fn create<'a>(cluster: &Cluster, setups: impl IntoIterator<Item = (&'a str, Vec<Value>)>) -> Result<()> {
    let (mut namespaces, mut contents) = (Vec::new(), Vec::new());
    for (name, objects) in setups {
        let (mut custom, objects): (Vec<_>, Vec<_>) = objects.into_iter().partition(|it| it["kind"] == "Namespace");
        namespaces.push(with(
            custom.pop().unwrap_or_else(|| object("v1/Namespace", "")),
            &format!("metadata: {{name: {name}}}"),
        ));
        for mut object in objects {
            object["metadata"]["namespace"] = name.into();
            if let Some(host) = object.pointer_mut("/spec/rules/0/host").filter(|host| **host == OWN_HOST) {
                *host = format!("{name}.test").into();
            }
            contents.push(object);
        }
    }
    let create = |objects: &[Value]| {
        let manifest: String = objects.iter().map(Value::to_string).collect();
        cluster.kubectl_with_input(&["create", "--validate=false"], &manifest).map(drop)
    };
    // A quota admits every pod until it has a status.
    let (quotas, contents): (Vec<_>, Vec<_>) = contents.into_iter().partition(|it| it["kind"] == "ResourceQuota");
    create(&[namespaces, quotas].concat())?;
    cluster.wait("the status of the quotas", super::TIMEOUT, || {
        Ok(cluster.get("resourcequotas -A")?.iter().all(|it| it["status"]["hard"].is_object()).then_some(()))
    })?;
    create(&contents)
}
