//! Fuzzes a real server with untrusted input. [`fuzz`] mutates valid seeds, and explains how to run it for longer.

use std::{fs, path::Path, sync::OnceLock};

use ::fuzz::{BoundedAllocator, Target};
use api::{
    json::str_field,
    patch::{self, PatchKind},
    schema::{CrdSchema, Message},
    validation::field::Errors,
};
use base64::{
    Engine,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use cel::{Activation, Program};
use kinds::{
    catalog::{built_in, core},
    kind::{Kind, UpdateScope},
    managed_fields::{self, Force, Manager, Operation},
    rules,
};
use nix::sys::{
    resource::{UsageWho, getrusage},
    time::TimeValLike,
};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use tokio::runtime::Handle;

use super::*;
use crate::{
    admission::{
        Phase,
        webhook::{AdmissionWebhook, WebhookVerdict},
    },
    authn::Peer,
    egress::conversion_webhook,
    endpoints::filters,
    request::{self, query},
    util,
};

#[global_allocator]
static ALLOCATOR: BoundedAllocator = BoundedAllocator;

const TARGETS: &[Target] = &[
    Target { name: "objects", corpus: objects, read: |input| drop(create("application/json", &value(input), input)) },
    Target { name: "YAML", corpus: yaml, read: |input| drop(create("application/yaml", &Value::Null, input)) },
    Target { name: "protobuf", corpus: protobuf, read: read_protobuf },
    Target { name: "patches", corpus: patches, read: read_patch },
    Target { name: "applies", corpus: applies, read: read_apply },
    Target { name: "label selectors", corpus: labels, read: |input| list_with("labelSelector", input) },
    Target { name: "field selectors", corpus: fields, read: |input| list_with("fieldSelector", input) },
    Target { name: "continue tokens", corpus: continue_tokens, read: read_continue_token },
    Target { name: "expressions", corpus: expressions, read: read_expression },
    Target { name: "definitions", corpus: definitions, read: read_definition },
    Target { name: "tokens", corpus: tokens, read: read_token },
    Target { name: "certificates", corpus: certificates, read: read_certificate },
    Target { name: "requests for certificates", corpus: csrs, read: read_csr },
    Target { name: "admission reviews", corpus: reviews, read: read_review },
    Target { name: "conversion reviews", corpus: conversions, read: read_conversion },
];

/// The server under test. The fuzzing threads block on its runtime.
static SERVER: OnceLock<(Handle, Service)> = OnceLock::new();

const NAMESPACES: &str = "/api/v1/namespaces";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const NOW: &str = "2030-01-01T00:00:00Z";

#[tokio::test(flavor = "multi_thread")]
async fn untrusted_input_is_handled_within_bounds() {
    let cluster = Cluster::start().await;
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let spec = json!({"selector": {"matchLabels": {"a": "b"}}, "template": template});
    assert_eq!(cluster.call("POST", DEPLOYMENTS, json!({"metadata": {"name": "d"}, "spec": spec})).await.code, 201);
    let service = cluster.server.service(Identity::master("fuzz"));
    assert!(SERVER.set((Handle::current(), service)).is_ok(), "only one test sets the server");
    utils::spawn_blocking(|| ::fuzz::run(TARGETS)).await.unwrap();
}

/// Guards against quadratic validation: one large object may cost little more than the same items in small objects.
/// The server runs on the test's thread, whose CPU time does not include waiting for a busy machine.
#[tokio::test]
async fn validation_cost_is_linear() {
    const ITEMS: usize = 10_000;
    /// Also the ratio of the two costs if validation is quadratic.
    const PARTS: usize = 20;
    const MAX_RATIO: i64 = 4;
    let cluster = Cluster::start().await;
    let cost = async |collection: &str, objects: Vec<Value>| {
        let before = thread_cpu_micros();
        for object in objects {
            let response = cluster.call("POST", &format!("{collection}?dryRun=All"), object).await;
            assert!(matches!(response.code, 201 | 422), "{}", response.code);
        }
        thread_cpu_micros() - before
    };
    for ((collection, large), (_, small)) in objects_with(ITEMS).into_iter().zip(objects_with(ITEMS / PARTS)) {
        let name = large["metadata"]["name"].clone();
        let in_parts = cost(collection, vec![small; PARTS]).await;
        let at_once = cost(collection, vec![large]).await;
        assert!(at_once < MAX_RATIO * in_parts, "{name}: {at_once} µs at once, {in_parts} µs in parts");
    }
}

/// Objects with long lists, each with its collection.
fn objects_with(items: usize) -> [(&'static str, Value); 3] {
    let many = |item: fn(usize) -> Value| (0..items).map(item).collect::<Value>();
    let invalid_keys: serde_json::Map<String, Value> =
        (0..4 * items).map(|nth| (format!("*{nth}"), "".into())).collect();
    let mut spread = pod("spread");
    spread["spec"]["topologySpreadConstraints"] =
        many(|nth| json!({"topologyKey": format!("a{nth}"), "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule"}));
    let mut mounts = pod("mounts");
    mounts["spec"]["containers"][0]["volumeMounts"] =
        many(|nth| json!({"name": format!("v{nth}"), "mountPath": format!("/v{nth}")}));
    mounts["spec"]["containers"][0]["volumeDevices"] =
        many(|nth| json!({"name": format!("d{nth}"), "devicePath": format!("/d{nth}")}));
    [(CONFIG_MAPS, json!({"metadata": {"name": "a"}, "data": invalid_keys})), (PODS, spread), (PODS, mounts)]
}

fn thread_cpu_micros() -> i64 {
    let usage = getrusage(UsageWho::RUSAGE_THREAD).expect("the thread's resource usage");
    (usage.user_time() + usage.system_time()).num_microseconds()
}

#[tokio::test]
async fn rejects_objects_too_deep_to_read_back() {
    let cluster = Cluster::start().await;
    let uri = "/apis/apps/v1/namespaces/default/controllerrevisions";
    // The limit is 120 levels, and the object that holds `data` is one of them.
    for (levels, code) in [(100, 201), (119, 201), (120, 413)] {
        let data = (0..levels).fold(json!(1), |inner, _| json!({ "a": inner }));
        let name = format!("r{levels}");
        let created = cluster.call("POST", uri, json!({"metadata": {"name": name}, "revision": 1, "data": data})).await;
        assert_eq!(created.code, code, "{levels}: {}", created.body);
        let read = cluster.get(&format!("{uri}/{name}"), "").await;
        assert_eq!(read.body.get("data"), (code == 201).then_some(&data), "{levels}");
    }
}

fn server() -> &'static (Handle, Service) {
    SERVER.get().expect("the server has started")
}

/// Sends a request, and asserts that the response is JSON and not a 500.
fn send(method: &str, uri: &str, content_type: &str, body: &[u8]) -> TestResponse {
    let (runtime, service) = server();
    let request = Request::builder().method(method).uri(uri).header("content-type", content_type);
    let request = request.body(Body::from(body.to_vec())).unwrap();
    let response = runtime.block_on(async { read(service.clone().oneshot(request).await.unwrap()).await });
    assert!(response.code != 500 && response.body.is_object(), "{} {:?}", response.code, response.bytes);
    response
}

/// Creates an object as a dry run.
fn create(content_type: &str, object: &Value, body: &[u8]) -> TestResponse {
    send("POST", &format!("{}?dryRun=All", golden::path(kind(object))), content_type, body)
}

/// Returns an object's kind, or ConfigMap as a fallback.
fn kind(object: &Value) -> &'static Arc<Kind> {
    let kind = built_in().by_kind(str_field(object, "apiVersion"), str_field(object, "kind"));
    kind.filter(|kind| kind.verbs.contains(&"create")).unwrap_or_else(|| core("configmaps"))
}

