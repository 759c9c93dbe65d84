"""Runs the pods of the StatefulSet in rel/kubernetes without a control plane.

Each pod has the manifest's variables, a network namespace, and the test's name server.
"""

import contextlib
import dataclasses
import functools
import http.client
import json
import os
import re
import shutil
import signal
import socket
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import checks
from containers import GATEWAYS, ROOT, USER, Container, Engine, Failed, Host, expect, image_command, wait_for
from kubelet import expand
from name_server import NameServer

MANIFESTS = ROOT / "rel/kubernetes"
STATEFUL_SET = next(it for it in (MANIFESTS / "rkv.yaml").read_text().split("\n---\n") if "kind: StatefulSet" in it)
# The IP versions of each kind of network.
NETWORKS = {"ipv4": [4], "ipv6": [6], "dual-stack": [4, 6]}
# On a busy host, this multiplies the time for which a node may be silent. See ct/README.md.
STALL_FACTOR = int(os.environ.get("RKV_TEST_STALL_FACTOR", "1"))


def variables(manifest: str) -> dict[str, str]:
    return dict(re.findall(r'\{ name: (RKV_\w+), value: "?([^" ]+)"? \}', manifest))


def setting(pattern: str) -> str:
    """Returns the group of `pattern` in the StatefulSet."""
    return str(re.findall(pattern, STATEFUL_SET, re.S)[0])


@functools.cache
def shared_name_server() -> NameServer:
    return NameServer(list(GATEWAYS.values()))


@dataclasses.dataclass
class Pod:
    container: Container
    secrets: Path
    log: str

    @property
    def host(self) -> Host:
        return self.container.host

    def start(self) -> None:
        self.container.start(image_command(None, None), self.log)

    def get(self, path: str) -> tuple[int, bytes]:
        headers = {"Authorization": f"Bearer {(self.secrets / 'http').read_text()}"}
        with contextlib.closing(http.client.HTTPConnection(self.host.address, 8098, timeout=5)) as connection:
            try:
                connection.request("GET", path, headers=headers)
                response = connection.getresponse()
                return response.status, response.read()
            except (OSError, http.client.HTTPException) as error:
                raise Failed(f"{self.host.name}: GET {path}: {error}") from error

    def document(self, path: str) -> Any:
        status, body = self.get(path)
        expect(status == 200, f"{self.host.name}: GET {path}: {body!r}")
        return json.loads(body)

    def expect_ready(self) -> None:
        status, body = self.get(setting(r"readinessProbe:.*?path: ([^,]+)"))
        expect(status == 200, f"{self.host.name} is not ready: {body!r}")

    def is_ready(self) -> bool:
        try:
            self.expect_ready()
        except Failed:
            return False
        return True

    def members(self, status: str = "valid") -> int:
        return sum(member["status"] == status for member in self.document("/v1/cluster/members")["members"])

    def alarms(self) -> list[str]:
        return [alarm["cause"] for alarm in self.document("/v1/status")["troubles"]]

    def redis(self, *words: str | bytes, database: int = 0, timeout_s: float = 10) -> str:
        """Returns the first line of the reply to a command, which may be an error."""
        commands = [["AUTH", (self.secrets / "redis").read_text()], ["SELECT", str(database)], words]
        request = b""
        for command in commands:
            encoded = [word.encode() if isinstance(word, str) else word for word in command]
            request += b"*%d\r\n" % len(encoded) + b"".join(b"$%d\r\n%b\r\n" % (len(it), it) for it in encoded)
        try:
            with socket.create_connection((self.host.address, 6379), timeout_s) as connection:
                connection.sendall(request)
                with connection.makefile("rb") as replies:
                    return [replies.readline() for _ in commands][-1].decode().strip() or "-connection closed"
        except OSError as error:
            return f"-{error}"


