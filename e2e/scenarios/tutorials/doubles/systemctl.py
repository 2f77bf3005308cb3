#!/usr/bin/python3
"""A double of systemctl and journalctl for services of Type=notify. It restarts nothing, and logs to /var/log."""

import fcntl
import os
import re
import signal
import socket
import subprocess
import sys
from pathlib import Path

UNITS = Path("/etc/systemd/system")
POLL_SECONDS = 0.5


class Service:
    """A running service holds the lock on its PID file."""

    def __init__(self, name: str) -> None:
        self.unit = UNITS / f"{name}.service"
        self.link = UNITS / "multi-user.target.wants" / self.unit.name
        self.pid_file = Path(f"/run/{name}.pid")
        self.log = Path(f"/var/log/{name}.log")

    def is_running(self) -> bool:
        with self.pid_file.open("a") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                return True
        return False

    def start(self, *, block: bool) -> None:
        if self.is_running():
            return
        [command] = re.findall(r"^ExecStart=(.*)", self.unit.read_text(), re.MULTILINE)
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifications:
            environment = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"}
            if block:
                notifications.bind(f"\0notify-{os.getpid()}")
                environment["NOTIFY_SOCKET"] = f"@notify-{os.getpid()}"
            self.spawn(command.split(), environment)
            notifications.settimeout(POLL_SECONDS)
            while block:
                try:
                    block = notifications.recv(1024) != b"READY=1"
                except TimeoutError:
                    if not self.is_running():
                        sys.exit(f"Job for {self.unit.name} failed.")

    def spawn(self, command: list[str], environment: dict[str, str]) -> None:
        """The lock is held by a parent of the service, because the service's containers outlive it."""
        script = f'"$@" </dev/null & echo $! >{self.pid_file}; wait'
        with self.pid_file.open("w") as lock, self.log.open("a") as log:
            fcntl.flock(lock, fcntl.LOCK_EX)
            subprocess.Popen(
                ["sh", "-c", script, "sh", *command],
                stdin=lock,
                stdout=log,
                stderr=log,
                cwd="/",
                env=environment,
                start_new_session=True,
            )

    def stop(self) -> None:
        if self.is_running():
            with self.pid_file.open() as lock:
                os.kill(int(lock.read()), signal.SIGTERM)
                fcntl.flock(lock, fcntl.LOCK_SH)


def systemctl(arguments: list[str]) -> None:
    verb, *names = [argument for argument in arguments if not argument.startswith("-")]
    if verb in ("daemon-reload", "reset-failed"):
        return
    if verb == "is-system-running":
        print("running")
        return
    [service] = map(Service, names)
    if not service.unit.exists():
        sys.exit(f"Unit {service.unit.name} not found.")
    match verb:
        case "start":
            service.start(block="--no-block" not in arguments)
        case "stop":
            service.stop()
        case "enable":
            service.link.unlink(missing_ok=True)
            service.link.symlink_to(service.unit)
            if "--now" in arguments:
                service.start(block=True)
        case "disable":
            service.link.unlink(missing_ok=True)
            if "--now" in arguments:
                service.stop()
        case "show":
            print("UnitFileState=enabled" if service.link.exists() else "UnitFileState=disabled")
            if service.is_running():
                print(f"SubState=running\nMainPID={service.pid_file.read_text().strip()}")
            else:
                print("SubState=auto-restart")
        case _:
            sys.exit(f"this double has no `systemctl {verb}`")


if __name__ == "__main__":
    if sys.argv[0].endswith("journalctl"):
        print(Service("minik8s").log.read_text(), end="")
    else:
        systemctl(sys.argv[1:])
