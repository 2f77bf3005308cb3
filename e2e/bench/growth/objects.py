"""The objects that several jobs create."""

import base64
from collections.abc import Iterator

from .api import Object

NETWORKING = "networking.k8s.io/v1"
IMAGE = "example.test/busybox:1"
HELM_REVISIONS = 10


def new(version: str, kind: str, name: str, namespace: str | None = None, **fields: object) -> Object:
    metadata = {"name": name, "namespace": namespace} if namespace else {"name": name}
    return {"apiVersion": version, "kind": kind, "metadata": metadata, **fields}


def with_metadata(item: Object, **fields: object) -> Object:
    return item | {"metadata": item["metadata"] | fields}


def encode(data: bytes) -> str:
    return base64.b64encode(data).decode()


def namespace(name: str) -> Object:
    return new("v1", "Namespace", name)


def helm_secret(name: str, revision: int, namespace: str, record: bytes) -> Object:
    """Returns the Secret in which Helm keeps one revision of a release. Helm encodes the record once more itself."""
    data = {"release": encode(base64.b64encode(record))}
    secret = new("v1", "Secret", f"sh.helm.release.v1.{name}.v{revision}", namespace, data=data)
    labels = {"owner": "helm", "name": name, "version": str(revision), "status": helm_status(revision)}
    return with_metadata(secret, labels=labels) | {"type": "helm.sh/release.v1"}


def helm_status(revision: int) -> str:
    return "deployed" if revision == HELM_REVISIONS else "superseded"


def deployment(name: str, namespace: str, replicas: int, command: tuple[str, ...] = ("true",)) -> Object:
    container = {"name": "main", "image": IMAGE, "command": ["/busybox", *command]}
    pod = {"containers": [container], "terminationGracePeriodSeconds": 1}
    template = {"metadata": {"labels": {"app": name}}, "spec": pod}
    spec = {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template}
    return new("apps/v1", "Deployment", name, namespace, spec=spec)


def web_server(name: str, namespace: str, node: str) -> Object:
    item = deployment(name, namespace, 1, ("httpd", "-f", "-h", "/www"))
    item["spec"]["template"]["spec"]["nodeSelector"] = {"kubernetes.io/hostname": node}
    return item


def service(name: str, namespace: str, **spec: object) -> Object:
    return new("v1", "Service", name, namespace, spec={"selector": {"app": name}, "ports": [{"port": 80}]} | spec)


def host_name(ingress_name: str, namespace: str) -> str:
    return f"{ingress_name}.{namespace}.example.test"


def ingress(name: str, namespace: str, backend: str) -> Object:
    path = {"path": "/", "pathType": "Prefix", "backend": {"service": {"name": backend, "port": {"number": 80}}}}
    rule = {"host": host_name(name, namespace), "http": {"paths": [path]}}
    return new(NETWORKING, "Ingress", name, namespace, spec={"rules": [rule]})


def application(name: str, namespace: str) -> Iterator[Object]:
    """Yields a Deployment of one pod with its ConfigMap, Service, Ingress and NetworkPolicy."""
    own_pods = {"matchLabels": {"app": name}}
    the_ingress = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "kube-system"}}}
    policy = {"podSelector": own_pods, "ingress": [{"from": [{"podSelector": own_pods}, the_ingress]}]}
    yield new("v1", "ConfigMap", name, namespace, data={"mode": "production"})
    yield deployment(name, namespace, 1)
    yield service(name, namespace)
    yield ingress(name, namespace, name)
    yield new(NETWORKING, "NetworkPolicy", name, namespace, spec=policy)


def definition(kind: str, group: str, version: str, spec_schema: Object) -> Object:
    plural = f"{kind.lower()}s"
    schema = {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec_schema}}}
    versions = [{"name": version, "served": True, "storage": True, "schema": schema}]
    spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": versions}
    return new("apiextensions.k8s.io/v1", "CustomResourceDefinition", f"{plural}.{group}", spec=spec)


def has_condition(item: Object, name: str) -> bool:
    conditions = item.get("status", {}).get("conditions") or []
    return any(condition["type"] == name and condition["status"] == "True" for condition in conditions)
