"""Runs the services that `docker-compose config` prints."""

import json
import os
import shutil
import signal
from collections.abc import Sequence
from pathlib import Path

import checks
from containers import ROOT, USER, Container, Engine, expect, image_command, instruction, run, wait_for

NODES = ["node1", "node2", "node3"]


class Project:
    def __init__(self, engine: Engine, directory: Path, features: Sequence[str]) -> None:
        self.engine, self.directory = engine, directory
        self.running: dict[str, Container] = {}
        files = ["compose.yaml", *(f"compose.{name}.yaml" for name in ("standalone", "tls") if name in features)]
        for file in files:
            shutil.copy(ROOT / "rel/container" / file, directory)
        variables = ["TLS_AUTH_CLIENTS=yes"] * ("client-certificates" in features)
        options = [f"--file={directory / file}" for file in files]
        self.config = json.loads(
            run("env", *variables, "docker-compose", *options, "--profile=backup", "config", "--format=json")
        )

    def volume(self, name: str) -> Path:
        path = self.directory / "volumes" / name
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
        os.chown(path, USER, USER)
        return path

    def create(self, name: str) -> Container:
        service = self.config["services"][name]
        mounts = [(Path(self.config["secrets"][it["source"]]["file"]), it["target"], True) for it in service["secrets"]]
        for it in service.get("volumes", []):
            source = self.volume(it["source"]) if it["type"] == "volume" else Path(it["source"])
            mounts.append((source, it["target"], it.get("read_only", False)))
        return Container(self.engine, self.engine.add_host(name), service["environment"], mounts)

    def command(self, name: str) -> list[str]:
        service = self.config["services"][name]
        return image_command(service["entrypoint"], service["command"])

    def start(self, name: str) -> None:
        """Starts a node in a new container, which has a new address."""
        if name in self.running:
            self.engine.remove_host(self.running[name].host)
        self.running[name] = self.create(name)
        self.engine.publish({name: container.host.addresses for name, container in self.running.items()})
        self.running[name].start(self.command(name), f"{self.directory.name}-{name}")

    def up(self) -> None:
        for name in NODES:
            self.start(name)
        self.wait_until_ready()
        expect(checks.members(self.running["node1"]) == 3, "the cluster does not have three members")

    def wait_until_ready(self) -> None:
        wait_for("ready nodes", lambda: all(node.succeeds("rkv-is-ready") for node in self.running.values()))

    def down(self) -> None:
        for node in self.running.values():
            node.stop(signal.SIGKILL)
        for name in NODES:
            shutil.rmtree(self.volume(name))


def test(engine: Engine, directory: Path, features: Sequence[str]) -> None:
    checks.create_secrets(directory / "secrets", [*NODES, "localhost"])
    project = Project(engine, directory, features)
    client = checks.Client(engine, directory / "secrets", features)
    nodes = project.running
    health_check = json.loads(instruction("HEALTHCHECK").partition(" CMD ")[2])

    project.up()
    expect(all(node.succeeds(*health_check) for node in nodes.values()), "a node is unhealthy")
    checks.passed("three nodes form a cluster and are healthy")
    client.fill("node1")
    checks.check_credentials(client, "node1", f"{'https' if 'tls' in features else 'http'}://node1:8098/metrics")
    checks.check_before_stop(nodes["node1"], nodes["node2"])
    if "standalone" in features:
        project.start(checks.check_sentinel(client, NODES, nodes).host.name)
        project.wait_until_ready()

    with client.writing(NODES):
        for name in NODES:
            nodes[name].execute("rkv-before-stop")
            expect(nodes[name].stop() == 0, f"{name} did not stop cleanly")
            expect(not nodes[name].succeeds(*health_check), "a stopped node is healthy")
            project.start(name)
        nodes["node1"].execute("rkv-form-cluster", *(f"{name}:8098" for name in NODES))
        project.wait_until_ready()
    checks.passed("the containers are replaced one at a time")

    nodes["node1"].stop()
    checks.add_old_backups(project.volume("backups"))
    project.create("backup").execute(*project.command("backup"))
    backup = checks.check_retention(project.volume("backups"))
    project.down()
    project.up()
    project.create("backup").execute("rkv-admin", "restore", f"/var/backups/rkv/{backup}")
    client.expect_keys("node2")
    checks.passed("a backup that was taken without node1 restores into a new cluster")
    project.down()
