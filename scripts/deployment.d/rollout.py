"""Replaces all pods as a StatefulSet does, paced only by readiness and the manifest's stop hook."""

import contextlib
import itertools
import os
import re
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from checks import passed
from containers import Engine, expect, run, wait_for
from pods import MANIFESTS, Pod, StatefulSet, setting, stateful_set, variables

RETRY_S = 2
# The timeout of one attempt.
ATTEMPT_S = 1
LINK_BYTES_PER_S = 250_000
VALUE_BYTES = 50_000


class Service:
    """Routes clients to the pods whose latest readiness probe has passed."""

    def __init__(self) -> None:
        self.endpoints: dict[str, Pod] = {}
        self.terminating: list[Pod] = []

    def add(self, pod: Pod) -> None:
        threading.Thread(target=self.probe, args=[pod], daemon=True).start()

    def probe(self, pod: Pod) -> None:
        while pod not in self.terminating:
            if pod.is_ready():
                self.endpoints[pod.host.address] = pod
            else:
                self.endpoints.pop(pod.host.address, None)
            time.sleep(int(setting(r"readinessProbe:.*?periodSeconds: (\d+)")))

    def ready_pods(self) -> list[Pod]:
        return [pod for pod in self.endpoints.copy().values() if pod not in self.terminating]


@contextlib.contextmanager
def writing(service: Service) -> Iterator[None]:
    """Writes to databases 0 to 2 meanwhile. No request may fail for longer than RETRY_S."""
    durations: list[float] = []
    failures: list[str] = []
    done, attempts = threading.Event(), itertools.count()

    def request(number: int) -> None:
        started, reply = time.monotonic(), "no pod is ready"
        while (left_s := started + RETRY_S - time.monotonic()) > 0:
            if pods := service.ready_pods():
                pod = pods[next(attempts) % len(pods)]
                reply = pod.redis("SET", f"key{number}", "value", database=number % 3, timeout_s=min(left_s, ATTEMPT_S))
                if reply == "+OK":
                    durations.append(time.monotonic() - started)
                    return
            time.sleep(0.05)
        failures.append(f"{time.strftime('%T', time.gmtime())} database {number % 3}: {reply}")

    def write() -> None:
        while not done.wait(0.1):
            request(len(durations) + len(failures))

    writer = threading.Thread(target=write)
    writer.start()
    try:
        yield
    finally:
        done.set()
        writer.join()
    expect(durations and not failures, f"{len(failures)} requests failed, and {len(durations)} did not: {failures}")
    passed(f"none of {len(durations)} requests failed; the slowest took {max(durations):.1f} s with its retries")


def terminate(service: Service, pod: Pod) -> None:
    service.terminating.append(pod)
    # The kubelet stops the container even if its hook fails.
    pod.container.succeeds(*re.findall(r"[\w-]+", setting(r"preStop:.*?command: \[(.*?)\]")))
    expect(pod.container.stop() == 0, f"{pod.host.name} did not stop cleanly")


def replace(cluster: StatefulSet, service: Service, number: int, catch_up_s: int) -> None:
    """Replaces a pod. With `catch_up_s`, it misses as much data as its link carries in that time."""
    terminate(service, cluster.pods[number])
    for key in range(catch_up_s * LINK_BYTES_PER_S // VALUE_BYTES):
        reply = cluster.pods[0].redis("SET", f"missed{key}", os.urandom(VALUE_BYTES))
        expect(reply == "+OK", f"failed to write while a pod is down: {reply}")
    pod = cluster.create(number)
    if catch_up_s:
        limit = ["rate", f"{LINK_BYTES_PER_S}bps", "burst", "32k", "latency", "100ms"]
        run("tc", "qdisc", "add", "dev", pod.host.namespace, "root", "tbf", *limit)
    started = time.monotonic()
    pod.start()
    service.add(pod)
    # The records follow the pod with a delay.
    time.sleep(2)
    cluster.publish(pod)
    wait_for(f"{pod.host.name} to be ready", lambda: pod in service.ready_pods(), 120 + 3 * catch_up_s)
    passed(f"{pod.host.name} is ready {time.monotonic() - started:.0f} s after its start")


def test(engine: Engine, directory: Path, network: str, is_standalone: bool, catch_up_s: int) -> None:
    overrides = variables((MANIFESTS / "standalone/kustomization.yaml").read_text()) if is_standalone else {}
    with stateful_set(engine, directory / directory.name, network, overrides) as cluster:
        service = Service()
        for pod in cluster.start(range(3)):
            service.add(pod)
        cluster.wait_until_healthy()
        wait_for("all endpoints", lambda: len(service.ready_pods()) == 3)
        with writing(service):
            for number in (2, 1, 0):
                replace(cluster, service, number, catch_up_s if number == 2 else 0)
        service.terminating += cluster.pods.values()
