"""An S3 server in the test's network: SeaweedFS, with the bucket `backups`."""

import contextlib
import json
import pathlib
import subprocess
import urllib.request
from collections.abc import Iterator

from commands import eventually
from network import GATEWAY

KEY, SECRET = "test-key", "test-secret"
S3_PORT, FILER_PORT = 8333, 8888


@contextlib.contextmanager
def serve(weed: pathlib.Path, folder: pathlib.Path, logs: pathlib.Path) -> Iterator[dict[str, str]]:
    """Yields the variables of a client."""
    folder.mkdir()
    identity = {"name": "test", "credentials": [{"accessKey": KEY, "secretKey": SECRET}], "actions": ["Admin"]}
    (folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
    flags = ["-dir=.", f"-ip={GATEWAY}", "-s3", "-s3.config=s3.json", f"-s3.port={S3_PORT}", "-s3.port.iceberg=0",
             "-s3.localSocket=s3.sock", f"-filer.port={FILER_PORT}", "-filer.localSocket=filer.sock",
             "-master.telemetry=false", "-master.peers=none", "-master.volumeSizeLimitMB=256", "-volume.max=64"]
    with open(logs / "seaweedfs.log", "wb") as log:
        server = subprocess.Popen([weed, "-logtostderr", "server", *flags], cwd=folder, env={}, stdout=log, stderr=log)
    try:
        endpoint = f"http://{GATEWAY}:{S3_PORT}"
        eventually(lambda: urllib.request.urlopen(f"{endpoint}/healthz", timeout=10).close())
        # The filer makes a bucket of each folder in /buckets.
        make = urllib.request.Request(f"http://{GATEWAY}:{FILER_PORT}/buckets/backups/", method="POST")
        urllib.request.urlopen(make, timeout=10).close()
        yield {"AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET, "AWS_ENDPOINT_URL_S3": endpoint}
    finally:
        server.kill()
        server.wait()
