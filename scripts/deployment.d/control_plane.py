"""A Kubernetes control plane on loopback: etcd, the API server, the controllers and the scheduler."""

import json
import secrets
import ssl
import subprocess
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

from containers import GATEWAY, Failed, run, wait_for

# A document of the Kubernetes API.
Json = Any
SERVER = "https://127.0.0.1:6443"
CONTROLLERS = (
    "statefulset,deployment,replicaset,job,cronjob,disruption,endpointslice,garbagecollector,serviceaccount,"
    "persistentvolume-binder,pvc-protection"
)


class ControlPlane:
    def __init__(self, directory: Path) -> None:
        self.directory, self.token = directory, secrets.token_hex()
        self.processes: list[subprocess.Popen[bytes]] = []
        self.config = f"--kubeconfig={directory / 'kubeconfig'}"
        key, certificate = directory / "accounts.key", directory / "apiserver.crt"
        run("openssl", "genrsa", "-out", key)
        (directory / "tokens").write_text(f"{self.token},admin,admin,system:masters\n")
        (directory / "kubeconfig").write_text(json.dumps({
            "clusters": [{"name": "test", "cluster": {"server": SERVER, "certificate-authority": str(certificate)}}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }))
        self.start("etcd", f"--data-dir={directory / 'etcd'}", "--unsafe-no-fsync")
        self.start(
            "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--bind-address=127.0.0.1",
            f"--advertise-address={GATEWAY}", f"--cert-dir={directory}", f"--token-auth-file={directory / 'tokens'}",
            f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}",
            f"--service-account-issuer={SERVER}", "--service-cluster-ip-range=10.78.0.0/24",
            "--disable-admission-plugins=TaintNodesByCondition",
        )
        wait_for("the API server", lambda: self.kubectl("get", "namespace", "default"))
        self.tls = ssl.create_default_context(cafile=certificate)
        options = [self.config, "--leader-elect=false", "--secure-port=0"]
        self.start("kube-controller-manager", *options, f"--controllers={CONTROLLERS}")
        self.start("kube-scheduler", *options)
        self.kubectl("label", "namespace", "default", "pod-security.kubernetes.io/enforce=restricted")
        self.request("POST", "/apis/storage.k8s.io/v1/storageclasses", {
            "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
            "provisioner": "kubernetes.io/no-provisioner",
            "volumeBindingMode": "WaitForFirstConsumer",
        })

    def start(self, *command: str) -> None:
        with open(self.directory / f"{command[0]}.log", "wb") as log:
            self.processes.append(subprocess.Popen(command, stdout=log, stderr=log))

    def stop(self) -> None:
        for process in self.processes:
            process.kill()
            process.wait()

    def kubectl(self, *words: str, stdin: str = "") -> str:
        return run("kubectl", self.config, f"--cache-dir={self.directory / 'cache'}", *words, stdin=stdin)

    def request(self, method: str, path: str, body: Json = None) -> Json:
        """Calls the API directly, which takes less CPU time than kubectl."""
        content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": content_type}
        data = None if body is None else json.dumps(body).encode()
        opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=self.tls)
        )
        try:
            with opener.open(urllib.request.Request(SERVER + path, data, headers, method=method), timeout=60) as reply:
                return json.load(reply)
        except urllib.error.HTTPError as error:
            raise Failed(f"{method} {path}: {error.read().decode()}") from error

    def add_node(self, name: str) -> None:
        """Adds a node with the capacity for any pod of the manifest."""
        capacity = {"cpu": "8", "memory": "32Gi", "pods": "110"}
        self.request("POST", "/api/v1/nodes", {
            "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}},
            "status": {"capacity": capacity, "conditions": [{"type": "Ready", "status": "True"}]},
        })

    def add_volume(self, path: Path, claim: str | None = None) -> None:
        """Adds a volume that looks like a new file system, for the named claim or for any."""
        (path / "lost+found").mkdir(parents=True)
        self.request("POST", "/api/v1/persistentvolumes", {
            "metadata": {"name": path.name},
            "spec": {
                "storageClassName": "local",
                "capacity": {"storage": "1Ti"},
                "accessModes": ["ReadWriteOnce"],
                "hostPath": {"path": str(path)},
                "claimRef": claim and {"namespace": "default", "name": claim},
            },
        })
