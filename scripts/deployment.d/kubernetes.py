"""Applies rel/kubernetes to a real control plane, and follows the procedures of rel/PACKAGES.md."""

import shutil
from collections.abc import Sequence
from pathlib import Path

import checks
from containers import ROOT, Container, Engine, expect, wait_for
from control_plane import ControlPlane
from kubelet import Kubelet


class Cluster:
    def __init__(self, engine: Engine, directory: Path, features: Sequence[str]) -> None:
        self.directory = directory
        self.api = ControlPlane(directory)
        self.kubectl = self.api.kubectl
        self.kubelet = Kubelet(engine, self.api, directory)
        self.tag, self.replicas = "1", 3
        for number in range(3):
            self.api.add_node(f"host{number}")
        for number in range(7):
            self.api.add_volume(directory / f"volume{number}")
        self.api.add_volume(directory / "backups", "rkv-backups")
        secrets = directory / "secrets"
        checks.create_secrets(secrets, ["rkv", "rkv.default.svc", "*.rkv-nodes.default.svc"])
        (secrets / "ca.key").unlink()
        self.kubectl("create", "secret", "generic", "rkv", f"--from-file={secrets}")
        self.kubectl("create", "secret", "generic", "rkv-tls", f"--from-file={secrets / 'tls'}")
        self.client = checks.Client(engine, secrets, features)

    def apply(self) -> None:
        """Edits kustomization.yaml as an operator would, and applies it."""
        manifests = self.directory / "manifests"
        shutil.copytree(ROOT / "rel/kubernetes", manifests, dirs_exist_ok=True)
        text = (manifests / "kustomization.yaml").read_text()
        text = text.replace("newTag: latest", f'newTag: "{self.tag}"').replace("count: 3", f"count: {self.replicas}")
        text = text.replace("components: []", f"components: [{', '.join(self.client.features)}]")
        (manifests / "kustomization.yaml").write_text(text)
        self.kubectl("apply", "--warnings-as-errors", "-k", str(manifests))

    def wait_for_rollout(self) -> None:
        self.kubectl("rollout", "status", "statefulset/rkv", "--timeout=5m")
        wait_for("the service", lambda: self.client.redis("rkv", "ping"))

    def node(self, number: int) -> Container:
        return self.kubelet.pods[f"rkv-{number}"].containers["rkv"]

    def form(self) -> None:
        self.apply()
        self.wait_for_rollout()
        expect(checks.members(self.node(0)) == 3, "the rollout ended before the cluster had three members")
        checks.passed("three pods form a cluster and become ready")

    def check_access(self) -> None:
        pod = self.kubelet.pods["rkv-0"]
        expect(pod.passes(pod.spec["containers"][0], "livenessProbe"), "the liveness probe fails")
        scheme, port, path = (pod.metadata["annotations"][f"prometheus.io/{it}"] for it in ("scheme", "port", "path"))
        checks.check_credentials(self.client, "rkv", f"{scheme}://rkv-0.rkv-nodes.default.svc:{port}{path}")
        checks.check_before_stop(self.node(0), self.node(1))
        if "standalone" in self.client.features:
            nodes = {f"rkv-{number}.rkv-nodes.default.svc": self.node(number) for number in range(3)}
            checks.check_sentinel(self.client, ["rkv"], nodes)
        wait_for("ready nodes", lambda: all(self.node(number).succeeds("rkv-is-ready") for number in range(3)))
        self.wait_for_rollout()

    def update(self, features: Sequence[str]) -> None:
        old = [self.node(number) for number in range(3)]
        self.kubelet.restarts.clear()
        self.tag, self.client.features = "2", features
        with self.client.writing(["rkv"]):
            self.apply()
            self.wait_for_rollout()
        images = self.kubectl("get", "pods", "--output=jsonpath={.items[*].spec.containers[*].image}").split()
        expect(set(images) == {"rkv:2"}, f"the pods run {images}")
        expect(all(node.exit_code() == 0 for node in old), "a node did not stop cleanly")
        expect(not self.kubelet.restarts, f"restarted {self.kubelet.restarts}")
        checks.passed(f"a new image with the components {list(features)} is rolled out")

    def scale(self) -> None:
        self.replicas = 4
        self.apply()
        wait_for("the fourth pod to be unschedulable", lambda: "anti-affinity" in self.kubectl("describe", "pod/rkv-3"))
        self.api.add_node("host3")
        admin = ("rkv-admin", "cluster")
        wait_for("a staged join", lambda: checks.members(self.node(0), "joining") == 1)
        self.node(0).execute(*admin, "commit")
        self.node(0).execute(*admin, "wait", "--timeout", "3m")
        self.wait_for_rollout()
        expect(checks.members(self.node(0)) == 4, "the cluster does not have four members")
        checks.passed("a fourth pod waits for a host of its own, and joins after a commit")

        self.node(0).execute(*admin, "leave", "rkv-3")
        self.node(0).execute(*admin, "commit")
        self.node(0).execute(*admin, "wait", "--timeout", "3m")
        self.replicas = 3
        self.apply()
        self.kubectl("delete", "pvc", "data-rkv-3", "--timeout=3m")
        self.wait_for_rollout()
        self.client.expect_keys("rkv")
        checks.passed("it leaves again")

    def back_up_and_restore(self) -> None:
        backups = self.kubelet.claimed("rkv-backups")
        checks.add_old_backups(backups)
        self.kubectl("create", "job", "--from=cronjob/rkv-backup", "rkv-backup-now")
        self.kubectl("wait", "--for=condition=complete", "job/rkv-backup-now", "--timeout=3m")
        (backups / "lost+found").rmdir()
        backup = checks.check_retention(backups)

        self.destroy()
        self.form()
        self.kubectl("scale", "deployment/rkv-restore", "--replicas=1")
        self.kubectl("rollout", "status", "deployment/rkv-restore", "--timeout=3m")
        pod = next(pod for name, pod in self.kubelet.pods.items() if name.startswith("rkv-restore"))
        pod.containers["restore"].execute("rkv-admin", "restore", backup)
        self.kubectl("scale", "deployment/rkv-restore", "--replicas=0")
        self.client.expect_keys("rkv")
        checks.passed("the backup restores after the loss of all nodes")

    def destroy(self) -> None:
        self.kubelet.is_destroying = True
        self.kubectl("delete", "statefulset/rkv", "--timeout=3m")
        self.kubectl("delete", "pvc", "--selector=app=rkv", "--timeout=3m")
        self.kubelet.is_destroying = False


def test(engine: Engine, directory: Path, features: Sequence[str], later_features: Sequence[str]) -> None:
    cluster = Cluster(engine, directory, features)
    cluster.form()
    cluster.client.fill("rkv")
    cluster.update(later_features)
    cluster.check_access()
    cluster.scale()
    cluster.back_up_and_restore()
    cluster.destroy()
    cluster.kubelet.stopped.set()
    cluster.kubelet.thread.join()
    cluster.api.stop()
