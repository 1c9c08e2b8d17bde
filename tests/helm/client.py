"""A client of the members' JSON gateway, and a writer that notes what was acknowledged."""

import base64
import dataclasses
import http.client
import itertools
import json
import ssl
import threading
import time
from collections.abc import Callable

PREFIX = "written/"
# A member that ends may leave a request without an answer.
TIMEOUT_SECONDS = 2


@dataclasses.dataclass
class Client:
    tls: ssl.SSLContext | None = None
    password: str | None = None
    tokens: dict[str, str] = dataclasses.field(default_factory=dict)

    def call(self, address: str, path: str, body: dict, timeout: float = 10) -> dict:
        if self.password and address not in self.tokens:
            login = {"name": "root", "password": self.password}
            self.tokens[address] = self.post(address, "auth/authenticate", login, 10)["token"]
        return self.post(address, path, body, timeout)

    def post(self, address: str, path: str, body: dict, timeout: float) -> dict:
        connection = http.client.HTTPConnection(address, 2379, timeout=timeout)
        headers = {"Authorization": self.tokens[address]} if address in self.tokens else {}
        try:
            if self.tls:
                connection.connect()
                connection.sock = self.tls.wrap_socket(connection.sock, server_hostname="lockstep")
            connection.request("POST", f"/v3/{path}", json.dumps(body), headers)
            response = connection.getresponse()
            answer = response.read()
        except http.client.HTTPException as error:
            raise OSError(error) from error
        finally:
            connection.close()
        if response.status == http.client.UNAUTHORIZED:
            self.tokens.pop(address, None)
        assert response.status == http.client.OK, f"{path} at {address}: {answer.decode()}"
        return json.loads(answer)

    def members(self, address: str) -> list[dict]:
        return self.call(address, "cluster/member/list", {"linearizable": True})["members"]

    def keys(self, address: str) -> set[str]:
        everything = {"key": encode(PREFIX), "range_end": encode(PREFIX + "~"), "keys_only": True}
        found = self.call(address, "kv/range", everything).get("kvs", [])
        return {base64.b64decode(kv["key"]).decode() for kv in found}


class Writer:
    """Writes new keys, up to 5 a second, to the members that the service has."""

    def __init__(self, client: Client, addresses: Callable[[], list[str]]) -> None:
        self.client, self.addresses = client, addresses
        self.acknowledged: list[str] = []
        self.last, self.longest = time.monotonic(), 0.0
        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self.write, daemon=True)
        self.thread.start()

    def write(self) -> None:
        for number in itertools.count():
            if self.stopped.wait(0.2):
                return
            key = f"{PREFIX}{time.time_ns()}"
            if addresses := self.addresses():
                address = addresses[number % len(addresses)]
                try:
                    self.client.call(address, "kv/put", {"key": encode(key)}, TIMEOUT_SECONDS)
                except (AssertionError, OSError):
                    continue
                self.acknowledged.append(key)
                self.longest, self.last = max(self.longest, time.monotonic() - self.last), time.monotonic()

    def take_longest_pause(self) -> float:
        """The longest time without an acknowledgement since the last call."""
        longest, self.longest = max(self.longest, time.monotonic() - self.last), 0.0
        return longest

    def stop(self) -> None:
        self.stopped.set()
        self.thread.join()


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()
