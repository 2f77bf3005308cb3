//! API objects that several tests create.

use serde_json::{Value, json};

/// A pod on `node` that serves its own name on port 80, and a Service for it. Both are named `web`.
pub fn web_server(node: &str) -> [Value; 2] {
    let command = "mkdir -p /tmp/www/admin /tmp/www/tls; for dir in . admin tls; do echo web >/tmp/www/$dir/index.html; \
                   done; exec httpd -f -h /tmp/www";
    [
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web", "labels": {"app": "web"}},
            "spec": {"nodeName": node, "containers": [{"name": "c", "image": "nginx:latest",
                "command": ["sh", "-c", command], "readinessProbe": {"tcpSocket": {"port": 80}, "periodSeconds": 1}}]}}),
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"},
            "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]}}),
    ]
}

/// An Ingress from a path of the host `web.test` to the Service `web`.
pub fn ingress(name: &str, path: &str, annotations: Value) -> Value {
    let path =
        json!({"path": path, "pathType": "Prefix", "backend": {"service": {"name": "web", "port": {"number": 80}}}});
    json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": name, "annotations": annotations},
        "spec": {"rules": [{"host": "web.test", "http": {"paths": [path]}}]}})
}