fn value(input: &[u8]) -> Value {
    serde_json::from_slice(input).unwrap_or_default()
}

fn json_seeds(values: impl IntoIterator<Item = Value>) -> Vec<Vec<u8>> {
    values.into_iter().map(|value| value.to_string().into_bytes()).collect()
}

fn text_seeds(texts: &[&str]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}

fn objects() -> Vec<Vec<u8>> {
    let cases = ["created.json", "refused.json"].into_iter().flat_map(golden::load);
    json_seeds(cases.map(|mut case| case["given"].take()))
}

fn yaml() -> Vec<Vec<u8>> {
    text_seeds(&[
        "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: a\n  labels: &l {a: b, \"c\": 'd'}\n  annotations: *l\ndata:\n  x: |-\n    one\n    two\n  y: >\n    three\n",
        "metadata: {name: a}\ndata:\n  ? x\n  : !!str 1\n  <<: {y: \"\\u263a\"}\n  x: 2 # twice\n",
        "%YAML 1.2\n---\n- &a [1, 0x1f, .inf, ~, 2030-01-01]\n- *a\n...\n",
    ])
}

fn protobuf() -> Vec<Vec<u8>> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../lib/api/testdata/protobuf");
    let files = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<PathBuf> = files.filter(|path| path.extension().is_some_and(|value| value == "pb")).collect();
    // Sorted, so that the same random seed replays the same run.
    files.sort();
    files.iter().map(|path| fs::read(path).unwrap()).collect()
}

