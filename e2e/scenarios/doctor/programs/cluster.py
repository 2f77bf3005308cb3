"""A test's namespace in the cluster of KUBECONFIG: its objects, its commands and its log."""

import base64
import functools
import http.client
import json
import ssl
import subprocess
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self
from urllib.parse import urlsplit

Object = dict[str, Any]

API_TIMEOUT_SECONDS = 60
COMMAND_TIMEOUT_SECONDS = 120
# Covers the pull of the image on a busy machine.
WAIT_SECONDS = 180
# Each kind's apiVersion and resource.
KINDS = {
    "ConfigMap": ("v1", "configmaps"),
    "Deployment": ("apps/v1", "deployments"),
    "Ingress": ("networking.k8s.io/v1", "ingresses"),
    "Job": ("batch/v1", "jobs"),
    "Namespace": ("v1", "namespaces"),
    "NetworkPolicy": ("networking.k8s.io/v1", "networkpolicies"),
    "PersistentVolumeClaim": ("v1", "persistentvolumeclaims"),
    "Pod": ("v1", "pods"),
    "Secret": ("v1", "secrets"),
    "Service": ("v1", "services"),
}


class Failure(Exception):
    """Ends one test."""


class ApiError(Failure):
    def __init__(self, request: str, status: int, body: str) -> None:
        super().__init__(f"{request} returned {status}: {body}")
        self.status = status


@dataclass(frozen=True)
class Server:
    address: str
    tls: ssl.SSLContext


@functools.cache
def read_kubeconfig() -> Server:
    config = json.loads(subprocess.check_output(["kubectl", "config", "view", "--flatten", "--minify", "-o", "json"]))
    cluster = config["clusters"][0]["cluster"]
    user = config["users"][0]["user"]
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.load_verify_locations(cadata=base64.b64decode(cluster["certificate-authority-data"]).decode())
    with tempfile.NamedTemporaryFile() as file:
        file.write(b"\n".join(base64.b64decode(user[key]) for key in ("client-certificate-data", "client-key-data")))
        file.flush()
        tls.load_cert_chain(file.name)
    return Server(urlsplit(cluster["server"]).netloc, tls)


class Namespace:
    """Exists during a `with` block. It has one connection, so only one thread may use it."""

    def __init__(self, name: str, results: Path) -> None:
        self.name = name
        self.log_file = results / f"{name}.log"
        server = read_kubeconfig()
        self.connection = http.client.HTTPSConnection(server.address, context=server.tls, timeout=API_TIMEOUT_SECONDS)

    def __enter__(self) -> Self:
        self.log_file.write_text("")
        self.apply({"kind": "Namespace", "metadata": {"name": self.name}})
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if error:
            self.log(f"FAILED: {error}")
            self.log_pods()
        self.delete("Namespace", self.name)
        self.connection.close()

    def log(self, text: str) -> None:
        with self.log_file.open("a") as file:
            print(time.strftime("%T"), text, file=file)

    def log_pods(self) -> None:
        for pod in self.objects("Pod"):
            name = pod["metadata"]["name"]
            self.log(f"Pod {name}: {json.dumps(pod['status'].get('containerStatuses'))}\n{self.pod_log(name)}")

    def apply(self, *objects: Object) -> None:
        for item in objects:
            kind = item["kind"]
            name = item["metadata"]["name"]
            self.log(f"apply {kind} {name}")
            body = {"apiVersion": KINDS[kind][0], **item}
            self.request("PATCH", f"{self.path(kind, name)}?fieldManager=test&force=true", body, "apply-patch+yaml")

    def patch(self, kind: str, name: str, patch: Object | list[Object]) -> Object:
        """A list is a JSON patch, and an object a strategic merge patch."""
        self.log(f"patch {kind} {name}: {json.dumps(patch)}")
        media_type = "json-patch+json" if isinstance(patch, list) else "strategic-merge-patch+json"
        return dict(json.loads(self.request("PATCH", f"{self.path(kind, name)}?fieldManager=edit", patch, media_type)))

    def delete(self, kind: str, name: str) -> None:
        self.log(f"delete {kind} {name}")
        self.request("DELETE", f"{self.path(kind, name)}?propagationPolicy=Background")

    def get(self, kind: str, name: str) -> Object:
        return dict(json.loads(self.request("GET", self.path(kind, name))))

    def objects(self, kind: str) -> list[Object]:
        return list(json.loads(self.request("GET", self.path(kind)))["items"])

    def pod_log(self, name: str) -> str:
        """Empty until the container has started."""
        try:
            return self.request("GET", f"{self.path('Pod', name)}/log?tailLines=20")
        except ApiError:
            return ""

    def restart(self, deployment: str) -> None:
        """Does what `kubectl rollout restart` does."""
        annotations = {"kubectl.kubernetes.io/restartedAt": time.strftime("%FT%TZ", time.gmtime())}
        self.patch("Deployment", deployment, {"spec": {"template": {"metadata": {"annotations": annotations}}}})

    def is_rolled_out(self) -> bool:
        return all(map(is_rolled_out, self.objects("Deployment")))

    def wait(self, what: str, condition: Callable[[], bool]) -> None:
        if not becomes_true(condition, WAIT_SECONDS):
            raise Failure(f"timed out after {WAIT_SECONDS} s waiting until {what}")
        self.log(what)

    def shell(self, command: str) -> subprocess.CompletedProcess[str]:
        try:
            result = subprocess.run(
                ["bash", "-o", "pipefail", "-c", command],
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                timeout=COMMAND_TIMEOUT_SECONDS,
                check=False,
            )
        except subprocess.TimeoutExpired as error:
            raise Failure(f"`{command}` timed out") from error
        self.log(f"+ {command}\n{result.stdout}{result.stderr}")
        return result

    def path(self, kind: str, name: str = "") -> str:
        version, resource = KINDS[kind]
        group = "api" if version == "v1" else "apis"
        scope = "" if kind == "Namespace" else f"/namespaces/{self.name}"
        return f"/{group}/{version}{scope}/{resource}/{name}".rstrip("/")

    def request(self, method: str, path: str, body: object = None, media_type: str = "json") -> str:
        content = None if body is None else json.dumps(body)

        def send() -> http.client.HTTPResponse:
            self.connection.request(method, path, content, {"Content-Type": f"application/{media_type}"})
            return self.connection.getresponse()

        try:
            response = send()
        except (ConnectionError, ssl.SSLEOFError):
            # The server closes idle connections.
            self.connection.close()
            response = send()
        text = response.read().decode(errors="replace")
        if response.status >= http.HTTPStatus.BAD_REQUEST:
            raise ApiError(f"{method} {path}", response.status, text)
        return text


def is_rolled_out(deployment: Object) -> bool:
    status = deployment.get("status", {})
    counts = {status.get(field, 0) for field in ("replicas", "updatedReplicas", "availableReplicas")}
    is_observed = status.get("observedGeneration") == deployment["metadata"]["generation"]
    return is_observed and counts == {deployment["spec"]["replicas"]}


def becomes_true(condition: Callable[[], bool], seconds: float, interval: float = 1) -> bool:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(interval)
    return True
