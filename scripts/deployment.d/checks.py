"""The credentials, the client and the checks that Compose and Kubernetes share."""

import base64
import contextlib
import functools
import json
import os
import signal
import threading
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from containers import USER, Container, Engine, Failed, expect, run, wait_for

KEYS = 200


def passed(check: str) -> None:
    print(f"  ok: {check}", flush=True)


def create_secrets(directory: Path, names: Sequence[str]) -> None:
    """Creates the four secrets, and in tls/ a certificate for `names`, as rel/PACKAGES.md does."""
    tls = directory / "tls"
    tls.mkdir(parents=True)
    for name in ("cluster", "client", "redis", "http"):
        (directory / name).write_bytes(base64.b64encode(os.urandom(32)))
    request = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    run(*request, "-subj", "/CN=rkv", "-keyout", directory / "ca.key", "-out", tls / "ca.crt")
    run(*request, "-subj", "/CN=node", "-CA", tls / "ca.crt", "-CAkey", directory / "ca.key",
        "-addext", "subjectAltName=" + ",".join(f"DNS:{name}" for name in names),
        "-addext", "basicConstraints=critical,CA:FALSE", "-keyout", tls / "tls.key", "-out", tls / "tls.crt")
    (tls / "tls.key").chmod(0o644)


class Client:
    """redis-cli and curl on a host of their own. `features` are those of the deployment."""

    def __init__(self, engine: Engine, secrets: Path, features: Sequence[str]) -> None:
        self.features = features
        self.token = (secrets / "http").read_text()
        environment = {"REDISCLI_AUTH": (secrets / "redis").read_text()}
        self.container = Container(engine, engine.add_host("client"), environment, [(secrets / "tls", "/tls", True)])

    def tls_options(self) -> list[str]:
        certificate = ["--cert", "/tls/tls.crt", "--key", "/tls/tls.key"] * ("client-certificates" in self.features)
        return ["--cacert", "/tls/ca.crt", *certificate]

    def redis(self, host: str, *words: str) -> str:
        tls = ["--tls", *self.tls_options()] * ("tls" in self.features)
        return self.container.execute("timeout", "20", "redis-cli", "-e", *tls, "-h", host, *words)

    def http_status(self, url: str, *options: str) -> str:
        quiet = ["--silent", "--max-time", "20", "--output", "/dev/null", "--write-out", "%{http_code}"]
        return self.container.execute("curl", *quiet, *self.tls_options(), *options, url)

    def fill(self, host: str) -> None:
        pairs = [word for number in range(KEYS) for word in (f"key{number}", str(number))]
        for database in "012":
            wait_for("a write", functools.partial(self.redis, host, "-n", database, "mset", *pairs))

    def expect_keys(self, host: str) -> None:
        for database in "012":
            values = self.redis(host, "-n", database, "mget", *(f"key{number}" for number in range(KEYS)))
            expect(values.split() == [str(number) for number in range(KEYS)], f"database {database} has {values}")

    @contextlib.contextmanager
    def writing(self, hosts: Sequence[str]) -> Iterator[None]:
        """Appends to a list meanwhile, and then checks every acknowledged element."""
        acknowledged: set[str] = set()
        errors: list[Failed] = []
        done = threading.Event()

        def write() -> None:
            while not done.wait(0.2):
                number = len(acknowledged) + len(errors)
                try:
                    self.redis(hosts[number % len(hosts)], "-n", "1", "rpush", "writes", str(number))
                    acknowledged.add(str(number))
                except Failed as error:
                    errors.append(error)

        writer = threading.Thread(target=write)
        writer.start()
        try:
            yield
        finally:
            done.set()
            writer.join()
        lost = acknowledged - set(self.redis(hosts[0], "-n", "1", "lrange", "writes", "0", "-1").split())
        expect(acknowledged and not lost, f"lost {lost} of {len(acknowledged)} acknowledged writes")
        passed(f"{len(acknowledged)} acknowledged writes are intact; {len(errors)} attempts failed")


def members(node: Container, status: str = "valid") -> int:
    document = json.loads(node.execute("rkv-admin", "cluster", "members", "--json"))
    return sum(member["status"] == status for member in document["members"])


def check_credentials(client: Client, host: str, metrics_url: str) -> None:
    expect(client.http_status(metrics_url) == "401", "the metrics need no token")
    expect(client.http_status(metrics_url, "--oauth2-bearer", client.token) == "200", "failed to scrape the metrics")
    ping = ("redis-cli", "-e", "-h", host, "ping")
    expect(not client.container.succeeds("env", "-u", "REDISCLI_AUTH", *ping), "Redis needs no password")
    expect(client.container.succeeds(*ping) != ("tls" in client.features), "the Redis port has the wrong TLS mode")
    if "client-certificates" in client.features:
        expect(not client.container.succeeds("curl", "--insecure", metrics_url), "HTTP needs no client certificate")
    passed("clients and scrapers need their credentials")


def check_before_stop(node: Container, other: Container) -> None:
    wait_for("can-stop", lambda: node.succeeds("rkv-admin", "cluster", "can-stop"))
    other.send(signal.SIGSTOP)
    try:
        wait_for("rkv-before-stop to object", lambda: not node.succeeds("rkv-before-stop", "1"), 20)
    finally:
        other.send(signal.SIGCONT)
    node.execute("rkv-before-stop", "100")
    passed("rkv-before-stop waits while another node is frozen")


def check_sentinel(client: Client, sentinels: Sequence[str], nodes: dict[str, Container]) -> Container:
    """Kills the master, and returns its container. `nodes` has the advertised host names."""

    def writable_master(excluded: str = "") -> str:
        for sentinel in sentinels:
            with contextlib.suppress(Failed):
                address = client.redis(sentinel, "-p", "26379", "sentinel", "get-master-addr-by-name", "mymaster")
                host, port = address.split()
                if host != excluded and client.redis(host, "-p", port, "set", "master", host) == "OK":
                    return host
        return ""

    wait_for("a master", writable_master)
    master = writable_master()
    others = client.redis(master, "-p", "26379", "sentinel", "sentinels", "mymaster").split()
    expect(set(nodes) - {master} <= set(others), f"the Sentinels are listed as {others}")
    started = time.monotonic()
    nodes[master].stop(signal.SIGKILL)
    wait_for("a new master", lambda: writable_master(excluded=master))
    passed(f"Sentinel names a new master {time.monotonic() - started:.0f} s after the old one was killed")
    return nodes[master]


OLD_BACKUPS = ["2020-01-01T000000Z", "mine"]


def add_old_backups(directory: Path) -> None:
    for name in OLD_BACKUPS:
        (directory / name).mkdir()
        os.chown(directory / name, USER, USER)


def check_retention(directory: Path) -> str:
    """Returns the name of the new location."""
    (new,) = (path.parent.name for path in directory.glob("*/generation-000001.manifest"))
    others = sorted(path.name for path in directory.iterdir() if path.name != new)
    expect(others == OLD_BACKUPS, f"kept {others}")
    passed("the backup job adds a generation, and leaves other directories alone")
    return new
