"""A client of kube-apiserver, for the checks that send too many requests to start a kubectl for each."""

import base64
import http.client
import json
import re
import ssl
import threading
import time
from collections.abc import Iterator

from control_plane import ADDRESS, Broken, Kubeadm


class ApiError(Broken):
    """A request was refused, or has got no answer. In that case, `status` is `None`."""

    def __init__(self, status: int | None, text: str) -> None:
        super().__init__(text)
        self.status = status


class Api:
    def __init__(self, files: Kubeadm) -> None:
        self.context = admin_context(files)
        self.of_thread = threading.local()

    def __call__(self, method: str, path: str, body: object = None) -> dict:
        # kube-apiserver answers with 429 while it fills a cache.
        for _ in range(30):
            try:
                return self.request(method, path, body)
            except ApiError as error:
                if error.status != 429:
                    raise
            time.sleep(1)
        return self.request(method, path, body)

    def request(self, method: str, path: str, body: object) -> dict:
        # kube-apiserver closes a connection that has been idle for 90 s.
        if time.monotonic() > getattr(self.of_thread, "reconnect_at", 0):
            self.of_thread.connection = self.connect()
            self.of_thread.reconnect_at = time.monotonic() + 30
        connection = self.of_thread.connection
        form = "application/merge-patch+json" if method == "PATCH" else "application/json"
        try:
            connection.request(method, path, None if body is None else json.dumps(body), {"Content-Type": form})
            answer = connection.getresponse()
            text = answer.read().decode()
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            raise ApiError(None, f"{method} {path}: {error!r}") from error
        if answer.status >= 300:
            raise ApiError(answer.status, f"{method} {path}: {answer.status} {text}")
        return json.loads(text)

    def find(self, path: str) -> dict | None:
        try:
            return self("GET", path)
        except ApiError as error:
            if error.status != 404:
                raise
            return None

    def items(self, path: str) -> list[dict]:
        """The objects of a collection. A resource that is not defined has none."""
        return (self.find(path) or {}).get("items") or []

    def answers(self, path: str) -> bool:
        try:
            self("GET", path)
        except ApiError:
            return False
        return True

    def watch(self, path: str) -> Iterator[dict]:
        """An event for each present object, and for each change until the watch ends."""
        connection = self.connect()
        try:
            connection.request("GET", f"{path}?watch=1&timeoutSeconds=50")
            yield from (event for event in map(json.loads, connection.getresponse()) if "type" in event)
        except (OSError, ValueError, http.client.HTTPException) as error:
            raise ApiError(None, f"watch of {path}: {error!r}") from error
        finally:
            connection.close()

    def connect(self) -> http.client.HTTPSConnection:
        return http.client.HTTPSConnection(ADDRESS, 6443, context=self.context, timeout=90)


def admin_context(files: Kubeadm) -> ssl.SSLContext:
    identity = files.folder / "super-admin.pem"
    parts = re.findall(r"client-(?:certificate|key)-data: (\S+)", files.kubeconfig.read_text())
    identity.write_bytes(b"".join(map(base64.b64decode, parts)))
    context = ssl.create_default_context(cafile=files.folder / "pki/ca.crt")
    context.load_cert_chain(identity)
    return context


def collection(version: str, resource: str, namespace: str = "") -> str:
    """The path of a resource, such as `apps/v1` and `deployments`."""
    return f"/{'apis' if '/' in version else 'api'}/{version}{namespace and f'/namespaces/{namespace}'}/{resource}"
