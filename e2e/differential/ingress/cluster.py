"""Writes the generated tables to the cluster, through `kubectl proxy`."""

import json
from base64 import b64encode
from hashlib import sha1
from http.client import HTTPConnection

from echo import PORTS
from tables import EMPTY_SERVICE, PASSWORD, USER, USERS_SECRET, Json, Judge, Site

COLLECTIONS = {
    "EndpointSlice": "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices",
    "Ingress": "/apis/networking.k8s.io/v1/namespaces/default/ingresses",
    "IngressClass": "/apis/networking.k8s.io/v1/ingressclasses",
    "Middleware": "/apis/traefik.io/v1alpha1/namespaces/default/middlewares",
    "Secret": "/api/v1/namespaces/default/secrets",
    "Service": "/api/v1/namespaces/default/services",
}
HTPASSWD = f"{USER}:{{SHA}}{b64encode(sha1(PASSWORD.encode()).digest()).decode()}\n"
TIMEOUT_SECONDS = 120


class Cluster:
    def __init__(self, api: str) -> None:
        self.api = api

    def call(self, method: str, path: str, body: Json | None = None) -> None:
        connection = HTTPConnection(self.api, timeout=TIMEOUT_SECONDS)
        connection.request(method, path, json.dumps(body) if body else None, {"Content-Type": "application/json"})
        response = connection.getresponse()
        text = response.read().decode()
        connection.close()
        if response.status >= 300:
            raise RuntimeError(f"{method} {path} {json.dumps(body)}: {response.status} {text}")

    def create(self, manifest: Json) -> None:
        self.call("POST", COLLECTIONS[manifest["kind"]], manifest)

    def create_backends(self, address: str) -> None:
        self.create({"kind": "Secret", "metadata": {"name": USERS_SECRET}, "stringData": {"auth": HTPASSWD}})
        for name in [*PORTS, EMPTY_SERVICE]:
            self.create({"kind": "Service", "metadata": {"name": name}, "spec": {"ports": [{"port": 80}]}})
        for name, port in PORTS.items():
            metadata = {"name": name, "labels": {"kubernetes.io/service-name": name}}
            endpoints = [{"addresses": [address], "conditions": {"ready": True, "serving": True}}]
            fields = {"addressType": "IPv4", "endpoints": endpoints, "ports": [{"name": "", "port": port}]}
            self.create({"kind": "EndpointSlice", "metadata": metadata, **fields})

    def create_round(self, judge: Judge, sites: list[Site]) -> None:
        """The class has the judge's name, as in a cluster that has moved from it."""
        self.create({"kind": "IngressClass", "metadata": {"name": judge}, "spec": {"controller": "minik8s.io/ingress"}})
        for site in sites:
            for manifest in site.manifests(judge):
                self.create(manifest)

    def delete_round(self, judge: Judge) -> None:
        for path in (COLLECTIONS["Ingress"], COLLECTIONS["Middleware"], f"{COLLECTIONS['IngressClass']}/{judge}"):
            self.call("DELETE", path)