fn read_protobuf(input: &[u8]) {
    let object = api::protobuf::decode(input).unwrap_or_default();
    codec::protobuf::encode(&object);
    create("application/vnd.kubernetes.protobuf", &object, input);
}

fn patches() -> Vec<Vec<u8>> {
    let cases: Vec<Value> = serde_json::from_str(include_str!("../../../lib/api/testdata/patch/strategic.json"))
        .expect("test data is JSON");
    let operations = json!([{"op": "test", "path": "/metadata/name", "value": "d"},
        {"op": "add", "path": "/spec/template/spec/containers/-", "value": {"name": "e", "image": "i"}},
        {"op": "copy", "from": "/metadata", "path": "/spec/template/metadata"},
        {"op": "move", "from": "/spec/template/spec/containers/0", "path": "/spec/template/spec/containers/-1"},
        {"op": "replace", "path": "/spec/replicas", "value": 3}, {"op": "remove", "path": "/metadata/labels"}]);
    let json_patches = (0..10).map(|_| json!({"type": "Deployment", "patch": operations}));
    json_seeds(cases.into_iter().chain(json_patches))
}

fn read_patch(input: &[u8]) {
    let case = value(input);
    let kind = built_in().iter().find(|kind| case["type"] == *kind.kind).unwrap_or_else(|| core("pods"));
    for (patch_kind, name) in [
        (PatchKind::Json, "json-patch"),
        (PatchKind::Merge, "merge-patch"),
        (PatchKind::Strategic, "strategic-merge-patch"),
    ] {
        let _ = patch::apply(patch_kind, &kind.schema, case["current"].clone(), &case["patch"]);
        let (uri, content_type) = (format!("{DEPLOYMENTS}/d?dryRun=All"), format!("application/{name}+json"));
        send("PATCH", &uri, &content_type, case["patch"].to_string().as_bytes());
    }
}

fn manager(name: &str) -> Manager {
    let (name, api_version) = (name.to_owned(), "v1".to_owned());
    Manager { name, operation: Operation::Apply, api_version, subresource: String::new() }
}

fn applies() -> Vec<Vec<u8>> {
    json_seeds(golden::load("created.json").into_iter().map(|mut case| {
        let config = case["given"].take();
        let mut live = config.clone();
        managed_fields::update(&kind(&config).schema, &Value::Null, &mut live, &manager("a"), NOW);
        json!({"live": live, "config": config})
    }))
}

fn read_apply(input: &[u8]) {
    let case = value(input);
    let (mut live, config) = (case["live"].clone(), &case["config"]);
    let uri = format!("{DEPLOYMENTS}/d?dryRun=All&fieldManager=b&force=1");
    send("PATCH", &uri, "application/apply-patch+yaml", config.to_string().as_bytes());
    // The server calls the functions below only on objects that fit the schema, so skip the others.
    let (schema, mut typed) = (&kind(config).schema, config.clone());
    if rules::decode(schema, &mut live).is_ok()
        && rules::decode(schema, &mut typed).is_ok_and(|unknown_fields| unknown_fields.is_empty())
    {
        managed_fields::list_key_error(schema, config);
        let _ = managed_fields::apply(schema, &live, config, &manager("b"), Force::No, NOW);
        managed_fields::update(schema, &live, &mut typed, &manager("b"), NOW);
    }
}

