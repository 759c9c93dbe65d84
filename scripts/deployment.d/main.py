"""Tests the deployment files. Start it with scripts/deployment, which creates the namespaces."""

import argparse
import os
import shutil
import sys
import tempfile
import threading
import traceback
from collections.abc import Callable
from functools import partial
from pathlib import Path

import compose
import kubernetes
from containers import ROOT, Engine

ALL = ["standalone", "tls", "client-certificates"]
SCENARIOS: dict[str, Callable[[Engine, Path], None]] = {
    "compose": partial(compose.test, features=[]),
    "compose-standalone": partial(compose.test, features=["standalone"]),
    "compose-tls": partial(compose.test, features=["tls"]),
    "compose-all": partial(compose.test, features=ALL),
    "kubernetes": partial(kubernetes.test, features=[], later_features=[]),
    "kubernetes-add-tls": partial(kubernetes.test, features=["standalone"], later_features=["standalone", "tls"]),
    "kubernetes-all": partial(kubernetes.test, features=ALL, later_features=ALL),
}


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/deployment")
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help=f"by default all of {', '.join(SCENARIOS)}")
    parser.add_argument("--rkv", type=Path, default=os.environ.get("RKV_BIN") or ROOT / "target/debug/rkv",
                        help="the rkv binary; by default RKV_BIN or the debug build")
    options = parser.parse_args()
    if unknown := set(options.scenarios) - set(SCENARIOS):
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
        for name in options.scenarios or SCENARIOS:
            print(name, flush=True)
            (directory / name).mkdir()
            SCENARIOS[name](engine, directory / name)
            shutil.rmtree(directory / name)
    except Exception as error:
        fail(error)
    shutil.rmtree(directory)


main()