class StatefulSet:
    """`overrides` replaces variables of the manifest, and removes those that it sets to ""."""

    def __init__(self, engine: Engine, directory: Path, network: str, overrides: Mapping[str, str]) -> None:
        self.engine, self.directory, self.versions = engine, directory, NETWORKS[network]
        self.variables = {name: value for name, value in {**variables(STATEFUL_SET), **overrides}.items() if value}
        self.pods: dict[int, Pod] = {}
        self.name_server = shared_name_server()
        self.name_server.reset()
        checks.create_secrets(directory / "secrets", ["rkv"])
        (directory / "nsswitch.conf").write_text("hosts: dns\n")
        (directory / "resolv.conf").write_text(
            f"nameserver {GATEWAYS[self.versions[0]]}\n"
            "search default.svc.cluster.local svc.cluster.local cluster.local\noptions ndots:5\n"
        )

    def create(self, number: int) -> Pod:
        """Creates a pod with new addresses and the volume of its predecessor. It is not started or published."""
        name = f"rkv-{number}"
        if number in self.pods:
            self.delete(number)
        volume = self.directory / name
        volume.mkdir(exist_ok=True)
        os.chown(volume, USER, USER)
        fields = {"POD": name, "NAMESPACE": "default"}
        environment = {variable: expand(value, fields) for variable, value in self.variables.items()}
        if STALL_FACTOR > 1:
            environment["RKV_TEST_STALL_FACTOR"] = str(STALL_FACTOR)
            # The handoffs of a new cluster would take most of the CPU time.
            environment["RKV_RING__PARTITIONS"] = "8"
        mounts = [(volume, "/var/lib/rkv", False), (self.directory / "secrets", "/etc/rkv/secrets", True)]
        mounts += [(self.directory / file, f"/etc/{file}", True) for file in ("nsswitch.conf", "resolv.conf")]
        container = Container(self.engine, self.engine.add_host(name, self.versions), environment, mounts)
        self.pods[number] = Pod(container, self.directory / "secrets", f"{self.directory.name}-{name}")
        return self.pods[number]

    def delete(self, number: int) -> None:
        pod = self.pods.pop(number)
        pod.container.stop(signal.SIGKILL)
        self.engine.remove_host(pod.host)

    def publish(self, *pods: Pod) -> None:
        for pod in pods:
            self.name_server.publish(pod.host.name, pod.host.addresses)

    def start(self, numbers: Sequence[int]) -> list[Pod]:
        """Creates, publishes and starts pods."""
        pods = [self.create(number) for number in numbers]
        self.publish(*pods)
        for pod in pods:
            pod.start()
        return pods

    def wait_until_healthy(self) -> None:
        """Waits until all pods are ready members of one cluster, and each accepts writes."""

        def is_healthy() -> bool:
            for pod in self.pods.values():
                pod.expect_ready()
                expect(pod.members() == len(self.pods), f"{pod.host.name} lists {pod.members()} members")
            self.expect_writes()
            # The first write bootstraps a Raft group, which then gains its other replicas.
            self.pods[min(self.pods)].container.execute("rkv-admin", "cluster", "wait")
            # Pods that share an alarm are ready, but the last one to clear it is not.
            for pod in self.pods.values():
                alarms = {"no_leader", "no_majority"}.intersection(pod.alarms())
                expect(not alarms, f"{pod.host.name} still has the alarms {alarms}")
                pod.expect_ready()
            return True

        wait_for("a healthy cluster", is_healthy, 90 * STALL_FACTOR)

    def expect_writes(self) -> None:
        for pod in self.pods.values():
            for database in (0, 1, 2):
                reply = pod.redis("SET", "key", pod.host.name, database=database)
                expect(reply == "+OK", f"{pod.host.name}, database {database}: {reply}")


@contextlib.contextmanager
def stateful_set(
    engine: Engine, directory: Path, network: str, overrides: Mapping[str, str] | None = None
) -> Iterator[StatefulSet]:
    """Deletes the pods and their data afterwards, unless the test fails."""
    directory.mkdir()
    created = StatefulSet(engine, directory, network, overrides or {})
    yield created
    for number in list(created.pods):
        created.delete(number)
    shutil.rmtree(directory)