fn list_with(parameter: &str, input: &[u8]) {
    let uri = format!("{NAMESPACES}?limit=2&{parameter}={}", query::encode(&String::from_utf8_lossy(input)));
    // Longer URIs cannot be sent.
    if uri.len() < usize::from(u16::MAX) {
        send("GET", &uri, "", b"");
    }
}

fn labels() -> Vec<Vec<u8>> {
    text_seeds(&[
        "a=b,c!=d",
        "e in (x,y),f notin (z)",
        "g,!h",
        "i>1, j<2",
        "a.b/c==d",
        "kubernetes.io/metadata.name=default",
    ])
}

fn fields() -> Vec<Vec<u8>> {
    text_seeds(&["metadata.name=default", "status.phase!=Active,metadata.name==a", r"metadata.name=a\,b\=c\\"])
}

fn continue_tokens() -> Vec<Vec<u8>> {
    json_seeds([-1, 1, 9].map(|revision| json!({"v": "meta.k8s.io/v1", "rv": revision, "start": "default\0"})))
}

fn read_continue_token(input: &[u8]) {
    list_with("continue", input);
    list_with("continue", BASE64_URL_SAFE_NO_PAD.encode(input).as_bytes());
}

fn expressions() -> Vec<Vec<u8>> {
    text_seeds(&[
        "object.spec.replicas <= 5 && !has(object.metadata.labels)",
        "object.spec.containers.all(c, !has(c.image) || c.image.startsWith('example.com/'))",
        "object.metadata.?labels['a'].orValue('') == \"b\" ? 1 : 2.5",
        "cel.bind(a, object.spec, a.containers.map(c, c.name + 'x').filter(n, n in ['cx']).size() > 0)",
        "quantity('1Gi').isGreaterThan(quantity('1Mi')) || url('https://a/b?c=d').getHost() == 'a'",
        "'a,b'.split(',').exists_one(x, x.matches('^[a-z]+$')) && ip('10.0.0.1').family() == 4",
        "Object{spec: Object.spec{containers: [Object.spec.containers{name: 'a'}]}}",
        "object.attributes['a.example.com'].model == b'\\x00' || timestamp('2030-01-01T00:00:00Z') < object.t",
        "'%s %d'.format(['a', 1]).lowerAscii().replace('a', 'b').indexOf('b') == -9223372036854775808",
    ])
}

fn read_expression(input: &[u8]) {
    let (text, object) = (String::from_utf8_lossy(input), pod("a"));
    let activation = Activation::new([("object", &object)]);
    for program in [Program::parse(&text), cel::program(&text, "object", &[])].into_iter().flatten() {
        let _ = activation.eval_json(&program);
    }
    let _ = cel::Selector::compile(&text);
}

/// A CRD that uses most features, with an old and a new object.
fn definitions() -> Vec<Vec<u8>> {
    let rule = |rule: &str| json!([{"rule": rule, "message": "no", "fieldPath": ".n"}]);
    let item = json!({"type": "object", "required": ["k"], "properties": {"k": {"type": "string", "maxLength": 9},
        "n": {"type": "integer", "default": 7, "minimum": 1, "multipleOf": 1}},
        "x-kubernetes-validations": rule("self.n >= oldSelf.n")});
    let spec = json!({"type": "object", "properties": {
        "list": {"type": "array", "maxItems": 9, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"], "items": item},
        "set": {"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "string", "pattern": "^[a-z]{1,9}$"}},
        "map": {"type": "object", "maxProperties": 9, "additionalProperties": {"type": "number", "nullable": true}},
        "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
        "either": {"x-kubernetes-int-or-string": true, "anyOf": [{"type": "integer"}, {"type": "string"}]},
        "inner": {"type": "object", "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true},
        "when": {"type": "string", "format": "date-time"}, "which": {"type": "string", "enum": ["a", "b"]}},
        "oneOf": [{"required": ["list"]}, {"required": ["set"]}], "not": {"required": ["map", "free"]}});
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
    let column = json!({"name": "A", "type": "string", "jsonPath": ".spec.list[?(@.k=='a')].n"});
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": schema,
        "additionalPrinterColumns": [column], "selectableFields": [{"jsonPath": ".spec.which"}],
        "subresources": {"status": {}, "scale": {"specReplicasPath": ".spec.n", "statusReplicasPath": ".status.n"}}});
    let names = json!({"plural": "widgets", "singular": "widget", "kind": "Widget", "shortNames": ["w"]});
    let definition = json!({"metadata": {"name": "widgets.example.org"},
        "spec": {"group": "example.org", "scope": "Namespaced", "names": names, "versions": [version]}});
    let object = |n: i32| {
        json!({"apiVersion": "example.org/v1", "kind": "Widget", "metadata": {"name": "a", "namespace": "default"},
            "spec": {"list": [{"k": "a", "n": n}, {"k": "b"}], "map": {"x": 0.5, "y": null}, "either": "1", "which": "a",
            "inner": {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "b"}}, "when": NOW}})
    };
    json_seeds([json!({"definition": definition, "old": object(1), "object": object(2)})])
}

