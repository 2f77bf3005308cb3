//! Generates objects from the field schemas: a valid one of each kind, with some fields set to random values,
//! occasionally of the wrong type.

use std::sync::LazyLock;

use api::schema::{Form, Message, Type};
use fastrand::Rng;
use kinds::kind::Kind;
use serde_json::{Map, Value, json};

/// How deep generated values nest below the field they are for.
const MAX_DEPTH: u32 = 4;

pub struct Generator(Rng);

impl Generator {
    pub fn new(seed: u64) -> Generator {
        Generator(Rng::with_seed(seed))
    }

    fn below(&mut self, n: usize) -> usize {
        self.0.usize(..n)
    }

    fn one_in(&mut self, n: usize) -> bool {
        self.below(n) == 0
    }

    fn pick(&mut self, choices: &[Value]) -> Value {
        choices[self.below(choices.len())].clone()
    }

    /// Returns a valid object with one to three fields changed.
    pub fn object(&mut self, kind: &Kind, name: &str) -> Value {
        let mut object = valid_object(kind, name);
        let message = &*kind.schema;
        for _ in 0..=self.below(3) {
            self.mutate(message, &mut object);
        }
        if !object["metadata"].is_object() {
            object["metadata"] = json!({});
        }
        // Fix the name and namespace, so that the object can be found and is not deleted with a missing namespace.
        object["metadata"]["name"] = name.into();
        if kind.namespaced() {
            object["metadata"]["namespace"] = "default".into();
        }
        // Cap the replicas, since pods are created for them.
        if let Some(replicas) = object.pointer_mut("/spec/replicas").filter(|r| r.as_i64().is_some_and(|r| r > 2)) {
            *replicas = 2.into();
        }
        object
    }

    pub fn status(&mut self, kind: &Kind) -> Value {
        let message = &*kind.schema;
        let field = message.field("status").expect("a status");
        self.value(&field.ty, MAX_DEPTH)
    }

    /// Descends to a random field and sets it.
    fn mutate(&mut self, message: &Message, object: &mut Value) {
        let fields = message.json_fields();
        let field = fields[self.below(fields.len())];
        if !object.is_object() {
            *object = json!({});
        }
        let slot = &mut object[&*field.name];
        match &field.ty {
            Type::Message(inner) if inner.form == Form::Object && !self.one_in(3) => self.mutate(inner, slot),
            Type::List(ty) if !self.one_in(3) => match (&**ty, slot.as_array_mut()) {
                (Type::Message(inner), Some(items)) if !items.is_empty() => {
                    let index = self.below(items.len());
                    self.mutate(inner, &mut items[index]);
                }
                _ => *slot = self.value(&field.ty, MAX_DEPTH),
            },
            ty => *slot = self.value(ty, MAX_DEPTH),
        }
    }

