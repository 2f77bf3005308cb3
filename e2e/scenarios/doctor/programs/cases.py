"""The cases with real programs. A broken one states its finding, follows the remedy, and checks the result."""

import re
from collections.abc import Callable

from cluster import Failure, Namespace, Object, becomes_true
from manifests import (
    PASSWORD,
    POSTGRES_CLIENT,
    REDIS_CLIENT,
    config_map,
    deployment,
    environment,
    job,
    manifest,
    mount,
    pod_spec,
    postgres,
    probe,
    redis,
    service,
    shop,
    website,
)
from scenario import SETTLE_SECONDS, Edit, Expected, Scenario
from traffic import STRAY_PATHS

Case = Callable[[Scenario], None]

# Two thirds of the requests work when the cart fails.
SHOP_PATHS = ("/", "/cart", "/products")
# nginx writes below /var/lib/nginx and in /run, and its log names one path at a time.
MAX_READ_ONLY_REMEDIES = 3
NODE_LISTER = """
import ssl, time, urllib.error, urllib.request
account = '/var/run/secrets/kubernetes.io/serviceaccount'
tls = ssl.create_default_context(cafile=f'{account}/ca.crt')
headers = {'Authorization': 'Bearer ' + open(f'{account}/token').read()}
while True:
    try:
        request = urllib.request.Request('https://kubernetes.default.svc/api/v1/nodes', headers=headers)
        urllib.request.urlopen(request, context=tls)
        print('cluster mode')
    except urllib.error.HTTPError:
        print('namespace mode')
    time.sleep(5)
"""


def undo_cart_failure(run: Scenario, expected: Expected) -> None:
    run.wait_for_partial_failure("/cart")
    finding = run.expect(expected)
    run.follow(finding)
    run.check_repaired(finding)


def feature_flag(run: Scenario) -> None:
    """A flag turns on code that needs a missing setting."""
    run.start_working([*redis(), *shop(REDIS_CLIENT)], SHOP_PATHS)
    run.apply(*shop({**REDIS_CLIENT, "NEW_CART": "true"}))
    undo_cart_failure(run, Expected("failed-requests", changed="Deployment/<web>", text="NEW_CART"))


def cache_full(run: Scenario) -> None:
    """Redis gets a memory limit without a unit, and refuses writes."""
    run.start_working([*redis("--maxmemory", "64mb"), *shop(REDIS_CLIENT)], SHOP_PATHS)
    run.apply(*redis("--maxmemory", "256"))
    undo_cart_failure(run, Expected("failed-requests", changed="Deployment/<cache>"))


def shadowed_variable(run: Scenario) -> None:
    """A second ConfigMap overrides the address of Redis."""

    def shop_with(*sources: str) -> list[Object]:
        return shop({"REDIS_PASSWORD": PASSWORD}, envFrom=[{"configMapRef": {"name": name}} for name in sources])

    base = config_map("<base>", {"REDIS_HOST": "<cache>"})
    extra = config_map("<extra>", {"LOG_LEVEL": "debug", "REDIS_HOST": "localhost"})
    run.start_working([base, extra, *redis(), *shop_with("<base>")], SHOP_PATHS)
    run.apply(*shop_with("<base>", "<extra>"))
    undo_cart_failure(run, Expected("failed-requests|client-address", changed="Deployment/<web>", text="envFrom"))


def removed_variable(run: Scenario) -> None:
    """Without its variable, the client connects to localhost."""
    run.start_working([*redis(), *shop(REDIS_CLIENT)], SHOP_PATHS)
    run.apply(*shop({"REDIS_PASSWORD": PASSWORD}))
    undo_cart_failure(run, Expected("failed-requests|client-address", changed="Deployment/<web>", text="REDIS_HOST"))


def table_lock(run: Scenario) -> None:
    """A new Job holds a lock, so that requests get no response."""
    run.start_working([*postgres(), *shop(POSTGRES_CLIENT)], SHOP_PATHS)
    command = ["sh", "-c", "{ echo 'begin; lock cart;'; sleep 3600; } | psql"]
    run.apply(job("<report>", pod_spec(command, {"restartPolicy": "Never"}, env=environment(POSTGRES_CLIENT))))
    run.wait_for_partial_failure("/cart")
    finding = run.expect(Expected("slow-requests"))
    run.follow(finding, Edit("Job/<report> created", lambda _: run.delete("Job", "<report>")))
    run.check_repaired(finding)


