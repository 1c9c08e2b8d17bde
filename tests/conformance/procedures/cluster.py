"""Three machines with their clients: the steps that several procedures share, and the check after each procedure."""

import contextlib
import dataclasses
import json
import pathlib
import re
import time
from collections.abc import Callable, Iterator
from typing import TypeVar

from clients import Fault, State, Watcher, Writer
from machine import REQUEST_ERRORS, Machine, Product, make_certificates
from members import Broken, reserved

PORTS_EACH = 4
WAIT_SECONDS = 60
POLL_SECONDS = 0.2
# The pause before a refused command is repeated.
RETRY_SECONDS = 1
WRITES_BETWEEN_STEPS = 3

T = TypeVar("T")
# Starts a machine's member as a vendor does, with these members in `--initial-cluster`, and this cluster state.
Start = Callable[[Machine, list[Machine], str], None]


@dataclasses.dataclass(frozen=True)
class RecoveryPoint:
    """A state to which a procedure returns, by the numbers of the writer's keys."""

    has_all_below: int
    has_none_from: int


class Cluster:
    def __init__(self, machines: list[Machine]) -> None:
        self.machines = machines
        # The machines that the cluster should list. Its clients use only these.
        self.members: list[Machine] = []
        self.faults: list[tuple[Fault, str]] = []
        self.writer = Writer(self.members, self.report)
        self.watchers = [Watcher(self.members, self.report, sleeps) for sleeps in (False, True)]

    def report(self, fault: Fault, details: str) -> None:
        self.faults.append((fault, details))

    def bootstrap(self, start: Start, size: int) -> None:
        self.members += self.machines[:size]
        for machine in self.members:
            start(machine, self.members, "new")
        self.wait_until_served()
        for client in [self.writer, *self.watchers]:
            client.start()
        self.until("the watchers list the keys", lambda: all(watcher.cache for watcher in self.watchers))
        self.back_up()

    def resize(self, start: Start, size: int) -> None:
        """Gives the cluster the size that the next procedure needs."""
        for machine in self.members[size:]:
            self.remove(machine)
            machine.kill()
            machine.wipe()
        for machine in self.machines[len(self.members):size]:
            self.join_as_learner(machine, start)
            # The manager of two nodes has left its force in the first member's settings.
            self.members[0].stop()
            start(self.members[0], self.members, "existing")
        self.wait_until_served()

    def back_up(self) -> None:
        """Saves `../backup.db`, and then lets the cluster go on."""
        machine = self.members[0]
        self.wait_for_writes()
        has_all_below = self.position(machine)
        machine.etcdctl("snapshot save ../backup.db")
        self.backup = RecoveryPoint(has_all_below, self.writer.sent)
        self.wait_for_writes()

    def position(self, machine: Machine) -> int:
        """Returns a number below which this member has applied all acknowledged keys."""
        settled = self.writer.sent - 1
        self.until(f"{machine.name} answers a read", lambda: State.of(machine))
        return settled

    def lose_majority(self) -> Machine:
        """Kills all members but the first, which it returns. The last writes may not have reached that survivor."""
        survivor, *lost = self.members
        position = self.position(survivor)
        for machine in lost:
            machine.kill()
        del self.members[1:]
        self.writer.may_be_lost.update(range(position, self.writer.sent))
        return survivor

    def return_to(self, point: RecoveryPoint) -> None:
        """Declares that the writes since this point are given up. The cluster must have no quorum."""
        self.writer.may_be_lost.update(range(point.has_all_below, self.writer.sent))
        self.writer.must_be_lost.update(range(point.has_none_from, self.writer.sent - 1))

    def expect_compaction(self) -> None:
        for watcher in self.watchers:
            watcher.may_be_cancelled = True

    def listed_id(self, machine: Machine) -> str | None:
        """The ID under which the first member lists this machine."""
        rows = [line.split(", ") for line in self.members[0].etcdctl("member list").splitlines()]
        return next((row[0] for row in rows if row[3] == machine.peer_url), None)

    def raft_index(self) -> int:
        statuses = [json.loads(it.etcdctl("endpoint status -w json"))[0]["Status"] for it in self.members]
        return max(status["raftIndex"] for status in statuses)

    def remove(self, machine: Machine) -> None:
        if machine in self.members:
            self.members.remove(machine)
        self.change(f"member remove {self.listed_id(machine)}", "member not found")

    def add(self, machine: Machine, flags: str = "") -> None:
        self.change(f"member add {machine.name} --peer-urls={machine.peer_url} {flags}", "Peer URLs already exists")
        self.members.append(machine)

    def join_as_learner(self, machine: Machine, start: Start) -> None:
        self.add(machine, "--learner")
        start(machine, self.members, "existing")
        self.change(f"member promote {self.listed_id(machine)}", "can only promote a learner member$")
        self.wait_until_served()

    def change(self, words: str, if_repeated: str) -> None:
        """Changes the membership. All vendors repeat that while it is refused, as it is for 5 s after a member's start.

        `if_repeated` matches the error after an attempt that has timed out, but has taken effect.
        """
        def attempt() -> bool:
            try:
                self.members[0].etcdctl(words)
            except Broken as error:
                if not re.search(if_repeated, str(error)):
                    raise
            return True

        self.until(f"`etcdctl {words}` succeeds", attempt, RETRY_SECONDS)

    def wait_until_served(self) -> None:
        for machine in self.members:
            self.until(f"{machine.name} serves", lambda it=machine: State.of(it))

    def wait_until_leaderless(self, machine: Machine) -> None:
        self.until(f"{machine.name} reports that it has no leader",
                   lambda: "no leader" in machine.etcdctl("endpoint status -w json"), RETRY_SECONDS)

    def wait_for_writes(self, count: int = WRITES_BETWEEN_STEPS) -> None:
        goal = len(self.writer.acknowledged) + count
        self.until("writes succeed", lambda: len(self.writer.acknowledged) >= goal)

    def until(self, what: str, condition: Callable[[], T], pause: float = POLL_SECONDS) -> T:
        """Waits for a true result. Fails at once if a member has exited that should run."""
        deadline = time.monotonic() + WAIT_SECONDS
        error = ""
        while time.monotonic() < deadline:
            try:
                if result := condition():
                    return result
            except (Broken, *REQUEST_ERRORS) as raised:
                error = f": {raised}"
            for machine in self.members:
                machine.check_running()
            time.sleep(pause)
        raise Broken(f"waited {WAIT_SECONDS} s until {what}{error}")

    def check(self) -> None:
        """Compares each member and the watchers with what the writer was told."""
        self.wait_until_served()
        self.wait_for_writes()
        with self.writer.paused:
            expected = sorted((it.name, [it.peer_url], False) for it in self.members)
            for machine in self.members:
                self.until(f"{machine.name} lists {expected}", lambda it=machine: members_at(it) == expected)
                self.writer.check(self.until(f"{machine.name} answers a read", lambda it=machine: State.of(it)))
            for watcher in self.watchers:
                if not watcher.sleeps:
                    watcher.check(*self.until(f"{watcher.name} catches up", lambda it=watcher: self.caught_up(it)))

    def caught_up(self, watcher: Watcher) -> tuple[State, State] | None:
        """Returns the watcher's cache and the store, once the store has no event left for that watcher."""
        cache = watcher.cache
        state = State.of(self.members[0])
        return (cache, state) if cache.revision >= state.revision else None

    def finish(self) -> None:
        for watcher in self.watchers:
            watcher.sleeps = False
        self.check()


def members_at(machine: Machine) -> list[tuple[str, list[str], bool]]:
    listed = machine.call("cluster/member/list", linearizable=True)["members"]
    return sorted((it.get("name", ""), it["peerURLs"], it.get("isLearner", False)) for it in listed)


@contextlib.contextmanager
def three_machines(product: Product, folder: pathlib.Path) -> Iterator[Cluster]:
    make_certificates(folder / "pki")
    with reserved(3 * PORTS_EACH) as ports:
        cluster = Cluster([Machine(product, folder / f"m{n + 1}", ports[n::3]) for n in range(3)])
        try:
            yield cluster
        finally:
            for client in [cluster.writer, *cluster.watchers]:
                client.is_over.set()
            # The ports may soon belong to another scenario.
            cluster.members.clear()
            for machine in cluster.machines:
                machine.kill()
