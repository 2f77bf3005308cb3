"""Generates a valid pod from a seed. Its container `main` runs probe.sh."""

import copy
from collections.abc import Mapping, Sequence
from random import Random

from images import Image, Json

Choices = Mapping[str, Sequence[object]]

PODS_PER_IMAGE = 3
BAD_COMMANDS = [["missing"], ["/etc/passwd"], ["/x"]]
CONFIG_MAP = {"file": "text", "passwd": "root:x:0:0::/from-volume:/bin/sh\napp:x:1000:1001::/from-volume:/bin/sh\n"}


def shell(script: str) -> Json:
    return {"exec": {"command": ["sh", "-c", script]}}


POD: Choices = {
    "hostNetwork": [True],
    "hostIPC": [True],
    "hostname": ["named"],
    "subdomain": ["sub"],
    "setHostnameAsFQDN": [True],
    "hostAliases": [[{"ip": "192.0.2.1", "hostnames": ["a.test", "b"]}]],
    "dnsPolicy": ["Default", "ClusterFirstWithHostNet"],
    "dnsConfig": [{"nameservers": ["192.0.2.53"], "searches": ["a.test"]}, {"options": [{"name": "ndots", "value": "2"}]}],
    "automountServiceAccountToken": [False],
}
POD_SECURITY: Choices = {
    "runAsUser": [0, 1000, 4321],
    "runAsGroup": [0, 50, 4321],
    "fsGroup": [2000],
    "supplementalGroups": [[7, 3000]],
    "supplementalGroupsPolicy": ["Strict"],
    "seccompProfile": [{"type": "Unconfined"}, {"type": "RuntimeDefault"}],
}
SECURITY: Choices = {
    "runAsUser": [0, 1000, 65534],
    "runAsGroup": [50, 4321],
    "readOnlyRootFilesystem": [True],
    "capabilities": [
        {"drop": ["ALL"]},
        {"drop": ["ALL"], "add": ["NET_BIND_SERVICE"]},
        {"add": ["SYS_ADMIN", "net_admin"]},
        {"drop": ["MKNOD", "NET_RAW"]},
    ],
}
CONTAINER: Choices = {
    "tty": [True],
    "stdin": [True],
    "command": [["probe"], ["sh", "/bin/probe", "$(ID)"]],
    "args": [["$(ID)", "$$(ID)", "$(UNSET)"]],
    "workingDir": ["/tmp", "/made/by/runtime"],
    "terminationMessagePath": ["/tmp/message"],
    "resources": [
        {"limits": {"memory": "64Mi", "cpu": "250m"}},
        {"requests": {"memory": "16Mi", "cpu": "20m"}},
        {"requests": {"memory": "16Mi"}, "limits": {"memory": "100M"}},
    ],
    "readinessProbe": [shell("true") | {"periodSeconds": 2, "timeoutSeconds": 60}],
}
HOOKS: Choices = {
    "postStart": [shell("(sleep 4; echo output; echo postStart >>$MESSAGE) &"), {"sleep": {"seconds": 1}}],
    "preStop": [shell("echo preStop >>$MESSAGE"), shell("exit 1"), {"sleep": {"seconds": 1}}],
}
SYSCTLS = {
    "kernel.shm_rmid_forced": "1",
    "kernel.msgmax": "4096",
    "kernel.sem": "1 1 1 1",
    "net.core.somaxconn": "99",
    "net.ipv4.conf.eth0.rp_filter": "2",
    "net/ipv4/conf/eth0/arp_ignore": "1",
    "net.ipv4.ip_unprivileged_port_start": "500",
    "net.ipv4.tcp_notsent_lowat": "1000",
    "net.ipv6.conf.all.disable_ipv6": "1",
}
NAME = {"path": "file", "fieldRef": {"fieldPath": "metadata.name"}}
READ_ONLY_VOLUMES: list[Json] = [
    {"configMap": {"name": "data"}},
    {"configMap": {"name": "data", "defaultMode": 0o440, "items": [{"key": "file", "path": "file/in/dir"}]}},
    {"secret": {"secretName": "data", "defaultMode": 0o400}},
    {"downwardAPI": {"items": [NAME | {"mode": 0o755}]}},
    {"projected": {"sources": [{"secret": {"name": "data"}}, {"serviceAccountToken": {"path": "token"}}]}},
]
WRITABLE_VOLUMES: list[Json] = [
    {"emptyDir": {}},
    {"emptyDir": {"medium": "Memory"}},
    {"emptyDir": {"medium": "Memory", "sizeLimit": "8Mi"}},
]
SHARED_VOLUMES: list[Json] = [
    {"hostPath": {"path": "/mnt/tree"}},
    {"hostPath": {"path": "/mnt/link", "type": "Directory"}},
    {"hostPath": {"path": "/mnt/tree/file", "type": "File"}},
    {"hostPath": {"path": "/mnt/restricted"}},
    {"configMap": {"name": "missing", "optional": True}},
]