fn read_definition(input: &[u8]) {
    let case = value(input);
    let uri = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions?dryRun=All";
    let TestResponse { code: 201, bytes, body, .. } =
        send("POST", uri, "application/json", case["definition"].to_string().as_bytes())
    else {
        return;
    };
    let version = str_field(&body["spec"]["versions"][0], "name");
    let message = Message::for_crd("example.org/v1", "org.example.v1.Widget", CrdSchema::new(bytes, version));
    let read = |key: &str| {
        let (mut object, mut errors) = (case[key].clone(), Errors::new());
        rules::decode(&message, &mut object).ok()?;
        rules::apply_defaults(&message, &mut object);
        rules::check(&mut errors, &message, &object);
        Some((object, errors))
    };
    let old = read("old").filter(|(_, errors)| errors.causes.is_empty()).map(|(old, _)| old);
    if let Some((object, mut errors)) = read("object") {
        let kind = Kind::new("example.org", "Widget", "widgets", message.clone());
        kind.check_custom_resource(&mut errors, &object, old.as_ref(), UpdateScope::Main);
    }
}

/// Tokens generated by OpenSSL, and the parts of a service account token.
fn tokens() -> Vec<Vec<u8>> {
    let fixtures: Value = serde_json::from_str(include_str!("../../testdata/tokens.json")).expect("test data is JSON");
    let fixtures = fixtures["tokens"].as_object().into_iter().flatten().filter_map(|(_, token)| token.as_str());
    let fixtures = fixtures.map(|token| token.as_bytes().to_vec());
    let account = json!({"name": "default", "uid": "u"});
    let claims = json!({"iss": request::user::ISSUER, "sub": "system:serviceaccount:default:default", "aud": [request::user::ISSUER],
        "exp": 4_000_000_000_i64, "iat": 1, "nbf": 1, "jti": "j",
        "kubernetes.io": {"namespace": "default", "serviceaccount": account}});
    fixtures.chain(json_seeds([json!([{"alg": "ES256", "kid": "k"}, claims, "signature"])])).collect()
}

fn read_token(input: &[u8]) {
    let part = |value: &Value| BASE64_URL_SAFE_NO_PAD.encode(value.to_string());
    let token = match value(input) {
        Value::Array(parts) => parts.iter().map(part).collect::<Vec<String>>().join(".").into_bytes(),
        _ => input.to_vec(),
    };
    let request = Request::get(NAMESPACES).header("authorization", [b"Bearer ", &token[..]].concat());
    // An invalid header value never reaches the server.
    if let Ok(request) = request.body(Body::empty()) {
        let (runtime, service) = server();
        let response = runtime.block_on(filters::handle(service.app.clone(), Peer::Tls(None), request));
        assert!(response.status().is_client_error(), "{}", response.status());
    }
}

fn certificates() -> Vec<Vec<u8>> {
    let pki = &server().1.app.pki();
    let der = |pem: &String| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap().to_vec();
    [&pki.ca_pem, &pki.kubelet_client.certificate].map(der).into()
}

