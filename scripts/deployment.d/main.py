"""Tests the deployment files. Start it with scripts/deployment, which creates the namespaces."""

import argparse
import os
import random
import shutil
import sys
import tempfile
import threading
import traceback
from collections.abc import Callable
from functools import partial
from pathlib import Path

import compose
import discovery
import kubernetes
import rollout
from containers import ROOT, Engine

ALL = ["standalone", "tls", "client-certificates"]


def scenarios(options: argparse.Namespace) -> dict[str, Callable[[Engine, Path], None]]:
    return {
        "compose": partial(compose.test, features=[]),
        "compose-standalone": partial(compose.test, features=["standalone"]),
        "compose-tls": partial(compose.test, features=["tls"]),
        "compose-all": partial(compose.test, features=ALL),
        "kubernetes": partial(kubernetes.test, features=[], later_features=[]),
        "kubernetes-add-tls": partial(kubernetes.test, features=["standalone"], later_features=["standalone", "tls"]),
        "kubernetes-all": partial(kubernetes.test, features=ALL, later_features=ALL),
        "networks": discovery.test_networks,
        "dns-outage": discovery.test_outage,
        "random-starts": partial(discovery.test_random_starts, starts=options.starts, seed=options.seed),
        "late-pod": discovery.test_late_pod,
        "without-expect": discovery.test_without_expect,
        "two-clusters": discovery.test_two_clusters,
        "rollout": partial(rollout.test, network="ipv6", is_standalone=False, catch_up_s=0),
        "rollout-slow-link": partial(rollout.test, network="ipv4", is_standalone=True, catch_up_s=options.catch_up),
    }


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/deployment")
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help="by default all")
    parser.add_argument("--rkv", type=Path, default=os.environ.get("RKV_BIN") or ROOT / "target/debug/rkv",
                        help="the rkv binary; by default RKV_BIN or the debug build")
    parser.add_argument("--starts", type=int, default=50, help="the number of clusters that random-starts forms")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="the seed of random-starts")
    parser.add_argument("--catch-up", type=int, default=180, metavar="SECONDS",
                        help="how long the slow pod of rollout-slow-link needs to catch up")
    known = scenarios(parser.parse_args([]))
    parser.epilog = f"scenarios: {', '.join(known)}"
    options = parser.parse_args()
    if unknown := set(options.scenarios) - set(known):
        parser.error(f"unknown scenarios: {', '.join(unknown)}")
    if os.getpid() != 1:
        parser.error("start it with scripts/deployment")
    os.umask(0o022)
    directory = Path(tempfile.mkdtemp(prefix="rkv-deployment-"))

    def fail(error: BaseException | None) -> None:
        traceback.print_exception(error)
        print(f"the logs and data are in {directory}", file=sys.stderr, flush=True)
        # The exit of process 1 ends all processes of the namespace.
        os._exit(1)

    threading.excepthook = lambda failure: fail(failure.exc_value)
    try:
        engine = Engine(options.rkv.resolve(strict=True), directory)
        for name in options.scenarios or known:
            print(name, flush=True)
            (directory / name).mkdir()
            scenarios(options)[name](engine, directory / name)
            shutil.rmtree(directory / name)
    except Exception as error:
        fail(error)
    shutil.rmtree(directory)


main()
