"""The network of the pods, and its DNS. It exists only in the test's network namespace, which routes between them."""

import contextlib
import itertools
import pathlib
import socket
import struct
import threading
import time
from collections.abc import Iterator

from commands import run

# The addresses are from the range for benchmarks.
GATEWAY = "198.18.0.1"
DOMAIN = "cluster.local"
NUMBERS = itertools.count(2)
TYPE_A, NO_SUCH_NAME = 1, 3
CACHE_SECONDS = 30


def prepare() -> None:
    run("mount", "-t", "tmpfs", "run", "/run")  # for the files of `ip netns`
    run("ip", "link", "set", "lo", "up")
    run("ip", "address", "add", f"{GATEWAY}/32", "dev", "lo")
    pathlib.Path("/proc/sys/net/ipv4/ip_forward").write_text("1")


class Sandbox:
    """The network namespace of a pod. Each has an address that was never used before."""

    def __init__(self) -> None:
        number = next(NUMBERS)
        self.name, self.address = f"pod{number}", f"198.18.{number // 256}.{number % 256}"
        self.path = f"/run/netns/{self.name}"
        run("ip", "netns", "add", self.name)
        run("ip", "-batch", "-", stdin=f"""link add {self.name} type veth peer name eth0 netns {self.name}
            link set {self.name} up
            route add {self.address} dev {self.name}""")
        run("ip", "-netns", self.name, "-batch", "-", stdin=f"""link set lo up
            link set eth0 up
            address add {self.address}/32 dev eth0
            route add default via {GATEWAY} dev eth0 onlink""")

    def remove(self) -> None:
        run("ip", "link", "delete", self.name)
        run("ip", "netns", "delete", self.name)


@contextlib.contextmanager
def cut(one: Sandbox, other: Sandbox) -> Iterator[None]:
    """Drops the packets between two pods."""
    rules = [["from", a.address, "to", b.address, "blackhole"] for a, b in [(one, other), (other, one)]]
    for rule in rules:
        run("ip", "rule", "add", *rule)
    try:
        yield
    finally:
        for rule in rules:
            run("ip", "rule", "delete", *rule)


def resolv_conf(namespace: str) -> str:
    return f"nameserver {GATEWAY}\nsearch {namespace}.svc.{DOMAIN} svc.{DOMAIN} {DOMAIN}\noptions ndots:5\n"


class Dns:
    """Answers from the EndpointSlices, without reverse records. It caches each answer, including a negative one. As
    there is no kube-proxy, the name of each service has the addresses of its ready pods."""

    def __init__(self) -> None:
        self.names: dict[str, list[str]] = {}
        self.cache: dict[str, tuple[float, list[str]]] = {}
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.socket.bind((GATEWAY, 53))
        threading.Thread(target=self.serve, daemon=True).start()

    def update(self, slices: list[dict]) -> None:
        names: dict[str, list[str]] = {}
        for piece in slices:
            metadata = piece["metadata"]
            service = f"{metadata['labels']['kubernetes.io/service-name']}.{metadata['namespace']}.svc.{DOMAIN}"
            for endpoint in piece["endpoints"] or []:
                if endpoint["conditions"]["ready"]:
                    names.setdefault(service, []).extend(endpoint["addresses"])
                    if "hostname" in endpoint:
                        names.setdefault(f"{endpoint['hostname']}.{service}", []).extend(endpoint["addresses"])
        self.names = names

    def serve(self) -> None:
        while True:
            query, client = self.socket.recvfrom(512)
            try:
                self.socket.sendto(self.answer(query), client)
            except OSError:
                continue  # the pod is gone

    def answer(self, query: bytes) -> bytes:
        labels, at = [], 12
        while length := query[at]:
            labels.append(query[at + 1:at + 1 + length].decode().lower())
            at += 1 + length
        name = ".".join(labels)
        if name not in self.cache or self.cache[name][0] < time.monotonic():
            self.cache[name] = time.monotonic() + CACHE_SECONDS, self.names.get(name, [])
        known = self.cache[name][1]
        addresses = known if struct.unpack_from("!H", query, at + 1)[0] == TYPE_A else []
        head = query[:2] + struct.pack("!5H", 0x8580 | (0 if known else NO_SUCH_NAME), 1, len(addresses), 0, 0)
        record = struct.pack("!3HIH", 0xC00C, TYPE_A, 1, 5, 4)  # the question's name, for 5 s
        return head + query[12:at + 5] + b"".join(record + socket.inet_aton(address) for address in addresses)
