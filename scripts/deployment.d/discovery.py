"""Forms and runs clusters on IPv4, IPv6 and both, while the name server misbehaves."""

import itertools
import random
import signal
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from checks import passed
from containers import Engine, expect, run, wait_for
from pods import NETWORKS, STALL_FACTOR, Pod, StatefulSet, stateful_set

# The variables in which the manifests of earlier releases differ.
EARLIER_MANIFEST = {
    "RKV_CLUSTER__SEEDS": "rkv-0.rkv-nodes:7379,rkv-1.rkv-nodes:7379,rkv-2.rkv-nodes:7379",
    "RKV_LISTEN__REDIS": "0.0.0.0:6379",
    "RKV_LISTEN__PEER": "0.0.0.0:7379",
    "RKV_LISTEN__HTTP": "0.0.0.0:8098",
}
# Several times the failure detector's timeout.
OBSERVATION_S = 6 * STALL_FACTOR
MAX_RESOLVER_THREADS = 16


def expect_steady_service(cluster: StatefulSet) -> None:
    deadline = time.monotonic() + OBSERVATION_S
    while time.monotonic() < deadline:
        for pod in cluster.pods.values():
            pod.expect_ready()
        cluster.expect_writes()
        time.sleep(0.5)


def resolver_threads(pod: Pod) -> int:
    names = (path.read_text() for pid in pod.container.pids() for path in Path(f"/proc/{pid}/task").glob("*/comm"))
    return sum(name.strip() == "resolver" for name in names)


def survive_outage(cluster: StatefulSet, network: str) -> None:
    pods = [cluster.create(number) for number in range(3)]
    for pod in pods:
        pod.start()
    wait_for("the nodes to start", lambda: all(pod.get("/health/live")[0] == 200 for pod in pods))
    time.sleep(2)
    cluster.publish(*pods)
    cluster.wait_until_healthy()
    cluster.name_server.is_dead = True
    expect_steady_service(cluster)
    passed(f"{network}: pods whose names came late survive the name server")

    pods[0].container.stop(signal.SIGKILL)
    pods[0].start()
    cluster.wait_until_healthy()
    expect(all(resolver_threads(pod) <= MAX_RESOLVER_THREADS for pod in pods), "the lookups take too many threads")
    passed(f"{network}: a container restarts without the name server")

    cluster.name_server.is_dead = False
    cluster.create(1).start()
    cluster.wait_until_healthy()
    passed(f"{network}: a pod returns at a new address while its records are stale")


def start_with_stale_names(cluster: StatefulSet, network: str) -> None:
    pods = [cluster.create(number) for number in range(3)]
    cluster.name_server.service_records = {pod.host.name: pod.host.addresses for pod in pods}
    for pod in pods:
        pod.start()
    cluster.wait_until_healthy()
    cluster.name_server.is_dead = True
    expect_steady_service(cluster)
    passed(f"{network}: all pods move, their own names stay stale, and the name server dies")


def test_outage(engine: Engine, directory: Path) -> None:
    with stateful_set(engine, directory / "outage-earlier", "ipv4", EARLIER_MANIFEST) as cluster:
        survive_outage(cluster, "earlier manifest")
    for network in NETWORKS:
        with stateful_set(engine, directory / f"outage-{network}", network) as cluster:
            survive_outage(cluster, network)
            start_with_stale_names(cluster, network)
        with stateful_set(engine, directory / f"slow-{network}", network) as cluster:
            # Longer than a node waits for a connection. A name takes up to three queries.
            cluster.name_server.delay_s = 1.5
            cluster.start(range(3))
            cluster.wait_until_healthy()
            passed(f"{network}: pods form a cluster with a slow name server")


def test_networks(engine: Engine, directory: Path) -> None:
    hosts = [("ipv6", ""), ("dual-stack", ""), ("ipv4", "bindv6only"), ("ipv4", "conf/all/disable_ipv6")]
    for network, sysctl in hosts:
        with stateful_set(engine, directory / f"networks-{network}", network) as cluster:
            pods = [cluster.create(number) for number in range(3)]
            cluster.publish(*pods)
            for pod in pods:
                if sysctl:
                    run("ip", "netns", "exec", pod.host.namespace, "tee", f"/proc/sys/net/ipv6/{sysctl}", stdin="1")
                pod.start()
            cluster.wait_until_healthy()
            pods[0].container.execute("rkv-is-ready")
            pods[0].container.execute("rkv-admin", "cluster", "members")
            pods[0].container.execute("rkv", "--token-file", "/etc/rkv/secrets/http", "cluster", "members")
            passed(f"the manifest, the scripts and the command line work on {network} {sysctl}".strip())
    with stateful_set(engine, directory / "networks-earlier", "dual-stack", EARLIER_MANIFEST) as cluster:
        cluster.start(range(3))
        cluster.wait_until_healthy()
        passed("the earlier manifest works on dual-stack")
    overrides = {"RKV_CLUSTER__EXPECT": "1", "RKV_LISTEN__HTTP": "[::1]:8098"}
    with stateful_set(engine, directory / "networks-loopback", "ipv6", overrides) as cluster:
        (pod,) = cluster.start([0])
        wait_for("the command line", partial(pod.container.execute, "rkv-admin", "status"), 30)
        pod.container.execute("rkv", "--token-file", "/etc/rkv/secrets/http", "status")
        passed("the command line finds a node that listens on [::1]")


