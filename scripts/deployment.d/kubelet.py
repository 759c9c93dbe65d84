"""A stand-in for the kubelet and the cluster's DNS, for the features that the manifests use."""

import base64
import re
import signal
import threading
import time
from pathlib import Path

from containers import Container, Engine, Failed, Host, expect, image_command, run
from control_plane import ControlPlane, Json

NAMESPACE = "/api/v1/namespaces/default"


def expand(text: str, variables: dict[str, str]) -> str:
    return re.sub(r"\$\((\w+)\)", lambda match: variables.get(match[1], match[0]), text)


class Pod:
    """Runs the containers, probes and hooks of a pod, and reports its status."""

    def __init__(self, kubelet: "Kubelet", document: Json) -> None:
        self.kubelet, self.api = kubelet, kubelet.api
        self.metadata, self.spec = document["metadata"], document["spec"]
        self.name: str = self.metadata["name"]
        self.deleted = threading.Event()
        self.is_ready = False
        self.reported: Json = None
        self.host = kubelet.engine.add_host(self.name)
        volumes = {volume["name"]: self.volume(volume) for volume in self.spec["volumes"]}
        self.containers = {it["name"]: self.container(it, self.host, volumes) for it in self.spec["containers"]}

    def volume(self, volume: Json) -> Path:
        if secret := volume.get("secret"):
            path = self.kubelet.directory / self.metadata["uid"] / volume["name"]
            path.mkdir(parents=True)
            data = self.api.request("GET", f"{NAMESPACE}/secrets/{secret['secretName']}")["data"]
            for item in secret.get("items", [{"key": key, "path": key} for key in data]):
                (path / item["path"]).write_bytes(base64.b64decode(data[item["key"]]))
                (path / item["path"]).chmod(secret["defaultMode"])
        else:
            path = self.kubelet.claimed(volume["persistentVolumeClaim"]["claimName"])
            run("chmod", "g+rwxs", path)
        run("chgrp", "-R", str(self.spec["securityContext"]["fsGroup"]), path)
        return Path(path)

    def container(self, spec: Json, host: Host, volumes: dict[str, Path]) -> Container:
        environment: dict[str, str] = {}
        for variable in spec["env"]:
            if source := variable.get("valueFrom"):
                environment[variable["name"]] = self.metadata[source["fieldRef"]["fieldPath"].removeprefix("metadata.")]
            else:
                environment[variable["name"]] = expand(variable["value"], environment)
        mounts = [(volumes[it["name"]], it["mountPath"], it.get("readOnly", False)) for it in spec["volumeMounts"]]
        return Container(self.kubelet.engine, host, environment, mounts, spec.get("workingDir"))

    def start(self, spec: Json) -> None:
        container = self.containers[spec["name"]]
        command = [expand(word, container.environment) for word in image_command(spec.get("command"), spec.get("args"))]
        container.start(command, f"{self.kubelet.directory.name}-{self.name}-{spec['name']}")

    def passes(self, spec: Json, kind: str) -> bool:
        if (probe := spec.get(kind)) is None:
            return True
        if "exec" in probe:
            return self.containers[spec["name"]].succeeds(*probe["exec"]["command"])
        get = probe["httpGet"]
        port = next(it["containerPort"] for it in spec["ports"] if it["name"] == get["port"])
        url = f"{get['scheme']}://{self.host.address}:{port}{get['path']}"
        try:
            run("curl", "--fail", "--insecure", "--noproxy", "*", "--max-time", str(probe["timeoutSeconds"]), url)
        except Failed:
            return False
        return True

    def report(self, phase: str, is_ready: bool) -> None:
        self.is_ready = is_ready
        condition = {"type": "Ready", "status": str(is_ready)}
        status = {"phase": phase, "podIP": self.host.address, "conditions": [condition]}
        if status != self.reported:
            self.reported = status
            condition = {**condition, "lastTransitionTime": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())}
            body = {"status": {**status, "conditions": [condition]}}
            self.api.request("PATCH", f"{NAMESPACE}/pods/{self.name}/status", body)

    def run(self) -> None:
        specs, has_started = self.spec["containers"], False
        self.report("Running", False)
        for spec in specs:
            self.start(spec)
        while not self.deleted.wait(2):
            exited = [spec for spec in specs if self.containers[spec["name"]].exit_code() is not None]
            if exited and self.spec["restartPolicy"] == "Never":
                self.report("Failed" if self.containers[exited[0]["name"]].exit_code() else "Succeeded", False)
                return
            for spec in exited:
                self.kubelet.restarts.append(f"{self.name}/{spec['name']}")
                self.start(spec)
            has_started = not exited and (has_started or all(self.passes(it, "startupProbe") for it in specs))
            self.report("Running", has_started and all(self.passes(it, "readinessProbe") for it in specs))
        self.terminate()

    def terminate(self) -> None:
        self.report("Running", False)
        for spec in self.spec["containers"]:
            container = self.containers[spec["name"]]
            if self.kubelet.is_destroying or self.spec["terminationGracePeriodSeconds"] <= 1:
                container.stop(signal.SIGKILL)
            elif container.exit_code() is None:
                if hook := spec.get("lifecycle"):
                    container.execute(*hook["preStop"]["exec"]["command"])
                container.stop()
        self.kubelet.engine.remove_host(self.host)
        self.api.request("DELETE", f"{NAMESPACE}/pods/{self.name}", {"gracePeriodSeconds": 0})


class Kubelet:
    """Runs the pods of all nodes."""

    def __init__(self, engine: Engine, api: ControlPlane, directory: Path) -> None:
        self.engine, self.api, self.directory = engine, api, directory
        # The latest pod of each name.
        self.pods: dict[str, Pod] = {}
        self.restarts: list[str] = []
        # Kills deleted pods, as if their hosts were lost.
        self.is_destroying = False
        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def claimed(self, claim: str) -> Path:
        document = self.api.request("GET", f"{NAMESPACE}/persistentvolumeclaims/{claim}")
        expect("volumeName" in document["spec"], f"{claim} is not bound")
        return self.directory / str(document["spec"]["volumeName"])

    def run(self) -> None:
        while not self.stopped.wait(0.5):
            for document in self.api.request("GET", f"{NAMESPACE}/pods")["items"]:
                metadata = document["metadata"]
                if "nodeName" not in document["spec"]:
                    continue
                pod = self.pods.get(metadata["name"])
                if pod is None or pod.metadata["uid"] != metadata["uid"]:
                    pod = self.pods[metadata["name"]] = Pod(self, document)
                    threading.Thread(target=pod.run, daemon=True).start()
                if "deletionTimestamp" in metadata:
                    pod.deleted.set()
            self.publish_endpoints()

    def publish_endpoints(self) -> None:
        """Resolves a headless service to all ready endpoints, and another to the first, in place of its address."""
        addresses: dict[str, list[str]] = {}
        for part in self.api.request("GET", "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices")["items"]:
            service = part["metadata"]["labels"]["kubernetes.io/service-name"]
            for endpoint in part.get("endpoints") or []:
                if endpoint["conditions"]["ready"]:
                    for suffix in ("", ".default.svc"):
                        if "hostname" in endpoint:
                            addresses[f"{endpoint['hostname']}.{service}{suffix}"] = endpoint["addresses"]
                            addresses.setdefault(service + suffix, []).extend(endpoint["addresses"])
                        else:
                            addresses.setdefault(service + suffix, endpoint["addresses"])
        self.engine.publish(addresses)
