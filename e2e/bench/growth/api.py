"""A client for the Kubernetes API."""

import base64
import http.client
import json
import re
import ssl
import tempfile
import threading
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

from .checks import TIMEOUT_SECONDS

type Object = dict[str, Any]

PORT = 6443
JSON = "application/json"
PARALLEL_WRITERS = 8


class ApiError(http.client.HTTPException):
    def __init__(self, request: str, code: int, body: bytes) -> None:
        self.code = code
        self.body = body.decode(errors="replace")
        super().__init__(f"{request}: {code} {self.body[:600]}")


class Api:
    def __init__(self, address: str, kubeconfig: str) -> None:
        """Uses the certificates in the text of a kubeconfig, but not its server."""
        self.address = address
        fields = re.findall(r"([a-z-]+)-data: (\S+)", kubeconfig)
        pem = {name: base64.b64decode(value).decode() for name, value in fields}
        self._tls = ssl.create_default_context(cadata=pem["certificate-authority"])
        with tempfile.NamedTemporaryFile("w") as file:
            print(pem["client-certificate"], pem["client-key"], sep="\n", file=file, flush=True)
            self._tls.load_cert_chain(file.name)

    def connect(self) -> http.client.HTTPSConnection:
        return http.client.HTTPSConnection(self.address, PORT, context=self._tls, timeout=TIMEOUT_SECONDS)

    def request(self, method: str, path: str, body: Object | None = None, accept: str = JSON) -> bytes:
        with closing(self.connect()) as connection:
            return exchange(connection, method, path, body, accept)

    def get(self, path: str) -> Object:
        found: Object = json.loads(self.request("GET", path))
        return found

    def items(self, path: str) -> list[Object]:
        return list(self.get(path)["items"])

    def count(self, path: str) -> int:
        page = self.get(f"{path}?limit=1")
        return len(page["items"]) + int(page["metadata"].get("remainingItemCount", 0))

    def exists(self, item: Object) -> bool:
        try:
            self.request("GET", path_of(item))
        except ApiError as error:
            if error.code == http.HTTPStatus.NOT_FOUND:
                return False
            raise
        return True

    def create(self, item: Object) -> Object:
        created: Object = json.loads(self.request("POST", collection_of(item), item))
        return created

    def create_all(self, items: Iterable[Object]) -> None:
        """Creates objects in any order, over several connections."""
        local = threading.local()

        def connect() -> None:
            local.connection = self.connect()

        def create(item: Object) -> None:
            exchange(local.connection, "POST", collection_of(item), item, JSON)

        with ThreadPoolExecutor(PARALLEL_WRITERS, initializer=connect) as pool:
            list(pool.map(create, items, buffersize=4 * PARALLEL_WRITERS))

    def patch(self, item: Object, change: Object) -> None:
        self.request("PATCH", path_of(item), change)

    def delete(self, item: Object, propagation: str = "Background") -> None:
        self.request("DELETE", f"{path_of(item)}?propagationPolicy={propagation}")

    def metric(self, name: str) -> float:
        """Returns the sum of a metric's series."""
        text = self.request("GET", "/metrics", accept="text/plain").decode()
        return sum(map(float, re.findall(rf"^{name}(?:{{.*}})? (\S+)$", text, re.MULTILINE)))

    def store_bytes(self) -> int:
        return int(self.metric("apiserver_storage_size_bytes"))


def exchange(connection: http.client.HTTPConnection, method: str, path: str, body: Object | None, accept: str) -> bytes:
    headers = {"Accept": accept, "Content-Type": "application/merge-patch+json" if method == "PATCH" else JSON}
    connection.request(method, path, None if body is None else json.dumps(body).encode(), headers)
    response = connection.getresponse()
    data = response.read()
    if response.status >= http.HTTPStatus.MULTIPLE_CHOICES:
        raise ApiError(f"{method} {path}", response.status, data)
    return data


def collection_of(item: Object) -> str:
    version = item["apiVersion"]
    namespace = item["metadata"].get("namespace")
    resource = re.sub("y$", "ie", re.sub("s$", "se", item["kind"].lower())) + "s"
    group = f"/apis/{version}" if "/" in version else f"/api/{version}"
    return f"{group}/namespaces/{namespace}/{resource}" if namespace else f"{group}/{resource}"


def path_of(item: Object) -> str:
    return f"{collection_of(item)}/{item['metadata']['name']}"