    fn value(&mut self, ty: &Type, depth: u32) -> Value {
        if self.one_in(20) {
            return Value::Null;
        }
        // A value that is probably of the wrong type.
        if self.one_in(200) {
            return self.pick(&[json!("odd"), json!(7), json!([]), json!({}), json!(true)]);
        }
        match ty {
            Type::String | Type::Duration => self.pick(&[
                json!(""),
                json!("a"),
                json!("a-b.c"),
                json!("True"),
                json!("Running"),
                json!("IPv4"),
                json!("TCP"),
                json!("10.1.2.3"),
                json!("::1"),
                json!("10.0.0.0/8"),
                json!("999.1.1.1/99"),
                json!("A b"),
                json!("\u{fc}\u{2603}\u{10ffff}"),
                json!("\u{0}\n\t\"\\"),
                json!("-1"),
                json!("app=x,y"),
                json!("x".repeat(300)),
            ]),
            Type::Int32 => {
                self.pick(&[json!(0), json!(1), json!(-1), json!(80), json!(65536), json!(i32::MAX), json!(i32::MIN)])
            }
            Type::Int64 => self.pick(&[json!(0), json!(1), json!(-1), json!(i64::MAX), json!(i64::MIN)]),
            Type::Double => self.pick(&[json!(0), json!(-1.5), json!(1e308), json!(i64::MAX)]),
            Type::Bool => self.pick(&[json!(true), json!(false)]),
            Type::Bytes => self.pick(&[json!(""), json!("AA=="), json!("aGVsbG8=")]),
            Type::Time | Type::MicroTime => self.pick(&[
                json!("2026-01-01T00:00:00Z"),
                json!("0001-01-01T00:00:00Z"),
                json!("9999-12-31T23:59:59Z"),
                json!("1969-12-31T23:59:59.999999999+14:00"),
                json!("2026-06-30T23:59:60Z"),
                Value::Null,
            ]),
            Type::Quantity => self.pick(&[
                json!("0"),
                json!("-1"),
                json!("1n"),
                json!("9223372036854775807Ei"),
                json!("1e100"),
                json!("100m"),
                json!("0.0000000000001"),
                json!(7),
                json!(0.1),
            ]),
            Type::IntOrString => {
                self.pick(&[json!(0), json!(""), json!("http"), json!(-1), json!("25%"), json!("-1%"), json!(i32::MAX)])
            }
            Type::Raw => {
                self.pick(&[json!({}), json!([]), json!({"f:a": {"f:b": {}}}), nested(60), json!("text"), json!(1e300)])
            }
            Type::Message(message) => self.message(message, depth),
            Type::List(inner) => {
                let count = if depth == 0 { 0 } else { self.below(3) };
                (0..count).map(|_| self.value(inner, depth - 1)).collect()
            }
            Type::Map(inner) => {
                let count = if depth == 0 { 0 } else { self.below(3) };
                let keys = ["", "a", "cpu", "memory", "pods", "a.b/c", "kubernetes.io/service-name", "A b"];
                let entries =
                    (0..count).map(|_| (keys[self.below(keys.len())].to_owned(), self.value(inner, depth - 1)));
                Value::Object(entries.collect())
            }
        }
    }

    fn message(&mut self, message: &Message, depth: u32) -> Value {
        if message.form != Form::Object {
            return Value::Null;
        }
        let mut object = Map::new();
        for field in message.json_fields() {
            // Set about half of the fields, to cover absent ones too, and none at the depth limit.
            if depth > 0 && self.one_in(2) {
                object.insert(field.name.to_string(), self.value(&field.ty, depth - 1));
            }
        }
        if self.one_in(10) {
            // A field that is in no schema.
            object.insert("unheardOf".to_owned(), json!([{"a": null}]));
        }
        Value::Object(object)
    }
}

fn nested(levels: usize) -> Value {
    (0..levels).fold(json!({}), |inner, _| json!({"f:a": inner}))
}

/// A certificate signing request for the name `eve`.
const CSR_BASE64: &str = "LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlHTk1FRUNBUUF3RGpFTU1Bb0dBMVVFQXd3RFpYWmxNQ293QlFZREsyVndBeUVBdHJITEtHaWdyR2ZmZk4vYQpwL2lwNFNoZHFBYUpoNTZPd0JRcXhZbUM3U1NnQURBRkJnTXJaWEFEUVFDUGNvbEU0b1ZyUVFQMWlndDl3dmJsCm1Dd1J2QURZT051TDEwTUQyQkJDQmgzT0o3Y05VdzdLYW0xbDFvTy9WQXlOcGpLdnQvdGtOOHNNcDZtbWtQNE0KLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==";

/// Returns a valid name for the kind.
pub fn name(kind: &Kind, number: u32) -> String {
    match &*kind.kind {
        "APIService" => format!("v{number}.example.com"),
        "CustomResourceDefinition" => format!("things{number}.example.com"),
        "ClusterTrustBundle" => format!("a.b:c:{number}"),
        "IPAddress" => format!("10.96.200.{number}"),
        // An alias is stored as another kind, so include the version to avoid the names used for that kind.
        _ if kind.alias.is_some() => format!("{}-{}-{number}", kind.singular, kind.version),
        _ => format!("{}-{number}", kind.singular),
    }
}

