"""The differences that are intended. docs/reference/compatibility.md repeats them."""

import math
import re
from collections.abc import Callable
from dataclasses import dataclass, replace

from images import Json
from pods import BAD_COMMANDS, Case

ABSENT = "(absent)"
# No generated container requests four CPUs.
MAX_CPU_SHARES = 4096


@dataclass
class Difference:
    case: Case
    key: str
    ours: str
    reference: str

    def source(self) -> Json:
        """Returns the volume at the path that ends the key."""
        return self.case.source(self.key.split()[-1])


@dataclass
class Known:
    reason: str
    keys: str
    applies: Callable[[Difference], object] = lambda _: True


def has_image_group(it: Difference) -> bool:
    overrides = (it.case.security | it.case.spec["securityContext"]).keys() & {"runAsUser", "runAsGroup"}
    return ":" in it.case.image.config.get("User", "") and not overrides


def has_volume_inside_volume(it: Difference) -> bool:
    paths = it.case.image.config.get("Volumes", {})
    # /to-data is a link to /data.
    return ("/to-data" in paths or ("/data/sub" in paths and "/data/sub" in it.key)) and bool(it.case.source("/data"))


def has_relative_volume_at_mount(it: Difference) -> bool:
    is_covered = "data" in it.case.image.config.get("Volumes", {}) and bool(it.case.source("/data"))
    return is_covered and it.reference == "CreateContainerError"


def keeps_restrictions(it: Difference) -> bool:
    if " /v/" in it.key and "image" not in it.source() and it.source().get("hostPath") != {"path": "/mnt/restricted"}:
        return False
    return it.ours == "no" or re.sub(",no(suid|dev|exec)", "", it.ours) == it.reference


def is_unmapped_image(it: Difference) -> bool:
    return "hostUsers" in it.case.spec and "image" in it.case.source(it.key.split()[-1][: len("/v/0")])


def cannot_start(it: Difference) -> bool:
    return it.case.main.get("command") in BAD_COMMANDS


def is_projected(it: Difference) -> bool:
    return bool(it.source().keys() & {"configMap", "secret", "downwardAPI", "projected"})


def is_linear_weight(it: Difference) -> bool:
    """Whether the same CPU shares give our weight by the kubelet's conversion, and the reference's by runc's."""
    for shares in range(3, MAX_CPU_SHARES):
        exponent = (math.log2(shares) ** 2 + 125 * math.log2(shares)) / 612 - 7 / 34
        if (it.ours, it.reference) == (str(1 + (shares - 2) * 9999 // 262142), str(math.ceil(10**exponent))):
            return True
    return False


KNOWN = [
    Known("the group in an image's USER applies", "(exec )?(Gid|Groups)|.*status user|may write in .*", has_image_group),
    Known("a VOLUME inside a pod's volume is left out", ".* /data.*", has_volume_inside_volume),
    Known("a pod may mount a volume at a relative VOLUME", "outcome", has_relative_volume_at_mount),
    Known("mounts keep nosuid, nodev and noexec", "(mount|may use a device in) /(dev|proc|v).*", keeps_restrictions),
    Known(
        "a read-only /sys is so recursively",
        "mount /sys/.*",
        lambda it: it.case.source("/sys") and it.ours.replace(" ro", " rw") == it.reference,
    ),
    Known(
        "the host's /dev keeps its console",
        "(file|mount) /dev/console|may write to stdin",
        lambda it: it.case.source("/dev"),
    ),
    Known("projected volumes have mode 0755", "file .*", lambda it: is_projected(it) and it.ours.startswith("drwxr-")),
    Known(
        "downward API volumes are on disk",
        "mount .*",
        lambda it: "downwardAPI" in it.source() and it.ours.split()[1:] == it.reference.split()[1:],
    ),
    Known(
        "a user namespace owns its /dev/shm, may ping, and does not list its keyring",
        "file /dev/(shm|mqueue)|sysctl .*ping_group_range|may ping|(exec )?keyrings",
        lambda it: "hostUsers" in it.case.spec,
    ),
    Known("image volumes have no ID mapping", "file /v/.*", is_unmapped_image),
    Known("a container that could not start has no user", "status user", cannot_start),
    Known("links in projected volumes belong to root", r"file /v/\d/token", lambda it: it.ours.startswith("l")),
    Known(
        "a rejected pod has conditions",
        "status [A-Z].*",
        lambda it: it.case.env.get("SYSCTLS") == "kernel.sem" and it.reference == ABSENT,
    ),
    Known("the first attach gets earlier output", "attach replays output"),
    Known("exec of a missing command exits with 127", "command missing", lambda it: " 127 " in it.ours),
    Known("a container's cpu.weight is linear in its request", "resource cpu.weight", is_linear_weight),
    Known(
        "the soft limit on open files is at least 32768",
        "(exec )?limit open files",
        lambda it: it.ours.split() == ["32768", *it.reference.split()[1:]],
    ),
    Known("the link to /proc/kcore is /dev/kcore", "file /dev/k?core", lambda it: ABSENT in (it.ours, it.reference)),
]


def reason_for(difference: Difference) -> str | None:
    # This one combines with the others.
    shared = {it["mountPath"] for it in difference.case.main["volumeMounts"] if "Bidirectional" in it.values()}
    if shared and difference.key.split()[-1] not in shared and difference.key.startswith("mount "):
        difference = replace(difference, reference=difference.reference.removesuffix(" shared"))
        if difference.ours == difference.reference:
            return "only Bidirectional mounts are shared"
    return next((it.reason for it in KNOWN if re.fullmatch(it.keys, difference.key) and it.applies(difference)), None)
