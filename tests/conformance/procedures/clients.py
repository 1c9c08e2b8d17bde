"""The writer and the watchers that live through a scenario, and what they must find after each procedure.

The writer puts each key once, and numbers the keys. So a state of the store is a map from numbers to revisions.
"""

import base64
import contextlib
import dataclasses
import enum
import json
import threading
from collections.abc import Callable, Iterator

from machine import REQUEST_ERRORS, Machine, post

KEYS = {"key": base64.b64encode(b"app/").decode(), "range_end": base64.b64encode(b"app0").decode()}
# A faster writer would take most of the CPU time of a scenario.
PAUSE_SECONDS = 0.2
WRITE_TIMEOUT_SECONDS = 2


class Fault(enum.Enum):
    LOST_WRITE = "acknowledged writes are lost"
    UNDONE_RESTORE = "writes from after the backup are back"
    LOWER_REVISION = "the revision has gone back"
    SILENT_GAP = "a watcher differs from the store, and got no error"
    NEEDLESS_CANCEL = "a watcher that has missed nothing is cancelled"


Report = Callable[[Fault, str], None]


@dataclasses.dataclass
class State:
    revision: int
    keys: dict[int, int]

    @staticmethod
    def of(machine: Machine) -> "State":
        """Makes a linearizable read."""
        answer = machine.call("kv/range", **KEYS)
        return State(int(answer["header"]["revision"]), dict(map(numbered, answer.get("kvs", []))))


def numbered(kv: dict[str, str]) -> tuple[int, int]:
    return int(base64.b64decode(kv["key"]).removeprefix(b"app/")), int(kv["mod_revision"])


class Client(threading.Thread):
    """Uses the first of the cluster's current members that answers."""

    def __init__(self, members: list[Machine], report: Report) -> None:
        super().__init__(daemon=True)
        self.members = members
        self.report = report
        self.is_over = threading.Event()

    def run(self) -> None:
        while not self.is_over.wait(PAUSE_SECONDS):
            for machine in list(self.members):
                # It may have left the cluster during the attempt at the one before.
                if machine in self.members:
                    with contextlib.suppress(*REQUEST_ERRORS):
                        self.use(machine)

    def use(self, machine: Machine) -> None:
        """Works at this member until a request fails."""
        raise NotImplementedError


class Writer(Client):
    def __init__(self, members: list[Machine], report: Report) -> None:
        super().__init__(members, report)
        # Held while a write is under way.
        self.paused = threading.Lock()
        # The number of writes that were begun, which is the number of the next key.
        self.sent = 0
        self.acknowledged: dict[int, int] = {}
        self.revision = 0
        self.may_be_lost: set[int] = set()
        self.must_be_lost: set[int] = set()

    def use(self, machine: Machine) -> None:
        with contextlib.closing(machine.connect(WRITE_TIMEOUT_SECONDS)) as connection:
            connection.connect()
            while not self.is_over.wait(PAUSE_SECONDS):
                with self.paused:
                    number = self.sent
                    self.sent += 1
                    key = base64.b64encode(b"app/%d" % number).decode()
                    answer = json.load(post(connection, "kv/put", {"key": key}))
                    revision = int(answer["header"]["revision"])
                    if revision <= self.revision:
                        self.report(Fault.LOWER_REVISION, f"from {self.revision} to {revision}")
                    self.acknowledged[number] = self.revision = revision

    def check(self, state: State) -> None:
        kept = {number: it for number, it in self.acknowledged.items() if number not in self.may_be_lost}
        if lost := [number for number, revision in kept.items() if state.keys.get(number) != revision]:
            self.report(Fault.LOST_WRITE, f"{len(lost)} of {len(kept)}, from app/{lost[0]} on")
            self.may_be_lost.update(lost)
        if back := self.must_be_lost & state.keys.keys():
            self.report(Fault.UNDONE_RESTORE, f"{len(back)}, from app/{min(back)} on")
            self.must_be_lost -= back


class Watcher(Client):
    """Keeps a cache, as an informer does: it resumes after its last event, and lists the keys again if it is cancelled.

    A watcher that `sleeps` does not resume until `sleeps` is cleared, so it misses whole recoveries.
    """

    def __init__(self, members: list[Machine], report: Report, sleeps: bool) -> None:
        super().__init__(members, report)
        self.name = "the watcher that slept" if sleeps else "the watcher"
        self.sleeps = sleeps
        self.cache: State | None = None
        self.is_cancelled = False
        # Whether a procedure has compacted since the last check.
        self.may_be_cancelled = False

    def use(self, machine: Machine) -> None:
        if self.cache and self.sleeps:
            return
        if not self.cache or self.is_cancelled:
            self.list_keys(machine)
        for response in self.watch(machine):
            if response.get("canceled"):
                self.is_cancelled = True
                return
            for number, revision in (numbered(event["kv"]) for event in response.get("events", [])):
                self.cache = State(revision, {**self.cache.keys, number: revision})

    def list_keys(self, machine: Machine) -> None:
        state = State.of(machine)
        if self.is_cancelled and not self.may_be_cancelled and self.cache.keys.items() <= state.keys.items():
            self.report(Fault.NEEDLESS_CANCEL, f"{self.name}, after revision {self.cache.revision}")
        self.cache = state
        self.is_cancelled = False

    def watch(self, machine: Machine) -> Iterator[dict]:
        with contextlib.closing(machine.connect(None)) as connection:
            request = {"create_request": {**KEYS, "start_revision": self.cache.revision + 1}}
            for line in post(connection, "watch", request):
                # A member that stops sends an error, and one that is killed may leave half a line.
                if not line.endswith(b"\n") or not (response := json.loads(line).get("result")):
                    return
                yield response

    def check(self, cache: State, state: State) -> None:
        missed = state.keys.items() - cache.keys.items()
        stale = cache.keys.items() - state.keys.items()
        if missed or stale:
            self.report(Fault.SILENT_GAP, f"{self.name} lacks {len(missed)} events, and has {len(stale)} that are lost")
        self.may_be_cancelled = False