def deleted_service(run: Scenario) -> None:
    """The Service of Redis is deleted."""
    run.start_working([*redis(), *shop(REDIS_CLIENT)], SHOP_PATHS)
    run.delete("Service", "<cache>")
    run.wait_for_partial_failure("/cart")
    finding = run.expect(Expected("failed-requests|client-address", changed="Service/<cache>"))
    create_service = Edit("Service/<cache> deleted", lambda _: run.apply(service("<cache>", 6379)))
    run.follow(finding, create_service, {"PORT": "6379"})
    run.check_repaired(finding)


def claim_at_wrong_path(run: Scenario) -> None:
    """Redis writes beside its claim, so that a restart loses the data."""

    def redis_with_claim_at(path: str) -> list[Object]:
        return redis("--dir", "/data", "--appendonly", "yes", claim_path=path)

    def items() -> int:
        return int(run.traffic.last("/cart", 1)[0].body)

    run.start_working([*redis_with_claim_at("/var/lib/redis"), *shop(REDIS_CLIENT)], SHOP_PATHS)
    finding = run.expect(Expected("claim-volume", severity="warning|error", text="/data"))
    move_mount = Edit(r"(?s)(?=.*[Mm]ount).*?(/data\b[\w/]*)", lambda path: run.apply(*redis_with_claim_at(path[1])))
    run.follow(finding, move_mount)
    run.check_repaired(finding)

    before = items()
    restart = len(run.traffic.responses)
    run.namespace.restart(run.names.fill("<cache>"))
    run.check_works()
    counts = [int(it.body) for it in run.traffic.responses[restart:] if it.path == "/cart" and not it.failed]
    if min(counts) < before:
        raise Failure(f"a restart still loses the data: the cart had {before} items, and then {min(counts)}")


def oom_killed_worker(run: Scenario) -> None:
    """One page needs more than the memory limit. With cgroup v1, only gunicorn's worker is killed."""

    def shop_with(limit: str) -> list[Object]:
        return shop({}, resources={"limits": {"memory": limit}})

    run.install(*shop_with("100Mi"))
    run.traffic.start(("/", "/products", "/", "/products", "/", "/report"))
    run.wait("/report fails", lambda: run.traffic.fails("/report"))
    finding = run.expect(Expected("oom-killed", subject="Deployment/<web>", text="100Mi"))
    run.follow(finding, Edit("memory limit", lambda _: run.apply(*shop_with("400Mi"))), {"SIZE": "400Mi"})
    run.check_repaired(finding)


def cpu_limit(run: Scenario) -> None:
    """With its CPU limit, gunicorn does not start before the liveness probe gives up."""

    def shop_with(limit: str) -> list[Object]:
        liveness = probe(httpGet={"path": "/healthz", "port": 8000}) | {"periodSeconds": 5}
        return shop({}, resources={"requests": {"cpu": "10m"}, "limits": {"cpu": limit}}, livenessProbe=liveness)

    run.apply(*shop_with("10m"))
    run.traffic.start(("/", "/products"))
    run.wait_for_restart()
    finding = run.expect(Expected("cpu-throttled|liveness-probe", subject="Deployment/<web>", text="CPU limit"))
    run.follow(finding, Edit("CPU limit", lambda _: run.apply(*shop_with("1"))), {"CPU": "1", "CORES": "1"})
    run.check_repaired(finding)


