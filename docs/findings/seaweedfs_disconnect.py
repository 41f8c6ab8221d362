"""Shows that SeaweedFS reports existing objects as missing when other clients disconnect, without Splitbrain.

Usage: python3 seaweedfs_disconnect.py PATH_OF_WEED [control]

It needs botocore, and starts one server on loopback. With `control`, all clients wait for their responses.
"""

import os
import subprocess
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from itertools import cycle

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

S3_PORT = 19214
SECONDS = 30
UNREAD_PATHS = [f"/other/{number}" for number in range(20)]
SERVER_ENVIRONMENT = {"PATH": os.environ["PATH"], "AWS_ACCESS_KEY_ID": "example", "AWS_SECRET_ACCESS_KEY": "example"}
VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"


def send(method: str, path: str, body: bytes | None = None, timeout_seconds: float = 30) -> int | None:
    """Returns the status, or None without a response."""
    request = AWSRequest(method, f"http://127.0.0.1:{S3_PORT}{path}", data=body)
    S3SigV4Auth(Credentials("example", "example"), "s3", "us-east-1").add_auth(request)
    with closing(HTTPConnection("127.0.0.1", S3_PORT, timeout=timeout_seconds)) as connection:
        try:
            connection.request(method, path, body, dict(request.headers))
            response = connection.getresponse()
            response.read()
        except OSError:
            return None
        return response.status


def create(path: str, body: bytes = b"") -> None:
    for _ in range(90):
        if send("PUT", path, body) == 200:
            return
        time.sleep(1)
    sys.exit(f"could not create {path}")


def disconnect_early(deadline: float) -> None:
    """Abandons gets of objects whose volumes the gateway has not looked up yet."""
    for path in cycle(UNREAD_PATHS):
        if time.monotonic() > deadline:
            return
        send("GET", path, timeout_seconds=30 if "control" in sys.argv else 0.0001)
        time.sleep(0.1)


def read(deadline: float) -> Counter[int | None]:
    statuses: Counter[int | None] = Counter()
    while time.monotonic() < deadline:
        statuses[send("GET", "/bucket/constant")] += 1
    return statuses


def overwrite(path: str, deadline: float) -> None:
    """Stops at the first failed put that hides the object, because the next put would repair it."""
    while time.monotonic() < deadline:
        if send("PUT", path, b"new") != 200 and all(send("GET", path) == 404 for _ in range(3)):
            return


def run_clients() -> None:
    paths = [f"/bucket/overwritten-{number}" for number in range(4)]
    create("/other")
    create("/bucket")
    create("/bucket?versioning", VERSIONING)
    for path in ("/bucket/constant", *paths, *UNREAD_PATHS):
        create(path, b"old")
    deadline = time.monotonic() + SECONDS
    with ThreadPoolExecutor(len(paths) + 1) as pool:
        pool.submit(disconnect_early, deadline)
        for path in paths:
            pool.submit(overwrite, path, deadline)
        print("gets of the object that never changes, by status:", dict(read(deadline)))
    time.sleep(5)
    print("gets of the overwritten objects, after the load:", [send("GET", path) for path in paths])


def main() -> None:
    with tempfile.TemporaryDirectory() as folder:
        command = [sys.argv[1], "-logtostderr", "server", "-s3", f"-dir={folder}"]
        command += ["-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-master.peers=none"]
        command += ["-master.port=19211", "-volume.port=19212", "-filer.port=19213", f"-s3.port={S3_PORT}"]
        command += ["-s3.port.iceberg=0", "-master.volumeSizeLimitMB=64", "-volume.max=100"]
        command += [f"-filer.localSocket={folder}/filer.sock", f"-s3.localSocket={folder}/s3.sock"]
        with subprocess.Popen(command, env=SERVER_ENVIRONMENT, stderr=subprocess.DEVNULL) as server:
            try:
                run_clients()
            finally:
                server.kill()


if __name__ == "__main__":
    main()