class Case:
    def __init__(self, seed: int, may_manage_cgroups: bool) -> None:
        self.rng = Random(f"pod {seed}")
        self.seed = seed
        self.name = f"pod-{seed}"
        self.image = Image.generate(seed // PODS_PER_IMAGE)
        self.env = {"ID": f"id-{seed}"}
        self.security = self.some(SECURITY)
        self.main = self.some(CONTAINER)
        self.main |= {"name": "main", "image": f"generated:{self.image.tag}", "volumeMounts": []}
        self.main["securityContext"] = self.security
        self.spec = self.some(POD)
        self.spec |= {"containers": [self.main], "volumes": [], "restartPolicy": "Never"}
        self.spec["securityContext"] = self.some(POD_SECURITY)
        self.choose_privileges()
        self.choose_sysctls()
        for index in range(self.rng.randrange(4)):
            self.add_volume(f"/v/{index}")
        self.add_system_volume()
        self.choose_behaviour(may_manage_cgroups)
        self.main["env"] = [{"name": name, "value": value} for name, value in self.env.items()]

    def source(self, path: str) -> Json:
        """Returns the volume that is mounted at a path, or nothing."""
        pairs = zip(self.main["volumeMounts"], self.spec["volumes"], strict=True)
        return next((volume for mount, volume in pairs if mount["mountPath"] == path), {})

    def chance(self, probability: float) -> bool:
        return self.rng.random() < probability

    def some(self, choices: Choices) -> Json:
        return {key: copy.deepcopy(self.rng.choice(values)) for key, values in choices.items() if self.chance(0.2)}

    def choose_privileges(self) -> None:
        # containerd cannot start a sandbox with only a group.
        if "runAsGroup" in self.spec["securityContext"]:
            self.spec["securityContext"].setdefault("runAsUser", 1000)
        if self.chance(0.25):
            self.spec[self.rng.choice(["hostPID", "shareProcessNamespace"])] = True
        if self.chance(0.25):
            self.security["privileged"] = True
        elif self.chance(0.2):
            self.security["allowPrivilegeEscalation"] = False
        elif self.chance(0.25) and not self.spec.keys() & {"hostNetwork", "hostIPC", "hostPID"}:
            self.spec["hostUsers"] = False
            self.security |= self.some({"procMount": ["Unmasked"]})
        if self.chance(0.05):
            self.security["runAsNonRoot"] = True

    def choose_sysctls(self) -> None:
        name = self.rng.choice(list(SYSCTLS))
        if self.chance(0.25) and ("hostNetwork" if name.startswith("net") else "hostIPC") not in self.spec:
            self.spec["securityContext"]["sysctls"] = [{"name": name, "value": SYSCTLS[name]}]
            self.env["SYSCTLS"] = name.replace("/", ".")

    def mount(self, source: Json, path: str, options: Json) -> None:
        name = f"volume-{len(self.spec['volumes'])}"
        self.spec["volumes"].append({"name": name} | source)
        self.main["volumeMounts"].append({"name": name, "mountPath": path} | options)

    def add_volume(self, path: str) -> None:
        own: list[Json] = [{"hostPath": {"path": f"/mnt/{self.name}{path}", "type": "DirectoryOrCreate"}}]
        if path == "/v/0":
            own.append({"persistentVolumeClaim": {"claimName": self.name}})
        image: Json = {"image": {"reference": "generated:volume"}}
        source = self.rng.choice([*READ_ONLY_VOLUMES, *WRITABLE_VOLUMES, *SHARED_VOLUMES, *own, image])
        options = self.some({"readOnly": [True]})
        if source is image:
            options["subPath"] = "x"
        elif source in READ_ONLY_VOLUMES:
            options |= self.some({"subPath": ["file"]})
        elif source not in SHARED_VOLUMES:
            options |= self.some({"subPath": ["a/b"]}) or self.some({"subPathExpr": ["$(ID)-dir"]})
            if "readOnly" not in options and self.chance(0.2):
                self.mount(READ_ONLY_VOLUMES[0], f"{path}/inner", self.some({"subPath": ["file"]}))
                return self.mount(source, path, options)
        if "readOnly" in options and self.chance(0.4):
            options["recursiveReadOnly"] = self.rng.choice(["Enabled", "IfPossible", "Disabled"])
        elif "hostPath" in source and self.chance(0.3):
            options["mountPropagation"] = "Bidirectional" if "privileged" in self.security else "HostToContainer"
        self.mount(source, path, options)

    def add_system_volume(self) -> None:
        if self.chance(0.08):
            self.mount(READ_ONLY_VOLUMES[0], "/etc/passwd", {"subPath": "passwd"})
        if self.chance(0.08):
            self.mount(WRITABLE_VOLUMES[1], self.rng.choice(["/dev/shm", "/data", "/run"]), {})
        if "hostUsers" in self.spec:
            return
        if self.chance(0.3 if "privileged" in self.security else 0.03):
            self.mount({"hostPath": {"path": "/dev"}}, "/dev", {})
        elif self.chance(0.05):
            self.mount({"hostPath": {"path": "/sys"}}, "/sys", {"readOnly": True})
            self.env["HAS_HOST_SYS"] = "1"
        elif "hostPID" in self.spec and self.chance(0.3):
            self.mount({"hostPath": {"path": "/proc"}}, "/proc", {})

    def choose_behaviour(self, may_manage_cgroups: bool) -> None:
        self.env["MESSAGE"] = self.main.get("terminationMessagePath", "/dev/termination-log")
        if self.chance(0.12):
            self.env["EXIT_CODE"] = self.rng.choice(["0", "3"])
            self.main |= self.some({"command": BAD_COMMANDS})
            self.main.pop("readinessProbe", None)
            return
        self.main["lifecycle"] = self.some(HOOKS)
        if "tty" in self.main and not self.source("/dev") and self.chance(0.3):
            self.env["REOPENS_TERMINAL"] = "1"
        if "stdin" in self.main:
            self.env["READS_INPUT"] = "1"
        if may_manage_cgroups and "privileged" in self.security and not self.source("/sys"):
            self.env["MANAGES_CGROUPS"] = "1"
            # A probe in the container's cgroup would keep it from enabling controllers.
            self.main.pop("readinessProbe", None)
            self.main["lifecycle"].pop("postStart", None)