def deleted_job_pod(run: Scenario) -> None:
    """A migration fails, and its Job deletes the pod whose log says why."""

    def psql_job(name: str, database: str, statement: str) -> Object:
        variables = environment({**POSTGRES_CLIENT, "PGDATABASE": database})
        return job(name, pod_spec(["psql", "-c", statement], {"restartPolicy": "OnFailure"}, env=variables))

    def wait_for_job(name: str, condition: str) -> None:
        def has_condition() -> bool:
            return any(it["type"] == condition for it in run.get("Job", name).get("status", {}).get("conditions", []))

        run.wait(f"a Job has the condition {condition}", has_condition)

    def create_database(advice: re.Match[str]) -> None:
        run.apply(psql_job("<setup>", "postgres", f"create database {advice[1]}"))
        wait_for_job("<setup>", "Complete")
        run.delete("Job", "<migrate>")
        run.apply(migration)

    migration = psql_job("<migrate>", "orders", "create table invoices ()")
    run.start_working([*postgres(), *shop(POSTGRES_CLIENT)], SHOP_PATHS)
    run.apply(migration)
    wait_for_job("<migrate>", "Failed")
    run.wait("the pod is deleted", lambda: not any("job-name" in it["metadata"]["labels"] for it in pods(run)))
    missing_database = r'database \\?"(\w+)\\?" does not exist'
    finding = run.expect(Expected("job-failed", subject="Job/<migrate>", text=missing_database))
    run.follow(finding, Edit(missing_database, create_database))
    wait_for_job("<migrate>", "Complete")
    run.check_repaired(finding)


def stale_subpath(run: Scenario) -> None:
    """nginx keeps serving the old version of a file that is mounted with subPath."""
    spec = mount(pod_spec(["nginx"]), "/var/www/index.html", {"configMap": {"name": "<pages>"}}, subPath="index.html")
    run.start_working([config_map("<pages>", {"index.html": "old"}), *website(spec)], ("/",))
    run.apply(config_map("<pages>", {"index.html": "new"}))
    finding = run.expect(Expected("config-stale", severity="warning", subject="Deployment/<web>", text="subPath"))
    if run.traffic.get("/").body != "old":
        raise Failure("the file is not stale")
    run.follow(finding, Edit("restart", lambda _: run.namespace.restart(run.names.fill("<web>"))))
    run.wait("nginx serves the new file", lambda: run.traffic.get("/").body == "new")
    run.check_repaired(finding)


def read_only_root(run: Scenario) -> None:
    """nginx cannot create its temporary directories and its PID file."""
    spec = pod_spec(["nginx"], securityContext={"readOnlyRootFilesystem": True})

    def mount_empty_dir(advice: re.Match[str]) -> None:
        run.apply(*website(mount(spec, advice[1] or advice[2], {"emptyDir": {}})))

    edit = Edit(r"emptyDir (?:at|on) (/[\w/.-]*\w)|writes to (/[\w/.-]*\w).*emptyDir there", mount_empty_dir)
    run.apply(*website(spec))
    run.traffic.start(("/",))
    for _ in range(MAX_READ_ONLY_REMEDIES):
        run.wait_for_restart()
        finding = run.expect(Expected("crash-loop", subject="Deployment/<web>", text="readOnlyRootFilesystem"))
        run.follow(finding, edit)
        if becomes_true(run.traffic.all_work, SETTLE_SECONDS):
            run.check_repaired(finding)
            return
    raise Failure(f"nginx still fails after {MAX_READ_ONLY_REMEDIES} remedies")


def drop_all(run: Scenario) -> None:
    """nginx needs three capabilities. With only the one that its log names, it is ready and never responds."""

    def nginx_with(capabilities: list[str]) -> list[Object]:
        return website(pod_spec(["nginx"], securityContext={"capabilities": {"drop": ["ALL"], "add": capabilities}}))

    def add_capabilities(advice: re.Match[str]) -> None:
        run.apply(*nginx_with(sorted(set(re.findall(r"\b[A-Z_]{4,}\b", advice[0])))))

    run.apply(*nginx_with([]))
    run.traffic.start(("/",))
    run.wait_for_restart()
    finding = run.expect(Expected("crash-loop", subject="Deployment/<web>", text="CHOWN"))
    run.follow(finding, Edit(r"(?s)capabilit.*\b(CHOWN|SETUID|SETGID)\b", add_capabilities))
    run.check_repaired(finding)


