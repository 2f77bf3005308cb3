//! Malformed request bodies. The server may accept or reject them, but they must not cause a server error, then or
//! later. Pure.

/// One request. `{app}` and `{node}` in the path are placeholders.
pub struct MalformedRequest {
    pub method: &'static str,
    pub path: &'static str,
    pub content_type: &'static str,
    pub body: Body,
}

pub enum Body {
    Text(&'static str),
    /// A prefix, a part to repeat, the count, and a suffix.
    Long(&'static str, &'static str, usize, &'static str),
}

impl Body {
    pub fn text(&self) -> String {
        match self {
            Body::Text(text) => (*text).to_owned(),
            Body::Long(prefix, part, count, suffix) => format!("{prefix}{}{suffix}", part.repeat(*count)),
        }
    }
}

const MERGE_PATCH: &str = "application/merge-patch+json";
const STRATEGIC_MERGE_PATCH: &str = "application/strategic-merge-patch+json";
const JSON_PATCH: &str = "application/json-patch+json";
const JSON: &str = "application/json";

const SERVICE: &str = "/api/v1/namespaces/default/services/{app}";
const SERVICE_STATUS: &str = "/api/v1/namespaces/default/services/{app}/status";
const DEPLOYMENT: &str = "/apis/apps/v1/namespaces/default/deployments/{app}";
const DEPLOYMENT_STATUS: &str = "/apis/apps/v1/namespaces/default/deployments/{app}/status";
const NODE_STATUS: &str = "/api/v1/nodes/{node}/status";
const LEASE: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/{node}";
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

const fn patch(path: &'static str, content_type: &'static str, body: &'static str) -> MalformedRequest {
    MalformedRequest { method: "PATCH", path, content_type, body: Body::Text(body) }
}

const fn post(path: &'static str, body: &'static str) -> MalformedRequest {
    MalformedRequest { method: "POST", path, content_type: JSON, body: Body::Text(body) }
}

pub const BODIES: &[MalformedRequest] = &[
    // Statuses that lack fields which typed clients expect.
    patch(
        SERVICE_STATUS,
        MERGE_PATCH,
        r#"{"status":{"conditions":[{"type":"A","status":"True","reason":"R","message":"m"}]}}"#,
    ),
    patch(SERVICE_STATUS, MERGE_PATCH, r#"{"status":{"loadBalancer":{"ingress":[{}]}}}"#),
    patch(SERVICE_STATUS, MERGE_PATCH, r#"{"status":null}"#),
    patch(DEPLOYMENT_STATUS, MERGE_PATCH, r#"{"status":{"conditions":[{"type":"Available","status":"Maybe"}]}}"#),
    patch(DEPLOYMENT_STATUS, MERGE_PATCH, r#"{"status":{"replicas":-5,"observedGeneration":99999999}}"#),
    patch(NODE_STATUS, MERGE_PATCH, r#"{"status":{"conditions":[{"type":"Odd","status":"True"}]}}"#),
    patch(NODE_STATUS, MERGE_PATCH, r#"{"status":{"images":null,"capacity":null,"addresses":null}}"#),
    patch(NODE_STATUS, MERGE_PATCH, r#"{"status":{"nodeInfo":{"kubeletVersion":""}}}"#),
    patch(LEASE, MERGE_PATCH, r#"{"spec":{"renewTime":null}}"#),
    patch(LEASE, MERGE_PATCH, r#"{"spec":null}"#),
    // Nulls and wrong types.
    patch(DEPLOYMENT, MERGE_PATCH, r#"{"spec":null}"#),
    patch(DEPLOYMENT, MERGE_PATCH, r#"{"spec":{"replicas":null}}"#),
    patch(DEPLOYMENT, MERGE_PATCH, r#"{"spec":{"replicas":"two"}}"#),
    patch(DEPLOYMENT, MERGE_PATCH, r#"{"spec":{"replicas":-1}}"#),
    patch(DEPLOYMENT, MERGE_PATCH, r#"{"spec":{"replicas":1e400}}"#),
    patch(DEPLOYMENT, MERGE_PATCH, r#"{"spec":{"template":{"spec":{"containers":[]}}}}"#),
    patch(DEPLOYMENT, MERGE_PATCH, r#"{"metadata":null}"#),
    patch(DEPLOYMENT, MERGE_PATCH, r#"{"metadata":{"uid":"other","resourceVersion":"1"}}"#),
    patch(DEPLOYMENT, MERGE_PATCH, r#"{"metadata":{"creationTimestamp":"yesterday"}}"#),
    patch(SERVICE, MERGE_PATCH, r#"{"spec":{"ports":null}}"#),
    patch(SERVICE, MERGE_PATCH, r#"{"spec":{"ports":[{"port":99999999999}]}}"#),
    patch(SERVICE, MERGE_PATCH, r#"{"spec":{"clusterIP":"not an address"}}"#),
    patch(SERVICE, MERGE_PATCH, r#"{"metadata":{"annotations":{"a":null,"":"x"}}}"#),
    patch(SERVICE, STRATEGIC_MERGE_PATCH, r#"{"$patch":"nonsense"}"#),
    patch(SERVICE, STRATEGIC_MERGE_PATCH, r#"{"spec":{"ports":[{"$patch":"delete"}]}}"#),
    patch(SERVICE, JSON_PATCH, r#"[{"op":"remove","path":"/metadata"}]"#),
    patch(SERVICE, JSON_PATCH, r#"[{"op":"add","path":"/spec/ports/99","value":{}}]"#),
    patch(SERVICE, JSON_PATCH, r#"[{"op":"copy","from":"","path":"/metadata/annotations"}]"#),
    patch(SERVICE, JSON_PATCH, r#"{"op":"replace"}"#),
    // Invalid JSON, or JSON of the wrong shape.
    patch(SERVICE, MERGE_PATCH, ""),
    patch(SERVICE, MERGE_PATCH, "{"),
    patch(SERVICE, MERGE_PATCH, "[]"),
    patch(SERVICE, MERGE_PATCH, "\u{0}\u{1}"),
    patch(SERVICE, "text/plain", "{}"),
    post(CONFIG_MAPS, r#"{"apiVersion":"v1","kind":"Pod","metadata":{"name":"x"}}"#),
    post(CONFIG_MAPS, r#"{"metadata":{"name":"../../x"}}"#),
    post(
        CONFIG_MAPS,
        r#"{"metadata":{"name":"owned-","generateName":"o-","ownerReferences":[{"apiVersion":"v1","kind":"Odd","name":"n","uid":"u"}]}}"#,
    ),
    post(
        CONFIG_MAPS,
        r#"{"metadata":{"generateName":"o-","ownerReferences":[{"apiVersion":"v1","kind":"Node","name":"n","uid":"u"}]}}"#,
    ),
    post(
        "/api/v1/namespaces/default/events",
        r#"{"metadata":{"generateName":"e-"},"involvedObject":{},"eventTime":null}"#,
    ),
    post(
        "/api/v1/namespaces/default/endpoints",
        r#"{"metadata":{"generateName":"n-"},"subsets":[{"addresses":null,"ports":[]}]}"#,
    ),
    // A pod that exits, with a huge termination grace period.
    post(
        "/api/v1/namespaces/default/pods",
        r#"{"metadata":{"generateName":"ends-"},"spec":{"restartPolicy":"Never","terminationGracePeriodSeconds":999999999999,"containers":[{"name":"c","image":"nginx:latest","command":["true"]}]}}"#,
    ),
    // Oversized or deeply nested bodies.
    MalformedRequest {
        method: "PATCH",
        path: SERVICE,
        content_type: MERGE_PATCH,
        body: Body::Long(r#"{"metadata":{"annotations":{"a":""#, "x", 300_000, r#""}}}"#),
    },
    MalformedRequest {
        method: "PATCH",
        path: SERVICE,
        content_type: MERGE_PATCH,
        body: Body::Long(r#"{"spec":"#, "[", 100_000, ""),
    },
    MalformedRequest {
        method: "PATCH",
        path: SERVICE,
        content_type: MERGE_PATCH,
        body: Body::Long("", r#"{"a":"#, 20_000, ""),
    },
    MalformedRequest {
        method: "POST",
        path: CONFIG_MAPS,
        content_type: JSON,
        body: Body::Long(r#"{"metadata":{"generateName":"big-"},"data":{"a":""#, "x", 4_000_000, r#""}}"#),
    },
];
