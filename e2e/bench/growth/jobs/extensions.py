"""Jobs on what extends the API server: CRDs, admission, and the manifests directory."""

import json
import time
from collections.abc import Callable, Iterator

from .. import objects, peers
from ..api import Api, ApiError, Object
from ..checks import require, wait_until
from ..cluster import Cluster
from ..hosts import router_address

ADMISSION = "admissionregistration.k8s.io/v1"
CONFIG_MAP_RULES = [{"apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"], "operations": ["CREATE"]}]
ADMITTED_WRITES = 300
# The server tries a failing manifest again every five seconds.
MANIFEST_RETRY_SECONDS = 11


def create_definitions(cluster: Cluster, count: int) -> None:
    api = cluster.add_server().api
    with cluster.measure():
        add_definitions(api, count)


def openapi(cluster: Cluster, count: int) -> None:
    api = cluster.add_server().api
    add_definitions(api, count)
    with cluster.measure():
        require(f"Widget{count - 1}".encode() in api.request("GET", "/openapi/v2"), "the document lacks a kind")
        api.request("GET", "/openapi/v2", accept="application/com.github.proto-openapi.spec.v2@v1.0+protobuf")
        for group in api.get("/openapi/v3")["paths"].values():
            api.request("GET", group["serverRelativeURL"])


def add_definitions(api: Api, count: int) -> None:
    """Creates CRDs of about 100 KiB, as operators have."""

    def definition(index: int) -> Object:
        def section(number: int) -> Object:
            text = f"Configures a part of section {number} of widget {index}. " * 3
            fields = {f"field{field}": {"type": "string", "description": f"{field}: {text}"} for field in range(20)}
            return {"type": "object", "properties": fields}

        schema = {"type": "object", "properties": {f"section{number}": section(number) for number in range(28)}}
        return objects.definition(f"Widget{index}", f"operator-{index // 10}.example.test", "v1", schema)

    api.create_all(map(definition, range(count)))
    last = definition(count - 1)
    path = f"/apis/{last['spec']['group']}/v1/{last['spec']['names']['plural']}"
    wait_until("the last kind is served", lambda: api.get(path))


def webhooks(cluster: Cluster, count: int) -> None:
    certificate = peers.Certificate.create(cluster.dir, f"IP:{router_address()}")
    url = f"https://{router_address()}:{peers.serve(certificate)}/"

    def configuration(tenant: str) -> Iterator[Object]:
        webhook = {
            "name": f"{tenant}.example.test",
            "clientConfig": {"url": url, "caBundle": objects.encode(certificate.file.read_bytes())},
            "rules": CONFIG_MAP_RULES,
            "objectSelector": {"matchLabels": {"tenant": tenant}},
            "matchConditions": [{"name": "named", "expression": f"object.metadata.name != '{tenant}'"}],
            "sideEffects": "None",
            "admissionReviewVersions": ["v1"],
        }
        yield objects.new(ADMISSION, "ValidatingWebhookConfiguration", tenant, webhooks=[webhook])

    admit(cluster, count, configuration)


def cel_policies(cluster: Cluster, count: int) -> None:
    def policy(tenant: str) -> Iterator[Object]:
        expressions = ["object.metadata.name != 'denied'", f"object.data.all(key, !key.matches('^{tenant}-[0-9]+$'))"]
        spec = {
            "matchConstraints": {"resourceRules": CONFIG_MAP_RULES},
            "validations": [{"expression": expression} for expression in expressions],
        }
        match = {"objectSelector": {"matchLabels": {"tenant": tenant}}}
        binding = {"policyName": tenant, "validationActions": ["Deny"], "matchResources": match}
        yield objects.new(ADMISSION, "ValidatingAdmissionPolicy", tenant, spec=spec)
        yield objects.new(ADMISSION, "ValidatingAdmissionPolicyBinding", tenant, spec=binding)

    admit(cluster, count, policy)


def admit(cluster: Cluster, tenants: int, rules_of: Callable[[str], Iterator[Object]]) -> None:
    """Each tenant in turn gets its rules, and writes. The last one then writes much more."""
    api = cluster.add_server().api

    def config_map(name: str, tenant: str) -> Object:
        item = objects.new("v1", "ConfigMap", name, "default", data={"key": "value"})
        return objects.with_metadata(item, labels={"tenant": tenant})

    def is_denied(tenant: str) -> bool:
        try:
            api.request("POST", "/api/v1/namespaces/default/configmaps?dryRun=All", config_map("denied", tenant))
        except ApiError as error:
            return "denied" in error.body
        return False

    names = [f"tenant-{index}" for index in range(tenants)]
    with cluster.measure():
        for tenant in names:
            for item in rules_of(tenant):
                api.create(item)
            api.create(config_map(f"first-of-{tenant}", tenant))
        wait_until("the last rule is enforced", lambda: is_denied(names[-1]))
        api.create_all(config_map(f"admitted-{index}", names[-1]) for index in range(ADMITTED_WRITES))


def failing_manifest(cluster: Cluster, count: int) -> None:
    """The server is idle, but for one object of a large manifest whose namespace is missing."""
    server = cluster.add_server()
    data = {f"setting-{index}": "on" for index in range(500)}
    items = [objects.new("v1", "ConfigMap", f"settings-{index}", "default", data=data) for index in range(count)]
    items.append(objects.new("v1", "ConfigMap", "settings", "missing"))
    staged = cluster.dir / "addon.yaml"
    staged.write_text("".join(f"---\n{json.dumps(item)}\n" for item in items))
    staged.rename(server.host.data_dir / "manifests/addon.yaml")
    wait_until("the other objects are applied", lambda: server.api.exists(items[-2]))
    with cluster.measure():
        time.sleep(MANIFEST_RETRY_SECONDS)