def expect_one_lock(cluster: StatefulSet) -> None:
    replies = [pod.redis("SET", "lock", pod.host.name, "NX", database=1) for pod in cluster.pods.values()]
    expect(sorted(replies) == ["$-1"] * (len(replies) - 1) + ["+OK"], f"the replies to SET NX are {replies}")


def expect_no_service(pods: list[Pod]) -> None:
    for pod in pods:
        expect(not pod.is_ready() and pod.redis("SET", "key", "value") != "+OK", f"{pod.host.name} serves")


def start_in_random_order(cluster: StatefulSet, size: int, rng: random.Random) -> None:
    """Starts and publishes the pods in any order. Until all have started, each sees a subset of the records."""
    pods = [cluster.create(number) for number in range(size)]
    pairs = [(client, pod.host.name) for client in pods for pod in pods if rng.random() < 0.6]
    visible = {(address, name) for client, name in pairs for address in client.host.addresses}
    cluster.name_server.shows = lambda client, name: (client, name) in visible
    steps: list[Callable[[], None]] = [pod.start for pod in pods]
    steps += [partial(cluster.publish, pod) for pod in pods]
    rng.shuffle(steps)
    for step in steps:
        step()
        time.sleep(rng.choice([0, 0, 0.2, 1]))
    time.sleep(rng.uniform(0, 2))
    cluster.name_server.shows = lambda _client, _name: True


def commit_late_joins(cluster: StatefulSet) -> None:
    """Commits the joins of the pods that `cluster.expect` did not wait for."""

    def has_all() -> bool:
        for pod in cluster.pods.values():
            members, joining = pod.members(), pod.members("joining")
            if members > 1 and members + joining == len(cluster.pods):
                return not joining or pod.container.succeeds("rkv-admin", "cluster", "commit")
        return False

    wait_for("all pods to be members or joining", has_all)


def test_random_starts(engine: Engine, directory: Path, starts: int, seed: int) -> None:
    shapes = itertools.cycle([(3, 3), (5, 5), (3, 3), (5, 3)])
    for number, (size, expected), network in zip(range(starts), shapes, itertools.cycle(NETWORKS)):
        overrides = {"RKV_CLUSTER__EXPECT": str(expected)}
        with stateful_set(engine, directory / f"start-{number}", network, overrides) as cluster:
            start_in_random_order(cluster, size, random.Random(f"{seed}-{number}"))
            if expected < size:
                commit_late_joins(cluster)
            cluster.wait_until_healthy()
            expect_one_lock(cluster)
            passed(f"start {number + 1} of seed {seed}: one cluster of {size} pods on {network}, expect = {expected}")


def test_late_pod(engine: Engine, directory: Path) -> None:
    for size, network in [(3, "ipv4"), (5, "ipv6")]:
        with stateful_set(engine, directory / f"late-{size}", network, {"RKV_CLUSTER__EXPECT": str(size)}) as cluster:
            # The late pod is the one that the others would have joined.
            early = cluster.start(range(1, size))
            time.sleep(60)
            expect_no_service(early)
            cluster.start([0])
            cluster.wait_until_healthy()
            expect_one_lock(cluster)
            passed(f"{size} pods on {network} are one cluster although the first is a minute late")


def test_without_expect(engine: Engine, directory: Path) -> None:
    with stateful_set(engine, directory / "no-expect", "ipv4", {"RKV_CLUSTER__EXPECT": ""}) as cluster:
        pods = [cluster.create(number) for number in range(3)]
        names = {pod.host.address: pod.host.name for pod in pods}
        cluster.name_server.shows = lambda client, name: names[client] == name
        cluster.publish(*pods)
        for pod in pods:
            pod.start()
        wait_for("the alarm not_joined", lambda: all("not_joined" in pod.alarms() for pod in pods))
        expect_no_service(pods)
        passed("pods that see only themselves do not serve")
        cluster.name_server.shows = lambda _client, _name: True
        wait_for("both joins", lambda: any(pod.members("joining") == 2 for pod in pods))
        expect_no_service(pods)
        next(pod for pod in pods if pod.members("joining") == 2).container.execute("rkv-admin", "cluster", "commit")
        cluster.wait_until_healthy()
        expect_one_lock(cluster)
        passed("they stage their joins at one pod, and a commit makes them one cluster")


def test_two_clusters(engine: Engine, directory: Path) -> None:
    with stateful_set(engine, directory / "two-clusters", "ipv4", {"RKV_CLUSTER__EXPECT": "2"}) as cluster:
        pods = [cluster.create(number) for number in range(4)]
        halves = {key: number // 2 for number, pod in enumerate(pods) for key in (pod.host.address, pod.host.name)}
        cluster.name_server.shows = lambda client, name: halves[client] == halves[name]
        cluster.publish(*pods)
        for pod in pods:
            pod.start()
        wait_for("two clusters", lambda: all(pod.is_ready() and pod.members() == 2 for pod in pods))
        cluster.name_server.shows = lambda _client, _name: True
        wait_for("the alarm", lambda: all("duplicate_cluster" in pod.alarms() for pod in pods))
        cluster.delete(2)
        cluster.delete(3)
        wait_for("the alarm to clear", lambda: "duplicate_cluster" not in pods[0].alarms())
        passed("two clusters behind one name raise duplicate_cluster, until one of them stops")
