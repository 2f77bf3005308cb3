"""The rows: each feature, its usual size, and how its cost may grow at ten times that size."""

from collections.abc import Callable
from dataclasses import dataclass

from .cluster import Cluster
from .cost import Growth
from .jobs import extensions, inputs, network, store, volumes, workloads

CONSTANT = Growth.CONSTANT
LINEAR = Growth.LINEAR


@dataclass(frozen=True)
class Row:
    name: str
    job: Callable[[Cluster, int], None]
    size: int
    unit: str
    cpu: Growth
    memory: Growth
    written: Growth
    files: Growth | None = None
    """The store's files grow as the bytes written, unless this says otherwise."""

    def expected(self) -> list[Growth]:
        return [self.cpu, self.memory, self.written, self.files or self.written]


def store_rows(suffix: str, secrets: store.Secrets, size: int) -> list[Row]:
    """A server holds its store once, so no row here may need memory beyond that for a larger one."""
    jobs = [
        ("create", secrets.create, LINEAR),
        ("start", secrets.start, LINEAR),
        ("list", secrets.list_all, CONSTANT),
        ("watch", secrets.watch, CONSTANT),
        ("snapshot-save", secrets.save_snapshot, LINEAR),
        ("snapshot-restore", secrets.restore_snapshot, LINEAR),
        ("backup-create", secrets.back_up, LINEAR),
        ("backup-restore", secrets.restore_backup, LINEAR),
        ("key-rotation", secrets.rotate_key, LINEAR),
        ("delete", secrets.delete, LINEAR),
        ("undelete", secrets.undelete, LINEAR),
        ("servers-join", secrets.join, LINEAR),
    ]
    unit = f"{suffix} Secrets"
    return [Row(f"{name}-{suffix}", job, size, unit, LINEAR, CONSTANT, written) for name, job, written in jobs]


def volume_rows(suffix: str, content: volumes.Content, size: int, unit: str, *expected: Growth) -> list[Row]:
    jobs = {"backup": content.back_up, "restore": content.restore, "move": content.move}
    return [Row(f"volume-{name}-{suffix}", job, size, unit, *expected) for name, job in jobs.items()]


# The last three columns are CPU, memory and bytes written.
ROWS = [
    *store_rows("large", store.LARGE, 60),
    *store_rows("small", store.SMALL, 600),
    Row("start-killed", store.LARGE.start_after_kill, 60, "large Secrets", LINEAR, CONSTANT, LINEAR),
    Row("servers-write", store.LARGE.replicate, 60, "large Secrets", LINEAR, CONSTANT, LINEAR),
    Row("backup-scheduled", store.LARGE.back_up_on_schedule, 60, "large Secrets", LINEAR, CONSTANT, LINEAR),
    Row("after-deletion", store.LARGE.idle_after_deletion, 60, "large Secrets", CONSTANT, CONSTANT, CONSTANT),
    Row("store-churn", store.LARGE.churn, 8, "rounds", LINEAR, CONSTANT, LINEAR, files=CONSTANT),
    Row("crds", extensions.create_definitions, 20, "CRDs", LINEAR, LINEAR, LINEAR),
    Row("openapi", extensions.openapi, 20, "CRDs", LINEAR, CONSTANT, CONSTANT),
    Row("webhooks", extensions.webhooks, 30, "webhooks", LINEAR, LINEAR, LINEAR),
    Row("cel-policies", extensions.cel_policies, 30, "policies", LINEAR, LINEAR, LINEAR),
    Row("failing-manifest", extensions.failing_manifest, 60, "objects", CONSTANT, CONSTANT, CONSTANT),
    Row("apps-create", workloads.create_applications, 50, "applications", LINEAR, LINEAR, LINEAR),
    Row("apps-start", workloads.start_with_applications, 50, "applications", LINEAR, LINEAR, LINEAR),
    Row("policies-new-pod", workloads.pods_under_policies, 10, "namespaces", CONSTANT, CONSTANT, CONSTANT),
    Row("foreground-deletion", workloads.foreground_deletion, 100, "dependents", CONSTANT, CONSTANT, CONSTANT),
    Row("crash-loops", workloads.crash_loops, 2, "pods", LINEAR, LINEAR, LINEAR),
    Row("doctor", workloads.doctor, 30, "applications", LINEAR, LINEAR, CONSTANT),
    Row("trace", workloads.trace, 30, "applications", LINEAR, LINEAR, CONSTANT),
    Row("console", workloads.console, 30, "applications", LINEAR, LINEAR, CONSTANT),
    Row("export", workloads.export, 30, "applications", LINEAR, LINEAR, LINEAR),
    Row("import", workloads.import_cluster, 30, "applications", LINEAR, LINEAR, LINEAR),
    Row("ingress-create", network.create_ingresses, 300, "Ingresses", LINEAR, LINEAR, LINEAR),
    Row("ingress-start", network.start_with_ingresses, 300, "Ingresses", LINEAR, LINEAR, LINEAR),
    Row("ingress-new-host", network.more_ingresses, 200, "Ingresses", CONSTANT, CONSTANT, CONSTANT),
    Row("ingress-idle", network.idle_with_certificates, 100, "certificates", CONSTANT, CONSTANT, CONSTANT),
    Row("middleware-change", network.middlewares, 100, "Middlewares", CONSTANT, CONSTANT, CONSTANT),
    Row("endpoint-churn", network.endpoint_churn, 100, "Services", CONSTANT, CONSTANT, CONSTANT),
    Row("conntrack", network.conntrack, 3000, "flows", LINEAR, CONSTANT, CONSTANT),
    *volume_rows("files", volumes.FILES, 5000, "files", LINEAR, LINEAR, LINEAR),
    *volume_rows("links", volumes.HARD_LINKS, 1000, "hard links", LINEAR, LINEAR, LINEAR),
    *volume_rows("holes", volumes.SPARSE_FILE, 400, "MiB of holes", CONSTANT, CONSTANT, CONSTANT),
    *volume_rows("bytes", volumes.LARGE_FILE, 32, "MiB", LINEAR, CONSTANT, LINEAR),
    Row("many-backups", volumes.many_backups, 3, "backups", LINEAR, CONSTANT, CONSTANT),
    Row("dev-save", volumes.dev_save, 60, "large Secrets", LINEAR, CONSTANT, LINEAR),
    Row("image-layers", inputs.image_layers, 12, "layers", LINEAR, LINEAR, LINEAR),
    Row("image-bytes", inputs.image_size, 20, "MiB", LINEAR, CONSTANT, LINEAR),
    Row("wrong-file", inputs.wrong_file, 100, "MiB", CONSTANT, CONSTANT, CONSTANT),
    # A text file within the size limit is read whole, but not parsed beyond its first error.
    Row("config-documents", inputs.config_documents, 40_000, "documents", CONSTANT, LINEAR, CONSTANT),
    Row("config-keys", inputs.config_keys, 2000, "unknown keys", LINEAR, LINEAR, CONSTANT),
]