def short_names(run: Scenario) -> None:
    """Two pods use the short names of another namespace's Services. One name happens to contain "otel"."""
    clients = {"<shop>": "<shop-db>", "<hotel>": "<hotel-db>"}

    def client(name: str, host: str) -> Object:
        command = ["sh", "-c", "while sleep 2; do nc $DB_HOST 5432 </dev/null && echo connected; done"]
        return manifest("Pod", name, spec=pod_spec(command, env=environment({"DB_HOST": host})))

    def use_full_name(name: str) -> Edit:
        def replace_pod(advice: re.Match[str]) -> None:
            run.delete("Pod", name)
            run.wait("the pod is gone", lambda: all(it["metadata"]["name"] != run.names.fill(name) for it in pods(run)))
            run.apply(client(name, advice[0]))

        return Edit(rf"{clients[name]}\.<namespace>-data", replace_pod)

    with Namespace(f"{run.namespace.name}-data", run.namespace.log_file.parent) as data:
        data.apply(*run.names.fill_objects([*postgres(), *(service(it, 5432, tier="<db>") for it in clients.values())]))
        data.wait("the database is ready", data.is_rolled_out)
        run.apply(*(client(name, host) for name, host in clients.items()))
        for name in clients:
            run.wait_for_log(name, "bad address")
        findings = run.expect_all([Expected("client-address", "warning|error", f"Pod/{name}") for name in clients])
        for name, finding in zip(clients, findings):
            run.follow(finding, use_full_name(name))
            run.wait_for_log(name, "connected")
        for finding in findings:
            run.check_repaired(finding)


def blocked_on_purpose(run: Scenario) -> None:
    """An egress policy blocks a site's usage reports."""
    script = "nginx & while sleep 3; do timeout 2 wget -qO- http://<stats>/ || echo usage report skipped; done"
    only_dns = [{"ports": [{"port": 53, "protocol": protocol} for protocol in ("UDP", "TCP")]}]
    rules = {"podSelector": {"matchLabels": {"tier": "<web>"}}, "policyTypes": ["Egress"], "egress": only_dns}
    collector = [service("<stats>", 80), deployment("<stats>", pod_spec(["nginx"]))]
    policy = manifest("NetworkPolicy", "<egress>", spec=rules)
    run.start_working([policy, *collector, *website(pod_spec(["sh", "-c", script]))], ("/",))
    run.wait_for_log("<web>", "skipped")
    run.expect_healthy(warns="network-policy")


def optional_right(run: Scenario) -> None:
    """An agent keeps asking for nodes, and works without them."""
    run.install(deployment("<agent>", pod_spec(["python3", "-c", NODE_LISTER])))
    run.wait_for_log("<agent>", "namespace mode")
    run.expect_healthy(warns="request-denied")


def maintenance_page(run: Scenario) -> None:
    """nginx answers every request with 503 and Retry-After."""
    server = "server { listen 80; add_header Retry-After 3600 always; return 503 'back soon'; }"
    spec = mount(pod_spec(["nginx"]), "/etc/nginx/conf.d", {"configMap": {"name": "<server>"}})
    run.install(config_map("<server>", {"default.conf": server}), *website(spec))
    run.wait("the page is served", lambda: run.traffic.get("/").body == "back soon")
    run.traffic.start(("/", "/cart"))
    run.expect_healthy(warns="failed-requests|ingress-backend")


def stray_requests(run: Scenario) -> None:
    """Most requests are for files that never existed, also after a harmless change. nginx logs each as an error."""
    run.start_working(website(pod_spec(["nginx"])), ("/", *STRAY_PATHS))
    run.apply(*website(pod_spec(["nginx"], env=environment({"TZ": "UTC"}))))
    run.check_works()
    run.expect_healthy()


def pods(run: Scenario) -> list[Object]:
    return run.namespace.objects("Pod")


BROKEN: tuple[Case, ...] = (
    read_only_root,
    claim_at_wrong_path,
    deleted_job_pod,
    table_lock,
    feature_flag,
    cache_full,
    shadowed_variable,
    removed_variable,
    deleted_service,
    oom_killed_worker,
    cpu_limit,
    stale_subpath,
    drop_all,
    short_names,
)
HEALTHY: tuple[Case, ...] = (blocked_on_purpose, optional_right, maintenance_page, stray_requests)
