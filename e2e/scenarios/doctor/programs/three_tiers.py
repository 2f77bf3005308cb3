"""The application of run_changes.py: an Ingress, nginx, the shop under gunicorn, and Redis or PostgreSQL."""

import json

from cluster import Object
from manifests import (
    PASSWORD,
    SMALL_REQUESTS,
    config_map,
    deployment,
    manifest,
    mount,
    pod_spec,
    postgres,
    probe,
    redis,
    service,
    shop_spec,
    website,
)
from traffic import STRAY_PATHS

PATHS = ("/", "/api/cart", "/api/products", "/", "/api/cart", "/api/products", STRAY_PATHS[0])
NGINX_SERVER = """\
server {
  listen 8080;
  root /var/www;
  keepalive_timeout 60;
  location = /healthz { return 200; }
  location /api/ {
    proxy_pass http://<api>:8000/;
    proxy_read_timeout 30;
  }
}
"""


def application(with_postgres: bool) -> list[Object]:
    """In the order of creation: nginx does not start without the Service of the API."""
    if with_postgres:
        address = {"PGHOST": "<db>", "PGPORT": "5432", "PGUSER": "postgres", "PGDATABASE": "postgres"}
        return [*postgres(), policy("<db>", 5432), *api(address, "PGPASSWORD"), *front_end()]
    store = redis("--maxmemory", "64mb", "--dir", "/data", "--appendonly", "yes", claim_path="/data")
    address = {"REDIS_HOST": "<cache>", "REDIS_PORT": "6379"}
    return [*store, policy("<cache>", 6379), *api(address, "REDIS_PASSWORD"), *front_end()]


def policy(store: str, port: int) -> Object:
    rule = {"from": [{"podSelector": {"matchLabels": {"tier": "<api>"}}}], "ports": [{"port": port}]}
    spec = {"podSelector": {"matchLabels": {"tier": store}}, "policyTypes": ["Ingress"], "ingress": [rule]}
    return manifest("NetworkPolicy", "<store>", spec=spec)


def api(store_address: dict[str, str], password_variable: str) -> list[Object]:
    spec = shop_spec(
        {password_variable: PASSWORD, "SETTINGS_FILE": "/settings/shop.json", "NEW_CART": "false"},
        envFrom=[{"configMapRef": {"name": "<api-env>"}}],
        ports=[{"name": "http", "containerPort": 8000}],
        livenessProbe=probe(httpGet={"path": "/healthz", "port": "http"}) | {"periodSeconds": 5},
        resources={"requests": SMALL_REQUESTS, "limits": {"cpu": "1000m", "memory": "256Mi"}},
        securityContext={"runAsUser": 1000, "runAsNonRoot": True, "readOnlyRootFilesystem": True},
    )
    mount(spec, "/settings", {"configMap": {"name": "<api-settings>"}})
    mount(spec, "/tmp", {"emptyDir": {}})
    return [
        config_map("<api-env>", {**store_address, "STORE_TIMEOUT": "2", "GREETING": "hello"}),
        config_map("<api-settings>", {"shop.json": json.dumps({"currency": "EUR", "page_size": 20}, indent=2) + "\n"}),
        service("<api>", 8000, "http"),
        deployment("<api>", spec),
    ]


def front_end() -> list[Object]:
    spec = pod_spec(
        ["nginx"],
        ports=[{"name": "http", "containerPort": 8080}],
        readinessProbe=probe(httpGet={"path": "/healthz", "port": 8080}),
        resources={"requests": SMALL_REQUESTS, "limits": {"memory": "64Mi"}},
        securityContext={"readOnlyRootFilesystem": False, "allowPrivilegeEscalation": False},
    )
    mount(spec, "/etc/nginx/conf.d", {"configMap": {"name": "<web-server>"}})
    return [config_map("<web-server>", {"default.conf": NGINX_SERVER}), *website(spec, 8080)]