/// Returns the kind's first golden case, which Kubernetes accepted.
fn golden(kind: &Kind) -> Value {
    static CASES: LazyLock<Vec<Value>> = LazyLock::new(|| {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../apiserver/testdata/created.json");
        serde_json::from_slice(&std::fs::read(path).expect(path)).expect(path)
    });
    let matches_kind =
        |case: &&Value| case["given"]["kind"] == *kind.kind && case["given"]["apiVersion"] == kind.api_version();
    CASES.iter().find(matches_kind).map(|case| case["given"].clone()).unwrap_or_default()
}

/// Returns a valid object of a kind.
pub fn valid_object(kind: &Kind, name: &str) -> Value {
    let template =
        json!({"metadata": {"labels": {"app": name}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let set = json!({"replicas": 0, "selector": {"matchLabels": {"app": name}}, "template": template});
    let rest = match &*kind.kind {
        "ConfigMap" => json!({"data": {"a": "b"}}),
        "Endpoints" => json!({"subsets": [{"addresses": [{"ip": "10.1.1.1"}], "ports": [{"port": 80}]}]}),
        "Event" if kind.group.is_empty() => {
            json!({"involvedObject": {"kind": "Pod", "namespace": "default", "name": "p"}})
        }
        "Event" => {
            json!({"eventTime": "2026-01-01T00:00:00.000000Z", "reportingController": "a/b", "reportingInstance": "c",
            "action": "A", "reason": "R", "type": "Normal", "regarding": {"kind": "Pod", "namespace": "default", "name": "p"}})
        }
        "Pod" => json!({"spec": {"containers": [{"name": "c", "image": "i", "ports": [{"containerPort": 80}],
            "resources": {"requests": {"cpu": "1m"}}}], "tolerations": [{"operator": "Exists"}]}}),
        "ReplicationController" => json!({"spec": {"replicas": 0, "selector": {"app": name}, "template": template}}),
        "Secret" => json!({"data": {"a": "AA=="}}),
        "Service" => json!({"spec": {"selector": {"app": name}, "ports": [{"port": 80}]}}),
        "Deployment" | "ReplicaSet" => json!({"spec": set}),
        "PodTemplate" => json!({"template": template}),
        "CertificateSigningRequest" => {
            json!({"spec": {"request": CSR_BASE64, "signerName": "example.com/people", "usages": ["client auth"]}})
        }
        "Lease" => json!({"spec": {"holderIdentity": "h", "leaseDurationSeconds": 40}}),
        "EndpointSlice" => {
            json!({"addressType": "IPv4", "endpoints": [{"addresses": ["10.1.1.1"]}], "ports": [{"port": 80}]})
        }
        "APIService" => {
            let (version, group) = name.split_once('.').unwrap_or((name, "example.com"));
            let service = json!({"namespace": "n", "name": "s"});
            json!({"spec": {"version": version, "group": group, "service": service, "insecureSkipTLSVerify": true,
                "groupPriorityMinimum": 1, "versionPriority": 1}})
        }
        "CustomResourceDefinition" => {
            let (plural, group) = name.split_once('.').unwrap_or((name, "example.com"));
            let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": {"type": "object"}}}});
            let version = json!({"name": "v1", "served": true, "storage": true, "schema": schema});
            json!({"spec": {"group": group, "scope": "Namespaced", "names": {"plural": plural, "kind": plural},
                "versions": [version]}})
        }
        _ => golden(kind),
    };
    let mut object = json!({"apiVersion": kind.api_version(), "kind": kind.kind, "metadata": {"name": name}});
    if kind.namespaced() {
        object["metadata"]["namespace"] = "default".into();
    }
    for (key, value) in rest.as_object().into_iter().flatten().filter(|(key, _)| *key != "metadata") {
        object[key] = value.clone();
    }
    object
}
