"""Jobs on Ingresses and Services, with a real node. Their backend is on the router."""

import http.client
import sys
import time
from contextlib import closing
from dataclasses import dataclass

from .. import meter, objects, peers
from ..api import Object
from ..checks import TIMEOUT_SECONDS, require, wait_until
from ..cluster import Cluster
from ..hosts import router_address
from .workloads import add_namespaces

SITES_PER_NAMESPACE = 10
# Longer than the interval at which a node may refresh its Secrets.
IDLE_SECONDS = 21
UDP_PORT = 5300
# Sends a datagram to a Service from each of many ports.
SEND_FLOWS = """
import socket, sys
for port in range(int(sys.argv[3])):
    with socket.socket(type=socket.SOCK_DGRAM) as sender:
        sender.bind(("", 20_000 + port))
        sender.sendto(b"x", (sys.argv[1], int(sys.argv[2])))
"""


@dataclass(frozen=True)
class Site:
    name: str
    namespace: str

    def ingress(self, backend: str = "web") -> Object:
        return objects.ingress(self.name, self.namespace, backend)


class Sites:
    """A server and a node, and namespaces for sites. Each namespace has the Service `web`."""

    def __init__(self, cluster: Cluster, count: int) -> None:
        self.server = cluster.add_server()
        self.api = self.server.api
        self.node = cluster.add_agent(self.server)
        self.port = peers.serve()
        namespaces = add_namespaces(self.server, count // SITES_PER_NAMESPACE)
        self.api.create_all(item for name in namespaces for item in backend("web", name, self.port))
        self.all = [Site(f"site-{index}", name) for name in namespaces for index in range(SITES_PER_NAMESPACE)]

    def get(self, site: Site) -> http.client.HTTPResponse:
        with closing(http.client.HTTPConnection(self.node.address, timeout=TIMEOUT_SECONDS)) as connection:
            connection.request("GET", "/", headers={"Host": objects.host_name(site.name, site.namespace)})
            response = connection.getresponse()
            response.read()
            return response

    def wait_until_served(self, site: Site) -> None:
        wait_until(f"{site} is served", lambda: self.get(site).status == http.HTTPStatus.OK)

    def publish(self) -> None:
        self.api.create_all(site.ingress() for site in self.all)
        self.wait_until_served(self.all[-1])


def create_ingresses(cluster: Cluster, count: int) -> None:
    sites = Sites(cluster, count)
    with cluster.measure():
        sites.publish()


def start_with_ingresses(cluster: Cluster, count: int) -> None:
    sites = Sites(cluster, count)
    sites.publish()
    meter.wait_until_idle()
    sites.server.stop()
    with cluster.measure():
        sites.server.start()


def more_ingresses(cluster: Cluster, count: int) -> None:
    """Twenty more hosts are published, one at a time."""
    sites = Sites(cluster, count)
    sites.publish()
    with cluster.measure():
        for index in range(20):
            site = Site(f"new-{index}", sites.all[0].namespace)
            sites.api.create(site.ingress())
            sites.wait_until_served(site)


def idle_with_certificates(cluster: Cluster, count: int) -> None:
    sites = Sites(cluster, count)
    certificate = peers.Certificate.create(cluster.dir, "DNS:example.test")
    files = {"tls.crt": certificate.file, "tls.key": certificate.key_file}
    data = {name: objects.encode(path.read_bytes()) for name, path in files.items()}

    def secret(site: Site) -> Object:
        return objects.new("v1", "Secret", site.name, site.namespace, type="kubernetes.io/tls", data=data)

    def ingress(site: Site) -> Object:
        item = site.ingress()
        item["spec"]["tls"] = [{"hosts": [objects.host_name(site.name, site.namespace)], "secretName": site.name}]
        return item

    sites.api.create_all(map(secret, sites.all))
    sites.api.create_all(map(ingress, sites.all))
    wait_until("the last site is known", lambda: sites.get(sites.all[-1]).status != http.HTTPStatus.NOT_FOUND)
    with cluster.measure():
        time.sleep(IDLE_SECONDS)


def middlewares(cluster: Cluster, count: int) -> None:
    """Each Ingress has a Middleware of its own. One of them is changed twenty times."""
    sites = Sites(cluster, count)
    schema = {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
    sites.api.create(objects.definition("Middleware", "traefik.io", "v1alpha1", schema))
    wait_until("Middlewares are served", lambda: sites.api.get("/apis/traefik.io/v1alpha1/middlewares"))

    def middleware(site: Site, version: str) -> Object:
        spec = {"headers": {"customResponseHeaders": {"X-Version": version}}}
        return objects.new("traefik.io/v1alpha1", "Middleware", site.name, site.namespace, spec=spec)

    def ingress(site: Site) -> Object:
        reference = f"{site.namespace}-{site.name}@kubernetescrd"
        annotations = {"traefik.ingress.kubernetes.io/router.middlewares": reference}
        return objects.with_metadata(site.ingress(), annotations=annotations)

    def change(site: Site, version: str) -> None:
        item = middleware(site, version)
        sites.api.patch(item, item)
        wait_until("the change is served", lambda: sites.get(site).getheader("X-Version") == version)

    sites.api.create_all(middleware(site, "first") for site in sites.all)
    sites.api.create_all(map(ingress, sites.all))
    sites.wait_until_served(sites.all[-1])
    with cluster.measure():
        for version in range(20):
            change(sites.all[-1], str(version))


def endpoint_churn(cluster: Cluster, count: int) -> None:
    """Each Ingress has a Service of its own. One of them changes its endpoint fifty times, between requests."""
    sites = Sites(cluster, count)
    sites.api.create_all(item for site in sites.all for item in backend(site.name, site.namespace, sites.port))
    sites.api.create_all(site.ingress(site.name) for site in sites.all)
    site = sites.all[-1]
    sites.wait_until_served(site)
    with cluster.measure():
        for port in [peers.serve(), sites.port] * 25:
            _, endpoints = backend(site.name, site.namespace, port)
            sites.api.patch(endpoints, endpoints)
            for _ in range(10):
                require(sites.get(site).status == http.HTTPStatus.OK, "a request has failed")


def conntrack(cluster: Cluster, flows: int) -> None:
    """A UDP Service loses the endpoint of all its flows."""
    server = cluster.add_server()
    node = cluster.add_agent(server)
    service, endpoints = backend("udp", "default", UDP_PORT, "UDP")
    address = server.api.create(service)["spec"]["clusterIP"]
    server.api.create(endpoints)

    def tracked() -> int:
        # This file has the flows of its reader's network namespace.
        return int(node.run_program("cat", "/proc/sys/net/netfilter/nf_conntrack_count"))

    wait_until("the node has the Service", lambda: address in node.run_program("nft", "list", "ruleset"))
    meter.wait_until_idle()
    node.run_program(sys.executable, "-c", SEND_FLOWS, address, "80", str(flows))
    require(tracked() >= flows, "the node does not track the flows")
    with cluster.measure():
        server.api.patch(endpoints, {"endpoints": []})
        meter.wait_until_idle()
        wait_until("the flows are deleted", lambda: tracked() < flows // 10)


def backend(name: str, namespace: str, port: int, protocol: str = "TCP") -> tuple[Object, Object]:
    """Returns a Service with port 80, and its EndpointSlice with a port of the router."""
    service = objects.service(name, namespace, selector=None, ports=[{"port": 80, "protocol": protocol}])
    endpoints = objects.new("discovery.k8s.io/v1", "EndpointSlice", name, namespace, addressType="IPv4")
    endpoints["endpoints"] = [{"addresses": [router_address()]}]
    endpoints["ports"] = [{"name": "", "port": port, "protocol": protocol}]
    return service, objects.with_metadata(endpoints, labels={"kubernetes.io/service-name": name})
