"""Jobs on applications, for the controllers, the node and the commands that read the whole cluster."""

import json
import re

from .. import meter, objects
from ..api import Object
from ..checks import require, wait_until
from ..cluster import Cluster, Server

PODS_PER_NAMESPACE = 10
APPS_PER_NAMESPACE = 10
RESTARTS = 4
CONSOLE_PORT = 9480


def create_applications(cluster: Cluster, count: int) -> None:
    server = cluster.add_server()
    cluster.add_hollow_nodes(server, count)
    with cluster.measure():
        add_applications(server, count)


def start_with_applications(cluster: Cluster, count: int) -> None:
    server = server_with_applications(cluster, count)
    server.stop()
    with cluster.measure():
        server.start()


def pods_under_policies(cluster: Cluster, namespaces: int) -> None:
    """A few pods and namespaces are added, while each namespace allows egress to all pods of the cluster."""
    server = cluster.add_server()
    pods = namespaces * PODS_PER_NAMESPACE
    cluster.add_hollow_nodes(server, pods)
    names = add_namespaces(server, namespaces)
    server.api.create_all(objects.deployment("web", name, PODS_PER_NAMESPACE) for name in names)
    server.wait_for_pods(pods)
    spec = {"podSelector": {}, "policyTypes": ["Egress"], "egress": [{"to": [{"namespaceSelector": {}}]}]}
    server.api.create_all(objects.new(objects.NETWORKING, "NetworkPolicy", "egress", it, spec=spec) for it in names)
    with cluster.measure():
        for index in range(3):
            server.api.create(objects.namespace(f"new-{index}"))
            server.api.create(objects.deployment(f"new-{index}", names[0], 1))
            meter.wait_until_idle()
    server.wait_for_pods(pods + 3)


def foreground_deletion(cluster: Cluster, count: int) -> None:
    """Fifty of the dependents that block their owner's deletion lose their finalizer, one at a time."""
    api = cluster.add_server().api
    owner = api.create(objects.new("v1", "ConfigMap", "owner", "default"))
    reference = {"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": owner["metadata"]["uid"]}
    metadata = {"ownerReferences": [reference | {"blockOwnerDeletion": True}], "finalizers": ["example.test/keep"]}
    dependents = [objects.new("v1", "ConfigMap", f"dependent-{index}", "default") for index in range(count)]
    api.create_all(objects.with_metadata(dependent, **metadata) for dependent in dependents)
    meter.wait_until_idle()
    api.delete(owner, "Foreground")

    def all_are_deleting() -> bool:
        items = api.items("/api/v1/namespaces/default/configmaps")
        return sum("deletionTimestamp" in item["metadata"] for item in items) == count + 1

    wait_until("all dependents are being deleted", all_are_deleting)
    with cluster.measure():
        for dependent in dependents[:50]:
            api.patch(dependent, {"metadata": {"finalizers": None}})
            require(not api.exists(dependent), "a dependent outlives its finalizer")


def crash_loops(cluster: Cluster, count: int) -> None:
    server = cluster.add_server()
    cluster.import_busybox(cluster.add_agent(server, "--max-container-restart-period", "1s"))

    def restarts(pod: Object) -> int:
        return sum(status["restartCount"] for status in pod["status"].get("containerStatuses", []))

    def all_have_restarted() -> bool:
        return sum(restarts(pod) >= RESTARTS for pod in server.api.items("/api/v1/pods")) == count

    with cluster.measure(ends_idle=False):
        server.api.create(objects.deployment("crashing", "default", count, ("false",)))
        wait_until("each container has restarted", all_have_restarted)


def doctor(cluster: Cluster, count: int) -> None:
    server = server_with_applications(cluster, count)
    with cluster.measure():
        server.host.run("doctor", "--fail-on", "error")


def trace(cluster: Cluster, count: int) -> None:
    """A trace asks the nodes of both ends, so those are on a real one."""
    server = server_with_applications(cluster, count)
    node = cluster.add_agent(server)
    cluster.import_busybox(node)
    server.api.create(objects.web_server("web", "default", node.name))
    server.api.create(objects.service("web", "default"))
    server.wait_for_pods(count + 1)
    with cluster.measure():
        server.host.run("trace", "deploy/default/web", "svc/default/web:80")


def export(cluster: Cluster, count: int) -> None:
    server = server_with_applications(cluster, count)
    with cluster.measure():
        server.host.run("export", cluster.dir / "exported")


def import_cluster(cluster: Cluster, count: int) -> None:
    source = server_with_applications(cluster, count)
    kubeconfig = cluster.dir / "source.yaml"
    kubeconfig.write_text(re.sub(r"server: \S+", f"server: {source.url}", source.kubeconfig.read_text()))
    target = cluster.add_server(host="node-1")
    with cluster.measure():
        target.host.run("import", "--kubeconfig", kubeconfig, "--yes")
    require(target.api.count("/apis/apps/v1/deployments") == count, "the target lacks Deployments")


def console(cluster: Cluster, count: int) -> None:
    """The console's process serves what its pages load. The browser is not measured."""
    server = server_with_applications(cluster, count)
    server.host.start("console", "--port", str(CONSOLE_PORT))
    code = re.compile(rf":{CONSOLE_PORT}/#(?:\w+=)?(\S+)")
    wait_until("the console prints its URL", lambda: code.search(server.host.log.read_text()))

    def request(path: str, *options: str) -> Object:
        curl = ["curl", "--silent", "--show-error", "--fail-with-body", f"http://127.0.0.1:{CONSOLE_PORT}{path}"]
        response: Object = json.loads(server.host.run_program(*curl, *options))
        return response

    login = json.dumps({"code": code.findall(server.host.log.read_text())[0]})
    authorization = ["--header", f"Authorization: Bearer {request('/session', '--json', login)['token']}"]
    with cluster.measure():
        for report in ("doctor", "status", "check", "history"):
            request(f"/console/{report}", *authorization)
        for path in ("/k8s/api/v1/pods", "/k8s/apis/apps/v1/deployments"):
            require(len(request(path, *authorization)["items"]) == count, f"{path} lacks objects")


def server_with_applications(cluster: Cluster, count: int) -> Server:
    server = cluster.add_server()
    cluster.add_hollow_nodes(server, count)
    add_applications(server, count)
    return server


def add_applications(server: Server, count: int) -> None:
    names = add_namespaces(server, count // APPS_PER_NAMESPACE)
    applications = (objects.application(f"app-{index}", it) for it in names for index in range(APPS_PER_NAMESPACE))
    server.api.create_all(item for application in applications for item in application)
    server.wait_for_pods(count)


def add_namespaces(server: Server, count: int) -> list[str]:
    names = [f"team-{index}" for index in range(count)]
    server.api.create_all(map(objects.namespace, names))
    return names
