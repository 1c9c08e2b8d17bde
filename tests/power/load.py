"""Clients that write through the JSON gateway, and the record of what was acknowledged to them."""

import base64
import collections
import contextlib
import http.client
import json
import random
import threading

from members import Broken

WRITERS = 4
KEYS = 500
REQUEST_SECONDS = 30
RETRY_SECONDS = 0.01
# Sizes of values, and their weights. The store packs rows from 384 bytes on, and keeps smaller ones in redb's pages.
VALUE_BYTES = {20: 40, 250: 30, 1500: 25, 20_000: 5}
DELETE_SHARE = 0.1

# A value in base64, or `None` for a deleted key, and the revision that has made it so.
Write = collections.namedtuple("Write", "value revision")


class Violation(Exception):
    """A power cut has lost an acknowledged write, or the member does not start after it."""


class NoAnswer(Exception):
    """A request has failed, and may or may not have been applied."""


class Client(http.client.HTTPConnection):
    def __init__(self, port):
        super().__init__("127.0.0.1", port, timeout=REQUEST_SECONDS)

    def call(self, method, **request):
        try:
            self.request("POST", f"/v3/{method}", json.dumps(request).encode())
            answer = self.getresponse()
            body = answer.read()
        except (OSError, http.client.HTTPException) as e:
            self.close()
            raise NoAnswer(f"{method}: {e}") from e
        if answer.status != 200:
            raise NoAnswer(f"{method}: {body.decode(errors='replace')}")
        return json.loads(body)


def call(port, method, **request):
    with contextlib.closing(Client(port)) as client:
        return client.call(method, **request)


class History:
    """What a member must have. Each key has one writer, so the order of its writes is known."""

    def __init__(self):
        self.lock = threading.Lock()
        self.acknowledged = {encoded(b"key/%04d" % number): Write(None, 0) for number in range(KEYS)}
        # The values that were sent since the last check and got no answer, by key.
        self.unanswered = collections.defaultdict(list)
        self.count = self.revision = self.compacted = 0

    def write(self, client, key, value):
        try:
            answer = client.call("kv/put", key=key, value=value) if value else client.call("kv/deleterange", key=key)
        except NoAnswer:
            self.unanswered[key].append(value)
            raise
        with self.lock:
            self.acknowledged[key] = Write(value, int(answer["header"]["revision"]))
            self.revision = max(self.revision, self.acknowledged[key].revision)
            self.count += 1

    def compact(self, port):
        """Returns when the compaction is acknowledged, which is before its rows are removed."""
        revision = self.revision
        call(port, "kv/compaction", revision=revision)
        self.compacted = revision

    def check(self, port):
        """Compares all keys of a member with the record. What it has must then survive later cuts, too."""
        answer = call(port, "kv/range", key=encoded(b"key/"), range_end=encoded(b"key0"))
        revision = int(answer["header"]["revision"])
        stored = {kv["key"]: Write(kv.get("value", ""), int(kv["mod_revision"])) for kv in answer.get("kvs", [])}
        lost = [
            f"{base64.b64decode(key).decode()} is {described(stored.get(key))}, and was {described(write)}"
            for key, write in self.acknowledged.items() if not self.allows(key, stored.get(key))]
        if lost:
            raise Violation(f"acknowledged writes are lost, of {len(lost)} keys: {'; '.join(lost[:3])}")
        if revision < self.revision:
            raise Violation(f"the revision is {revision}, but {self.revision} was acknowledged")
        self.check_compaction(port)
        self.acknowledged = {key: stored.get(key, Write(None, revision)) for key in self.acknowledged}
        self.revision = revision
        self.unanswered.clear()

    def allows(self, key, stored):
        last, unanswered = self.acknowledged[key], self.unanswered.get(key, [])
        if stored is None:
            return last.value is None or None in unanswered
        return stored == last or (stored.value in unanswered and stored.revision > last.revision)

    def check_compaction(self, port):
        if self.compacted < 2:
            return
        try:
            call(port, "kv/range", key=encoded(b"key/"), revision=self.compacted - 1)
        except NoAnswer as e:
            if "has been compacted" in str(e):
                return
            raise
        raise Violation(f"the acknowledged compaction at revision {self.compacted} is lost")


class Load:
    """Writes to a member within a `with` block. Its end waits for the requests that are under way."""

    def __init__(self, history, port, dice):
        self.history, self.port = history, port
        self.first_count = history.count
        self.is_over = threading.Event()
        self.failure = None
        keys = list(history.acknowledged)
        self.threads = []
        for at in range(WRITERS):
            self.spawn(self.write, keys[at::WRITERS], random.Random(dice.random()))

    def __enter__(self):
        return self

    def __exit__(self, error, *_):
        self.is_over.set()
        # After an error the member may be stopped, and its clients wait until it is killed.
        if error:
            return
        for thread in self.threads:
            thread.join()
        if self.failure:
            raise Broken(f"a client has failed: {self.failure!r}") from self.failure

    def acknowledged(self):
        return self.history.count - self.first_count

    def defragment(self):
        self.spawn(call, self.port, "maintenance/defragment")

    def spawn(self, work, *arguments):
        def run():
            try:
                work(*arguments)
            except NoAnswer:
                pass
            except (LookupError, ValueError) as e:
                self.failure = e

        self.threads.append(threading.Thread(target=run, daemon=True))
        self.threads[-1].start()

    def write(self, keys, dice):
        with contextlib.closing(Client(self.port)) as client:
            while not self.is_over.is_set():
                try:
                    self.history.write(client, dice.choice(keys), draw_value(dice))
                except NoAnswer:
                    self.is_over.wait(RETRY_SECONDS)


def draw_value(dice):
    """A unique value, of which half can be compressed, or `None` for a deletion."""
    if dice.random() < DELETE_SHARE:
        return None
    [size] = dice.choices(list(VALUE_BYTES), VALUE_BYTES.values())
    return encoded(dice.randbytes(size // 2).ljust(size))


def described(write):
    return f"{write.value[:8]}... of revision {write.revision}" if write and write.value is not None else "absent"


def encoded(data):
    return base64.b64encode(data).decode()
