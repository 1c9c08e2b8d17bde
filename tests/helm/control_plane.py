"""A control plane with six nodes in three zones. The nodes are only objects: `kubelet.py` runs their pods."""

import http.client
import json
import os
import pathlib
import secrets
import ssl
import subprocess

from commands import eventually, run
from network import GATEWAY

PROGRAMS = ["helm", "kubectl", "kube-apiserver", "kube-controller-manager", "kube-scheduler"]
ZONES = {f"node-{number}": f"zone-{number // 2}" for number in range(6)}
PORT = 6443


class ControlPlane:
    def __init__(self, folder: pathlib.Path, etcd: pathlib.Path, logs: pathlib.Path) -> None:
        folder.mkdir()
        self.logs, self.token = logs, secrets.token_hex()
        cert, key, config = folder / "tls.crt", folder / "tls.key", folder / "kubeconfig"
        run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=kubernetes", "-addext",
            f"subjectAltName=IP:{GATEWAY}", "-out", cert, "-keyout", key)
        self.ca = cert.read_text()
        self.tls = ssl.create_default_context(cafile=cert)
        (folder / "tokens").write_text(f"{self.token},admin,admin,system:masters\n")
        config.touch(0o600)
        config.write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{"name": "test", "cluster": {"server": f"https://{GATEWAY}:{PORT}",
                                                      "certificate-authority": str(cert)}}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        }))
        os.environ["KUBECONFIG"] = str(config)

        self.start(etcd, f"--data-dir={folder}/etcd", "--unsafe-no-fsync", "--listen-client-urls=http://127.0.0.1:2379",
                   "--listen-peer-urls=http://127.0.0.1:2380", "--advertise-client-urls=http://127.0.0.1:2379")
        self.start("kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", f"--bind-address={GATEWAY}",
                   f"--advertise-address={GATEWAY}", f"--secure-port={PORT}", f"--tls-cert-file={cert}",
                   f"--tls-private-key-file={key}", f"--token-auth-file={folder}/tokens", "--authorization-mode=RBAC",
                   f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}",
                   "--service-account-issuer=test", "--service-cluster-ip-range=198.19.0.0/24",
                   "--disable-admission-plugins=TaintNodesByCondition")
        eventually(lambda: self.call("GET", "/api/v1/namespaces/default"), 120)
        common = [f"--kubeconfig={config}", "--leader-elect=false", "--secure-port=0"]
        self.start("kube-controller-manager", *common, "--controllers=*,-node-lifecycle-controller",
                   f"--flex-volume-plugin-dir={folder}/plugins")
        self.start("kube-scheduler", *common)
        for name, zone in ZONES.items():
            labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone}
            status = {"capacity": {"cpu": "16", "memory": "64Gi", "pods": "100"},
                      "conditions": [{"type": "Ready", "status": "True"}]}
            self.call("POST", "/api/v1/nodes", {"metadata": {"name": name, "labels": labels}, "status": status})
        eventually(lambda: self.call("GET", "/api/v1/namespaces/default/serviceaccounts/default"), 120)

    def start(self, program: str | pathlib.Path, *flags: str) -> None:
        with open(self.logs / f"{pathlib.Path(program).name}.log", "wb") as log:
            subprocess.Popen([program, *flags], stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def call(self, method: str, path: str, body: dict | None = None, allowed: tuple[int, ...] = ()) -> dict:
        """Returns the answer of the API server, or nothing if its status is one of the `allowed` errors."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        connection = http.client.HTTPSConnection(GATEWAY, PORT, context=self.tls, timeout=30)
        try:
            connection.request(method, path, body and json.dumps(body),
                               {"Authorization": f"Bearer {self.token}", "Content-Type": kind})
            response = connection.getresponse()
            answer = response.read()
        finally:
            connection.close()
        if response.status in allowed:
            return {}
        assert response.status < 300, f"{method} {path}: {answer.decode()}"
        return json.loads(answer)
