"""Django's cache and sessions, and Flask-Limiter's counters."""

import django
import flask
from django.conf import settings
from flask_limiter import Limiter as FlaskLimiter
from lines import DB, PORTS

URL = f"redis://127.0.0.1:{PORTS[0]}/{DB}"

settings.configure(
    CACHES={"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": URL}},
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
    SECRET_KEY="for tests",
)
django.setup()

from django.contrib.sessions.backends.cache import SessionStore  # noqa: E402
from django.core.cache import cache  # noqa: E402


class Cache:
    name = "django"

    def __init__(self):
        self.kept = {}

    def works(self):
        cache.set_many({"a": 1, "b": [2]}, timeout=100)
        seen = [cache.get_many(["a", "b", "c"]), cache.add("a", 5), cache.incr("a", 4)]
        seen += [cache.get_or_set("d", lambda: 7)]
        seen += [cache.touch("a", 50), cache.delete("b"), cache.has_key("b"), cache.delete_many(["a", "d"])]
        return seen == [{"a": 1, "b": [2]}, False, 5, 7, True, True, False, None]

    def step(self):
        key = f"kept{len(self.kept)}"
        cache.set(key, key, timeout=None)
        self.kept[key] = key
        if cache.get(key) != key:
            self.kept[key] = "what was just written"

    def complaint(self, is_own):
        found = cache.get_many(list(self.kept))
        return "" if found == self.kept else f"{len(self.kept) - len(found)} of {len(self.kept)} values are lost"

    def close(self):
        pass


class Sessions:
    name = "sessions"

    def __init__(self):
        self.kept = []

    def works(self):
        session = SessionStore()
        session["user"] = 7
        session.create()
        found = SessionStore(session.session_key)["user"]
        session.cycle_key()
        session.flush()
        return found == 7

    def step(self):
        session = SessionStore()
        session["number"] = len(self.kept)
        session.create()
        self.kept.append(session.session_key)

    def complaint(self, is_own):
        lost = [number for number, key in enumerate(self.kept) if SessionStore(key).get("number") != number]
        return f"{len(lost)} of {len(self.kept)} sessions are lost" if lost else ""

    def close(self):
        pass


class Limiter:
    name = "limiter"

    def __init__(self):
        app = flask.Flask("app")
        app.logger.disabled = True
        limiter = FlaskLimiter(lambda: flask.request.args["user"], app=app, storage_uri=URL)
        app.add_url_rule("/", view_func=limiter.limit("3/hour")(lambda: "x"), endpoint="x")
        self.web = app.test_client()
        self.user = 0
        self.let_in = {}

    def ask(self, user):
        status = self.web.get(f"/?user={user}").status_code
        if status not in (200, 429):
            raise RuntimeError(f"the limiter answers {status}")
        return status == 200

    def works(self):
        return [self.ask("first") for _ in range(5)] == [True, True, True, False, False]

    def step(self):
        self.user += 1
        self.let_in[self.user] = 0
        for _ in range(5):
            self.let_in[self.user] += self.ask(self.user)

    def complaint(self, is_own):
        # An increment whose reply was lost may have been applied.
        wrong = {user: count for user, count in self.let_in.items() if count > 3 or (count < 3 and not is_own)}
        return f"let in as often: {wrong}" if wrong else ""

    def close(self):
        pass
