"""Runs containers of the rkv image as sandboxed processes, each host in its own network namespace.

The image consists of this machine's /usr, the rkv binary, the scripts in rel/container/bin, and the
metadata of the Containerfile. Resource limits are not enforced.
"""

import dataclasses
import itertools
import json
import os
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
GATEWAY = "10.77.0.1"
# The addresses of the bridge, by IP version.
GATEWAYS = {4: GATEWAY, 6: "fd77::1"}
USER = 10001


class Failed(Exception):
    """A failed command or check."""


def expect(condition: object, problem: str) -> None:
    if not condition:
        raise Failed(problem)


def run(*command: str | Path, stdin: str = "", timeout_s: float = 600) -> str:
    """Returns the output of a command, which must succeed."""
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=timeout_s)
    expect(done.returncode == 0, f"{command[-8:]} exited with {done.returncode}: {done.stdout}{done.stderr}")
    return done.stdout.strip()


def wait_for(subject: str, condition: Callable[[], object], timeout_s: float = 180) -> None:
    """Waits until `condition` returns a true value. A failed command counts as false."""
    deadline, failure = time.monotonic() + timeout_s, ""
    while time.monotonic() < deadline:
        try:
            if condition():
                return
            failure = ""
        except Failed as error:
            failure = f": {error}"
        time.sleep(0.5)
    raise Failed(f"timed out waiting for {subject}{failure}")


def instruction(name: str) -> str:
    """Returns the argument of the last such instruction in the Containerfile."""
    return str(re.findall(rf"^{name} (.*)$", (ROOT / "rel/container/Containerfile").read_text(), re.M)[-1])


def image_command(entrypoint: list[str] | None, arguments: list[str] | None) -> list[str]:
    """Applies the image's defaults, as Docker and Kubernetes do."""
    if entrypoint is not None:
        return entrypoint + (arguments or [])
    return [*json.loads(instruction("ENTRYPOINT")), *(arguments or json.loads(instruction("CMD")))]


@dataclasses.dataclass
class Host:
    """A network namespace with new addresses. Its link to the bridge has the name of the namespace."""

    name: str
    namespace: str
    addresses: list[str]

    @property
    def address(self) -> str:
        return self.addresses[0]


class Engine:
    """The image and the network."""

    def __init__(self, rkv: Path, directory: Path) -> None:
        self.rkv, self.directory = rkv, directory
        self.numbers = itertools.count(2)
        shutil.copytree(ROOT / "rel/container/bin", directory / "bin")
        (directory / "bin/rkv").touch()
        (directory / "nsswitch.conf").write_text("hosts: files\n")
        (directory / "hosts").touch()
        (directory / "host.conf").write_text("multi on\n")
        (directory / "logs").mkdir()
        Path("/run/netns").mkdir(exist_ok=True)
        run("mount", "-t", "tmpfs", "tmpfs", "/run/netns")
        run("ip", "-batch", "-", stdin=f"""link set lo up
            link add bridge0 address 02:77:00:00:00:01 type bridge mcast_snooping 0
            address add {GATEWAYS[4]}/16 dev bridge0
            address add {GATEWAYS[6]}/64 dev bridge0 nodad
            link set bridge0 up""")

    def add_host(self, name: str, ip_versions: Sequence[int] = (4,)) -> Host:
        number = next(self.numbers)
        addresses = {4: f"10.77.{number // 256}.{number % 256}", 6: f"fd77::{number:x}"}
        host = Host(name, f"host{number}", [addresses[version] for version in ip_versions])
        run("ip", "-batch", "-", stdin=f"""netns add {host.namespace}
            link add {host.namespace} type veth peer name eth0 netns {host.namespace}
            link set {host.namespace} master bridge0 up""")
        suffixes = {4: "/16 dev eth0", 6: "/64 dev eth0 nodad"}
        commands = [f"address add {addresses[version]}{suffixes[version]}" for version in ip_versions]
        commands += ["link set lo up", "link set eth0 up"]
        run("ip", "-netns", host.namespace, "-batch", "-", stdin="\n".join(commands))
        return host

    def remove_host(self, host: Host) -> None:
        run("ip", "netns", "delete", host.namespace)

    def publish(self, addresses: dict[str, list[str]]) -> None:
        """Replaces the DNS records. The file keeps its size, so that readers never see it empty."""
        records = {"localhost": ["127.0.0.1"], **addresses}
        lines = "".join(f"{address} {name}\n" for name in records for address in records[name])
        with open(self.directory / "hosts", "r+") as file:
            file.write(lines.ljust(4000))


@dataclasses.dataclass
class Container:
    """A container with a read-only root, which runs as the image's user."""

    engine: Engine
    host: Host
    environment: dict[str, str]
    # The source, the target, and whether the mount is read-only.
    mounts: list[tuple[Path, str, bool]]
    working_directory: str | None = None
    process: "subprocess.Popen[bytes] | None" = None

    def sandboxed(self, command: Sequence[str]) -> list[str]:
        files = self.engine.directory
        mounts = [(Path("/usr"), "/usr", True), (files / "bin", "/usr/local/bin", True)]
        mounts += [(self.engine.rkv, "/usr/local/bin/rkv", True)]
        mounts += [(files / name, f"/etc/{name}", True) for name in ("hosts", "host.conf", "nsswitch.conf")]
        words = ["ip", "netns", "exec", self.host.namespace, "bwrap", "--unshare-pid", "--as-pid-1", "--unshare-uts"]
        words += ["--hostname", self.host.name, "--proc", "/proc", "--dev", "/dev", "--dir", instruction("WORKDIR")]
        for name in ("bin", "lib", "lib64"):
            words += ["--symlink", f"usr/{name}", f"/{name}"]
        for source, target, is_read_only in mounts + self.mounts:
            words += ["--dir", str(Path(target).parent), "--ro-bind" if is_read_only else "--bind", str(source), target]
        words += ["--remount-ro", "/", "--chdir", self.working_directory or instruction("WORKDIR")]
        words += ["setpriv", f"--reuid={USER}", f"--regid={USER}", "--clear-groups", "--no-new-privs"]
        words += ["env", "-i", "PATH=/usr/local/bin:/usr/bin", instruction("ENV")]
        return [*words, *(f"{name}={value}" for name, value in self.environment.items()), *command]

    def start(self, command: Sequence[str], log: str) -> None:
        with open(self.engine.directory / "logs" / log, "ab") as output:
            self.process = subprocess.Popen(self.sandboxed(command), stdout=output, stderr=output)

    def execute(self, *command: str, timeout_s: float = 600) -> str:
        return run(*self.sandboxed(command), timeout_s=timeout_s)

    def succeeds(self, *command: str) -> bool:
        try:
            self.execute(*command)
        except Failed:
            return False
        return True

    def exit_code(self) -> int | None:
        return self.process.poll() if self.process else None

    def pids(self) -> list[int]:
        """Returns the ID of the container's process 1, if it is running."""
        if not self.process or self.process.poll() is not None:
            return []
        children = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text()
        return [int(child) for child in children.split()]

    def send(self, number: signal.Signals) -> None:
        for pid in self.pids():
            os.kill(pid, number)

    def stop(self, number: signal.Signals = signal.SIGTERM) -> int | None:
        """Returns the exit code. Fails if the process ignores the signal."""
        # The kubelet may restart the container meanwhile.
        process = self.process
        self.send(number)
        return process.wait(60) if process else None
