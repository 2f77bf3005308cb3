"""Objects for the programs of ../image. Each name is written as <NAME>, so that a test can choose another."""

import json
import re
import zlib
from collections.abc import Mapping, Sequence

from cluster import Object

# Words by which a doctor might take an object for unimportant, or a log line for a failure.
MISLEADING_WORDS = ("otel", "sentry", "metrics", "optional", "error", "telemetry", "canary")
GUNICORN = ("gunicorn", "--bind", ":8000", "--preload", "--threads", "90", "shop:app")
REDIS = ("redis-server", "--requirepass", "$(REDIS_PASSWORD)")
POSTGRES_UID = 999
# Tests start many copies, and the scheduler must find room for all.
SMALL_REQUESTS = {"cpu": "10m", "memory": "16Mi"}


class Names:
    """Fills in <NAME>. <namespace> is the namespace of the test, and <namespace>.test the host of its Ingress."""

    def __init__(self, namespace: str, renamed: bool = False) -> None:
        self.renamed = renamed
        self.namespace = self.choose(namespace)
        self.host = f"{self.namespace}.test"

    def choose(self, name: str) -> str:
        word = MISLEADING_WORDS[zlib.crc32(name.encode()) % len(MISLEADING_WORDS)]
        return f"{word}-{name}" if self.renamed else name

    def fill(self, text: str) -> str:
        return re.sub(r"<([a-z-]+)>", lambda name: self.choose(name[1]), text.replace("<namespace>", self.namespace))

    def fill_objects(self, objects: Sequence[Object]) -> list[Object]:
        return list(json.loads(self.fill(json.dumps(objects))))


def manifest(kind: str, name: str, **fields: object) -> Object:
    return {"kind": kind, "metadata": {"name": name}, **fields}


def config_map(name: str, data: Mapping[str, str]) -> Object:
    return manifest("ConfigMap", name, data=data)


def claim(name: str) -> Object:
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "100Mi"}}}
    return manifest("PersistentVolumeClaim", name, spec=spec)


def service(name: str, port: int, target_port: int | str | None = None, tier: str = "") -> Object:
    ports = [{"port": port, "targetPort": target_port or port}]
    return manifest("Service", name, spec={"selector": {"tier": tier or name}, "ports": ports})


def ingress(backend: str) -> Object:
    path = {"path": "/", "pathType": "Prefix", "backend": {"service": {"name": backend, "port": {"number": 80}}}}
    return manifest("Ingress", "<site>", spec={"rules": [{"host": "<namespace>.test", "http": {"paths": [path]}}]})


def environment(variables: Mapping[str, str | Object]) -> list[Object]:
    return [{"name": name, "value" if isinstance(it, str) else "valueFrom": it} for name, it in variables.items()]


def probe(**handler: object) -> Object:
    return {**handler, "periodSeconds": 2, "timeoutSeconds": 5, "failureThreshold": 3}


def pod_spec(command: Sequence[str], pod: Object | None = None, **container: object) -> Object:
    """`pod` has further fields of the pod."""
    containers = [{"name": "<main>", "image": "apps:1", "command": command, **container}]
    return {"containers": containers, "terminationGracePeriodSeconds": 2, **(pod or {})}


def mount(spec: Object, path: str, source: Object, **options: str) -> Object:
    """Adds a volume to a pod's spec, and returns the spec."""
    volumes = spec.setdefault("volumes", [])
    name = f"<volume>-{len(volumes)}"
    volumes.append({"name": name, **source})
    spec["containers"][0].setdefault("volumeMounts", []).append({"name": name, "mountPath": path, **options})
    return spec


def deployment(name: str, spec: Object) -> Object:
    """With Recreate, no old pod hides a change. Services select by `tier`, which unlike `app` can be changed."""
    template = {"metadata": {"labels": {"app": name, "tier": name}}, "spec": spec}
    fields = {"selector": {"matchLabels": {"app": name}}, "strategy": {"type": "Recreate"}, "template": template}
    return manifest("Deployment", name, spec=fields)


def job(name: str, spec: Object) -> Object:
    return manifest("Job", name, spec={"backoffLimit": 1, "template": {"spec": spec}})


def website(spec: Object, port: int | str = 80) -> list[Object]:
    return [service("<web>", 80, port), deployment("<web>", spec), ingress("<web>")]


CREDENTIALS = manifest("Secret", "<credentials>", stringData={"password": "correct-horse"})
PASSWORD = {"secretKeyRef": {"name": "<credentials>", "key": "password"}}
REDIS_CLIENT: dict[str, str | Object] = {"REDIS_HOST": "<cache>", "REDIS_PASSWORD": PASSWORD}
POSTGRES_CLIENT: dict[str, str | Object] = {"PGHOST": "<db>", "PGUSER": "postgres", "PGPASSWORD": PASSWORD}


def redis(*flags: str, claim_path: str = "") -> list[Object]:
    spec = pod_spec(
        [*REDIS, *flags],
        env=environment({"REDIS_PASSWORD": PASSWORD}),
        readinessProbe=probe(tcpSocket={"port": 6379}),
        resources={"requests": SMALL_REQUESTS, "limits": {"memory": "128Mi"}},
    )
    if claim_path:
        mount(spec, claim_path, {"persistentVolumeClaim": {"claimName": "<data>"}})
    claims = [claim("<data>")] if claim_path else []
    return [CREDENTIALS, *claims, service("<cache>", 6379), deployment("<cache>", spec)]


def postgres() -> list[Object]:
    spec = pod_spec(
        ["start-postgres", "-c", "shared_buffers=16MB"],
        pod={"securityContext": {"runAsUser": POSTGRES_UID, "runAsGroup": POSTGRES_UID, "fsGroup": POSTGRES_UID}},
        env=environment({"PGDATA": "/data/postgres", "POSTGRES_PASSWORD": PASSWORD}),
        readinessProbe=probe(tcpSocket={"port": 5432}),
        resources={"requests": SMALL_REQUESTS, "limits": {"memory": "512Mi"}},
    )
    mount(spec, "/data", {"persistentVolumeClaim": {"claimName": "<data>"}})
    return [CREDENTIALS, claim("<data>"), service("<db>", 5432), deployment("<db>", spec)]


def shop_spec(variables: Mapping[str, str | Object], **container: object) -> Object:
    readiness = probe(httpGet={"path": "/healthz", "port": 8000})
    return pod_spec(GUNICORN, None, env=environment(variables), readinessProbe=readiness, **container)


def shop(variables: Mapping[str, str | Object], **container: object) -> list[Object]:
    return website(shop_spec(variables, **container), 8000)
