"""Tests Python applications on a strong database: first separately, then together while nodes fail.

The applications connect to the first of one or three nodes. With three, the last node is killed
first, which must cause no errors, and then the first.
"""

import pathlib
import threading
import time

import jobs
import locks
import redis
import web
from lines import DB, PORTS, ask, line, told

one, two = [redis.Redis(port=port, db=DB) for port in (PORTS * 2)[:2]]


def counted():
    """Concurrent increments under WATCH and EXEC lose no update."""
    one.set("app:count", 0)

    def raise_count(pipe):
        now = int(pipe.get("app:count"))
        pipe.multi()
        pipe.set("app:count", now + 1)

    def count(client):
        for _ in range(50):
            client.transaction(raise_count, "app:count")

    threads = [threading.Thread(target=count, args=(client,)) for client in (one, two)]
    [thread.start() for thread in threads]
    [thread.join() for thread in threads]
    return int(one.get("app:count"))


def heard():
    listener = two.pubsub()
    listener.subscribe("app:news")
    listener.psubscribe("app:*")
    [listener.get_message(timeout=5) for _ in range(2)]
    reached = one.publish("app:news", "x")
    messages = [listener.get_message(timeout=5) for _ in range(2)]
    listener.close()
    return reached, [message and (message["type"], message["data"]) for message in messages]


def waited():
    """A push on one node wakes a client that is blocked on another."""
    threading.Timer(0.2, lambda: one.rpush("app:queue", "job")).start()
    return two.blpop(["app:none", "app:queue"], timeout=10)


def streamed():
    """Two consumers of a group share a stream, and one claims the other's pending entries."""
    one.xgroup_create("app:log", "group", mkstream=True)
    ids = [one.xadd("app:log", {"job": number}) for number in range(4)]
    had = [client.xreadgroup("group", name, {"app:log": ">"}, count=2) for client, name in ((one, "a"), (two, "b"))]
    shared = [entry for reply in had for _, entries in reply for entry, _ in entries]
    one.xack("app:log", "group", *ids[:2])
    _, taken, _ = two.xautoclaim("app:log", "group", "c", 0)
    return shared == ids, [entry for entry, _ in taken] == ids[2:], two.xpending("app:log", "group")["pending"]


line("connect", True, one.ping)
line("watch", 100, counted)
line("messages", (2, [("message", b"x"), ("pmessage", b"x")]), heard)
line("waits", (b"app:queue", b"job"), waited)
line("streams", (True, True, 2), streamed)
scanned = {f"app:s{i}": i for i in range(1000)}
line("scan", 1000, lambda: one.mset(scanned) and len(set(two.scan_iter("app:s*", count=100))))

applications = [locks.Locks(), web.Cache(), web.Sessions(), web.Limiter(), jobs.Celery(), jobs.Rq()]
for application in applications:
    line(application.name, True, application.works)


def all_go_on(while_dead, deaths):
    """Runs all applications while nodes are killed. Returns the failures of each."""
    stop = threading.Event()
    errors = {application.name: 0 for application in applications}

    def go_on(application):
        while not stop.is_set():
            try:
                application.step()
            except Exception as error:
                errors[application.name] += 1
                pathlib.Path(f"{application.name}.errors").open("a").write(told(error) + "\n")
                time.sleep(0.05)

    threads = [threading.Thread(target=go_on, args=(application,)) for application in applications]
    [thread.start() for thread in threads]
    time.sleep(1)
    for node in deaths:
        ask(f"kill {node}")
        time.sleep(while_dead)
        ask(f"start {node}")
        time.sleep(2)
    stop.set()
    [thread.join() for thread in threads]
    print(f"note killed: node {deaths}: errors {errors}", flush=True)
    return errors


if len(PORTS) > 1:
    seen = all_go_on(3, [len(PORTS)])
    for application in applications:
        line(application.name, (0, ""), lambda: (seen[application.name], application.complaint(is_own=False)))
all_go_on(1, [1])
for application in applications:
    line(application.name, "", lambda: application.complaint(is_own=True))
    application.close()
