"""The hosts of ../../lib/hosts.sh, and the processes on them. Works only under isolated.sh."""

import os
import signal
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import IO

from .checks import TIMEOUT_SECONDS, Failure, require

MIB = 1 << 20
LIBRARY = Path(__file__).parents[2] / "lib/hosts.sh"
CGROUPS = Path("/sys/fs/cgroup")
# The kernel cuts the name of a process to this length.
MAX_COMM_BYTES = 15


def cluster_dir() -> Path:
    """Returns the run's temporary directory, which every host sees at the same path."""
    return Path(os.environ["CLUSTER_DIR"])


def router_address() -> str:
    return os.environ["ROUTER"]


def shell(script: str, *arguments: str | Path) -> list[str | Path]:
    return ["bash", "-ec", f'. "$0"; {script}', LIBRARY, *arguments]


class Process:
    def __init__(self, program: str | Path, launcher: list[str | Path], output: IO[bytes]) -> None:
        self._name = Path(program).name[:MAX_COMM_BYTES]
        self._launcher = subprocess.Popen(launcher, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
        self._pid: int | None = None

    def pid(self) -> int | None:
        """Returns the ID of the program itself, once the launcher has started it."""
        pid = self._launcher.pid
        with suppress(OSError, IndexError):
            while self._pid is None:
                if Path(f"/proc/{pid}/comm").read_text().strip() == self._name:
                    self._pid = pid
                else:
                    pid = int(Path(f"/proc/{pid}/task/{pid}/children").read_text().split()[0])
        return self._pid

    def anonymous_bytes(self) -> int:
        pid = self.pid() if self._launcher.returncode is None else None
        if pid is None:
            return 0
        try:
            _, resident, shared, *_ = Path(f"/proc/{pid}/statm").read_text().split()
        except OSError:
            return 0
        return (int(resident) - int(shared)) * os.sysconf("SC_PAGE_SIZE")

    def is_running(self) -> bool:
        return self._launcher.poll() is None

    def wait(self) -> int:
        return self._launcher.wait(TIMEOUT_SECONDS)

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        pid = self.pid()
        if pid is None:
            raise Failure(f"{self._name} has not started")
        os.kill(pid, how)
        self.wait()


class MemoryCgroup:
    def __init__(self, host_name: str, limit_mib: int) -> None:
        is_v2 = (CGROUPS / "cgroup.controllers").exists()
        # remove_cgroups of ../../lib/isolate.sh finds it by this name.
        self.path = (CGROUPS if is_v2 else CGROUPS / "memory") / f"{cluster_dir().name}-{host_name}"
        self.path.mkdir()
        self._events = self.path / ("memory.events" if is_v2 else "memory.oom_control")
        (self.path / ("memory.max" if is_v2 else "memory.limit_in_bytes")).write_text(str(limit_mib * MIB))
        swap = self.path / ("memory.swap.max" if is_v2 else "memory.swappiness")
        if swap.exists():
            swap.write_text("0")

    def oom_kills(self) -> int:
        return int(dict(line.split() for line in self._events.read_text().splitlines())["oom_kill"])


class Host:
    """A booted host. With `memory_mib`, everything that is started on it shares a memory cgroup of that size."""

    def __init__(self, name: str, binary: Path, logs: Path, memory_mib: int | None = None) -> None:
        self.name = name
        self.binary = binary
        self.log = logs / f"{name}.log"
        self.data_dir = cluster_dir() / name
        self.processes: list[Process] = []
        self._memory_mib = memory_mib
        self.boot()

    def boot(self) -> None:
        self.address = subprocess.check_output(shell('boot "$1"; echo "${ADDRESS[$1]}"', self.name), text=True).strip()
        self._cgroup = MemoryCgroup(self.name, self._memory_mib) if self._memory_mib else None

    def power_off(self) -> None:
        self.check_memory()
        subprocess.check_output(shell('power_off "$1"', self.name))
        self._cgroup = None
        for process in self.processes:
            process.wait()

    def check_memory(self) -> None:
        kills = self._cgroup.oom_kills() if self._cgroup else 0
        require(kills == 0, f"a process on {self.name} was killed for memory at {self._memory_mib} MiB")

    def anonymous_bytes(self) -> int:
        return sum(process.anonymous_bytes() for process in self.processes)

    def start(self, *arguments: str | Path) -> Process:
        """Starts minik8s in the background. Its output goes to the host's log."""
        with self.log.open("ab") as output:
            return self._spawn([self.binary, *arguments], output)

    def run(self, *arguments: str | Path, exit_codes: tuple[int, ...] = (0,)) -> str:
        """Runs a command of minik8s, and returns its output."""
        return self.run_program(self.binary, *arguments, exit_codes=exit_codes)

    def run_program(self, *command: str | Path, exit_codes: tuple[int, ...] = (0,)) -> str:
        with self.log.with_suffix(".command").open("w+b") as output:
            process = self._spawn(list(command), output)
            code = process.wait()
            self.processes.remove(process)
            output.seek(0)
            text = output.read().decode(errors="replace")
        self.check_memory()
        require(code in exit_codes, f"`{' '.join(map(str, command[1:3]))}` exited with {code}: {text[-1500:].strip()}")
        return text

    def _spawn(self, command: list[str | Path], output: IO[bytes]) -> Process:
        enter: list[str | Path] = []
        if self._cgroup:
            enter = ["sh", "-ec", 'echo 0 >"$0"; exec "$@"', self._cgroup.path / "cgroup.procs"]
        process = Process(command[0], shell('on "$@"', self.name, *enter, *command), output)
        self.processes.append(process)
        return process
