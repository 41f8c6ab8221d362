"""Shows that MinIO loses an acknowledged object if a client disconnects while overwriting it, without Splitbrain.

Usage: python3 minio_disconnect.py [PATH_OF_MINIO]

It needs boto3, and starts its servers on loopback. The first experiment shows the loss, and the others are controls.
"""

import os
import random
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from pathlib import Path

import boto3
from botocore.config import Config

PORTS = [19101, 19102, 19103, 19104]
ENDPOINT = f"http://127.0.0.1:{PORTS[0]}"
OBJECTS = 500
SERVER_ENVIRONMENT = {
    "PATH": os.environ["PATH"],
    "MINIO_UPDATE": "off",
    "MINIO_CALLHOME_ENABLE": "off",
    "MINIO_BROWSER": "off",
    "MINIO_CI_CD": "on",  # allows drives on the root file system
}

os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
s3 = boto3.Session("minioadmin", "minioadmin", region_name="us-east-1").client(
    "s3", endpoint_url=ENDPOINT, config=Config(signature_version="s3v4", retries={"total_max_attempts": 1}, proxies={})
)


def start_servers(count: int, folder: Path, cleanup: ExitStack) -> None:
    """Starts four servers with one drive each, or one server with four drives."""
    drives = [f"http://127.0.0.1:{port}{folder}/{port}" if count > 1 else f"{folder}/{port}" for port in PORTS]
    for port in PORTS[:count]:
        # In a container, MinIO has to be told which loopback address is its own.
        environment = SERVER_ENVIRONMENT | {"HOME": str(folder), "_MINIO_SERVER_LOCAL": f"127.0.0.1:{port}"}
        command = [sys.argv[1] if sys.argv[1:] else "minio", "server", "--address", f"127.0.0.1:{port}", *drives]
        server = cleanup.enter_context(subprocess.Popen(command, env=environment, stderr=subprocess.DEVNULL))
        cleanup.callback(server.kill)
    for port in PORTS[:count]:
        wait_until_healthy(port)


def wait_until_healthy(port: int) -> None:
    for _ in range(60):
        with suppress(OSError), closing(HTTPConnection("127.0.0.1", port, timeout=5)) as connection:
            connection.request("GET", "/minio/health/cluster")
            if connection.getresponse().status == 200:
                return
        time.sleep(1)
    sys.exit("MinIO did not start")


def put(key: str, body: bytes, disconnect_after_seconds: float | None = None) -> float:
    """Sends a complete request, and returns how many seconds the client waited."""
    url = s3.generate_presigned_url("put_object", {"Bucket": "test", "Key": key})
    with closing(HTTPConnection("127.0.0.1", PORTS[0], timeout=60)) as connection:
        connection.request("PUT", url.removeprefix(ENDPOINT), body)
        sent_at = time.monotonic()
        if disconnect_after_seconds is not None:
            time.sleep(disconnect_after_seconds)
        elif connection.getresponse().status != 200:
            sys.exit(f"the put of {key} failed")
        return time.monotonic() - sent_at


def read(key: str) -> str:
    try:
        return str(s3.get_object(Bucket="test", Key=key)["Body"].read(), "ascii")
    except s3.exceptions.ClientError as error:
        return str(error.response["Error"]["Code"])


def run_experiment(*, servers: int, disconnect: bool, versioned: bool) -> None:
    with tempfile.TemporaryDirectory() as folder, ExitStack() as cleanup:
        start_servers(servers, Path(folder), cleanup)
        s3.create_bucket(Bucket="test")
        if versioned:
            s3.put_bucket_versioning(Bucket="test", VersioningConfiguration={"Status": "Enabled"})
        keys = [f"k{number}" for number in range(OBJECTS)]
        for key in keys:
            seconds = put(key, b"old")
            put(key, b"new", random.uniform(0.4, 1.2) * seconds if disconnect else None)  # noqa: S311
            time.sleep(seconds)  # lets the overwrite end
        time.sleep(5)
        values = [read(key) for key in keys]
        print(f"{servers=}, {disconnect=}, {versioned=}:", {value: values.count(value) for value in sorted({*values})})


def main() -> None:
    run_experiment(servers=4, disconnect=True, versioned=False)
    run_experiment(servers=4, disconnect=False, versioned=False)
    run_experiment(servers=4, disconnect=True, versioned=True)
    run_experiment(servers=1, disconnect=True, versioned=False)


if __name__ == "__main__":
    main()
