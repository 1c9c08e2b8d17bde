"""A machine on loopback: a folder, four ports, and a product under the names etcd, etcdctl and etcdutl.

Commands run in the machine's folder, so the procedures name its data directory `data`, and shared files as `../NAME`.
"""

import dataclasses
import http.client
import json
import os
import pathlib
import re
import shutil
import ssl
import subprocess
from typing import Any

from members import Broken

COMMAND_SECONDS = 60
CLIENT_VARIABLES = {"ETCDCTL_CACERT": "../pki/ca.crt", "ETCDCTL_CERT": "../pki/node.crt",
                    "ETCDCTL_KEY": "../pki/node.key"}
# What a request to a member that is down, or has no quorum, ends with.
REQUEST_ERRORS = (OSError, http.client.HTTPException)


@dataclasses.dataclass(frozen=True)
class Product:
    """Lockstep or etcd. `programs` is a folder that has the three names."""

    name: str
    programs: pathlib.Path

    @property
    def is_etcd(self) -> bool:
        return self.name == "etcd"


ORACLES = pathlib.Path(os.environ.get("LOCKSTEP_ORACLES") or pathlib.Path.home() / ".cache/lockstep-oracles")
ETCD = Product("etcd", ORACLES.resolve() / "3.7.5")


class Machine:
    def __init__(self, product: Product, folder: pathlib.Path, ports: list[int]) -> None:
        self.product = product
        self.folder = folder
        self.name = folder.name
        self.client_port, _, self.http_port, _ = ports
        self.client_url, self.peer_url, self.http_url, self.metrics_url = (f"https://127.0.0.1:{it}" for it in ports)
        self.gateway_port = self.client_port
        self.log = folder / "etcd.log"
        self.process: subprocess.Popen[bytes] | None = None
        (folder / "data").mkdir(mode=0o700, parents=True)
        self.trust("pki")

    def trust(self, pki: str) -> None:
        """Selects the folder with the certificates of the next start, and of requests to this machine."""
        self.pki = f"../{pki}"
        self.tls = ssl.create_default_context(cafile=self.folder / self.pki / "ca.crt")
        self.tls.load_cert_chain(self.folder / self.pki / "node.crt", self.folder / self.pki / "node.key")

    def usual_flags(self) -> dict[str, str]:
        """The name, directory, URLs and certificates, which all vendors set."""
        tls = {"cert-file": f"{self.pki}/node.crt", "key-file": f"{self.pki}/node.key",
               "trusted-ca-file": f"{self.pki}/ca.crt", "client-cert-auth": "true"}
        return {
            "name": self.name, "data-dir": "data", "listen-client-urls": self.client_url,
            "advertise-client-urls": self.client_url, "listen-peer-urls": self.peer_url,
            "initial-advertise-peer-urls": self.peer_url, **tls, **{f"peer-{name}": it for name, it in tls.items()}}

    def start(self, flags: dict[str, str], variables: dict[str, str] | None = None) -> None:
        """Starts the member. `variables` has settings by the names of their flags, and becomes its environment."""
        assert self.process is None, f"{self.name} runs already"
        if self.product.is_etcd:
            # Only OpenShift's fork of etcd has this flag.
            flags = {name: value for name, value in flags.items() if name != "force-new-cluster-bump-amount"}
        env = {f"ETCD_{name.upper().replace('-', '_')}": value for name, value in (variables or {}).items()}
        command = ["etcd", *(f"--{name}={value}" for name, value in flags.items())]
        self.gateway_port = self.http_port if "listen-client-http-urls" in flags else self.client_port
        self.note(" ".join([*map("=".join, env.items()), *command]))
        self.log_start = self.log.stat().st_size
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(command, cwd=self.folder, env={"PATH": str(self.product.programs), **env},
                                            stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def stop(self) -> None:
        """Ends the member in order."""
        self.note("SIGTERM")
        self.process.terminate()
        try:
            self.process.wait(COMMAND_SECONDS)
        except subprocess.TimeoutExpired:
            raise Broken(f"{self.name} does not stop: {self.last_line()}") from None
        self.process = None

    def kill(self) -> None:
        if self.process:
            self.note("SIGKILL")
            self.process.kill()
            self.process.wait()
            self.process = None

    def check_running(self) -> None:
        if self.process and self.process.poll() is not None:
            raise Broken(f"{self.name} exits with {self.process.returncode}: {self.last_line()}")

    def wipe(self) -> None:
        """Leaves the data directory empty, as on a new machine."""
        shutil.rmtree(self.folder / "data")
        (self.folder / "data").mkdir(mode=0o700)

    def run(self, line: str, variables: dict[str, str] | None = None) -> str:
        """Runs a line of a shell script, which must succeed. Returns its output."""
        if self.product.is_etcd:
            # Since etcd 3.6, only etcdutl restores.
            line = re.sub(r"^etcdctl .*?(?=snapshot restore)", "etcdutl ", line)
        self.note(line)
        env = {"PATH": f"{self.product.programs}:{os.environ['PATH']}", **(variables or {})}
        command = ["timeout", str(COMMAND_SECONDS), "bash", "-eo", "pipefail", "-c", line]
        done = subprocess.run(command, cwd=self.folder, env=env, stdin=subprocess.DEVNULL, capture_output=True,
                              text=True, check=False)
        if done.returncode:
            error = done.stderr.rstrip().rpartition("\n")[2]
            raise Broken(f"`{line}` exits with {done.returncode} on {self.name}: {error}")
        return done.stdout

    def etcdctl(self, words: str) -> str:
        """Runs etcdctl with this machine's member as its endpoint."""
        return self.run(f"etcdctl {words}", {**CLIENT_VARIABLES, "ETCDCTL_ENDPOINTS": self.client_url})

    def connect(self, timeout: float | None) -> http.client.HTTPSConnection:
        return http.client.HTTPSConnection("127.0.0.1", self.gateway_port, timeout=timeout, context=self.tls)

    def call(self, method: str, timeout: float = 10, **request: Any) -> dict[str, Any]:
        """Sends one request to the JSON gateway."""
        connection = self.connect(timeout)
        try:
            return json.load(post(connection, method, request))
        finally:
            connection.close()

    def note(self, text: str) -> None:
        """Adds a step of the procedure to the member's log."""
        with self.log.open("a") as log:
            log.write(f"$ {text}\n")

    def output(self) -> str:
        """The member's log since its last start."""
        lines = self.log.read_bytes()[self.log_start:].decode(errors="replace").splitlines(keepends=True)
        return "".join(line for line in lines if not line.startswith("$ "))

    def last_line(self) -> str:
        return self.output().rstrip().rpartition("\n")[2]


def post(connection: http.client.HTTPSConnection, method: str, request: dict[str, Any]) -> http.client.HTTPResponse:
    connection.request("POST", f"/v3/{method}", json.dumps(request).encode())
    response = connection.getresponse()
    if response.status != 200:
        raise http.client.HTTPException(f"{method}: {response.read().decode(errors='replace')}")
    return response


def peer_list(machines: list[Machine]) -> str:
    """The value of `--initial-cluster`."""
    return ",".join(f"{it.name}={it.peer_url}" for it in machines)


def make_certificates(folder: pathlib.Path) -> None:
    """Writes a new CA, and one certificate for servers, peers and clients on loopback."""
    folder.mkdir()
    request = "openssl req -x509 -days 365 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256"
    node = ("-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1 "
            "-addext extendedKeyUsage=serverAuth,clientAuth")
    for name, more in [("ca", "-addext keyUsage=keyCertSign"), ("node", node)]:
        command = f"{request} -subj /CN={name} -keyout {name}.key -out {name}.crt {more}"
        subprocess.run(command.split(), cwd=folder, capture_output=True, check=True)