fn read_certificate(input: &[u8]) {
    Identity::from_certificate(input);
    let pem = pem("CERTIFICATE", input);
    let _ = util::tls::config(pem.as_bytes(), None);
    let spec = json!({"trustBundle": pem});
    let bundle = json!({"apiVersion": "certificates.k8s.io/v1", "kind": "ClusterTrustBundle",
        "metadata": {"name": "a"}, "spec": spec});
    create("application/json", &bundle, bundle.to_string().as_bytes());
}

fn pem(label: &str, der: &[u8]) -> String {
    let text = BASE64_STANDARD.encode(der);
    let lines: Vec<_> = text.as_bytes().chunks(64).map(String::from_utf8_lossy).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

fn csrs() -> Vec<Vec<u8>> {
    let cases = golden::load("created.json").into_iter().map(|mut case| case["given"].take());
    let pems = cases.filter_map(|input| BASE64_STANDARD.decode(input["spec"]["request"].as_str()?).ok());
    pems.map(|pem| x509_parser::pem::parse_x509_pem(&pem).unwrap().1.contents).collect()
}

fn read_csr(input: &[u8]) {
    let pem = pem("CERTIFICATE REQUEST", input);
    if let Ok(csr) = pki::ParsedCsr::read(&pem) {
        let options =
            pki::SigningOptions { signer: pki::Signer::ApiClient, usages: &["client auth"], expiration_seconds: None };
        let _ = server().1.app.pki().sign(csr, &options, 1_900_000_000);
    }
    let spec = json!({"request": BASE64_STANDARD.encode(pem), "signerName": "kubernetes.io/kube-apiserver-client",
        "usages": ["client auth"]});
    let request = json!({"apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest",
        "metadata": {"name": "a"}, "spec": spec});
    create("application/json", &request, request.to_string().as_bytes());
}

fn reviews() -> Vec<Vec<u8>> {
    let allowed = json!({"uid": "u", "allowed": true, "patchType": "JSONPatch", "warnings": ["w"]});
    let patch = json!([{"op": "add", "path": "/spec/containers/0/env", "value": [{"name": "A", "value": "b"}]},
        {"op": "add", "path": "/metadata/labels", "value": {"a": "b"}}]);
    let denied = json!({"uid": "u", "allowed": false, "status": {"code": 403, "reason": "Forbidden", "message": "no"}});
    json_seeds([json!({"response": allowed, "patch": patch}), json!({"response": denied})])
}

fn read_review(input: &[u8]) {
    let mut case = value(input);
    let patch = case.get("patch").map(|patch| BASE64_STANDARD.encode(patch.to_string()));
    if let Some((response, patch)) = case.get_mut("response").and_then(Value::as_object_mut).zip(patch) {
        response.insert("patch".to_owned(), patch.into());
    }
    let hook = AdmissionWebhook::read(&json!({"name": "a.b.c", "admissionReviewVersions": ["v1"]}));
    let review = json!({"kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1", "response": case["response"]});
    for phase in [Phase::Mutating, Phase::Validating] {
        if let Ok(WebhookVerdict::Allowed(Some(patch), _)) = hook.parse_response(phase, &review, "u")
            && let Ok(patched) = patch::apply(PatchKind::Json, &core("pods").schema, pod("a"), &patch)
        {
            create("application/json", &patched, patched.to_string().as_bytes());
        }
    }
}

fn widget(version: &str) -> Value {
    let metadata = json!({"name": "a", "labels": {"x": "1"}});
    json!({"apiVersion": format!("example.org/{version}"), "kind": "Widget", "metadata": metadata, "spec": {"n": 1}})
}

fn conversions() -> Vec<Vec<u8>> {
    json_seeds(["Success", "Failure"].map(|status| {
        json!({"uid": "u", "result": {"status": status, "message": "m"}, "convertedObjects": [widget("v2"), widget("v2")]})
    }))
}

fn read_conversion(input: &[u8]) {
    let _ = conversion_webhook::parse_response(&value(input), "u", "example.org/v2", &[widget("v1"), widget("v1")]);
}
