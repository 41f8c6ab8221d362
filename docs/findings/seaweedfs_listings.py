"""Shows wrong S3 listings of SeaweedFS, with one client and no fault, without Splitbrain.

Usage: python3 seaweedfs_listings.py [PATH_OF_WEED]

It needs boto3, and starts one server on loopback.
"""

import os
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import suppress

import boto3
from botocore.config import Config

S3_PORT = 19204
KEYS = ["a", "a-a", "d-a", "d/a", "d/b", "da"]  # in S3's order
SERVER_ENVIRONMENT = {"PATH": os.environ["PATH"], "AWS_ACCESS_KEY_ID": "example", "AWS_SECRET_ACCESS_KEY": "example"}

os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
s3 = boto3.Session("example", "example", region_name="us-east-1").client(
    "s3", endpoint_url=f"http://127.0.0.1:{S3_PORT}", config=Config(proxies={})
)


def wait_for_server() -> None:
    for _ in range(60):
        with suppress(OSError), socket.create_connection(("127.0.0.1", S3_PORT)):
            return
        time.sleep(1)
    sys.exit("SeaweedFS did not start")


def create_buckets() -> None:
    s3.create_bucket(Bucket="plain")
    s3.create_bucket(Bucket="versioned")
    s3.put_bucket_versioning(Bucket="versioned", VersioningConfiguration={"Status": "Enabled"})
    for key in KEYS:
        s3.put_object(Bucket="plain", Key=key, Body=b"x")
        s3.put_object(Bucket="versioned", Key=key, Body=b"x")


def compare_listing(bucket: str, prefix: str = "", after: str = "", page_size: int = 1000) -> None:
    paginator = s3.get_paginator("list_objects_v2")
    pages = paginator.paginate(Bucket=bucket, Prefix=prefix, StartAfter=after, MaxKeys=page_size)
    print(f"{bucket=}, {prefix=}, {after=}, {page_size=}")
    print("  listed: ", *(entry["Key"] for page in pages for entry in page.get("Contents", [])))
    print("  correct:", *(key for key in KEYS if key.startswith(prefix) and key > after))


def main() -> None:
    with tempfile.TemporaryDirectory() as folder:
        command = [sys.argv[1] if sys.argv[1:] else "weed", "-logtostderr", "server", "-s3", f"-dir={folder}"]
        command += ["-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-master.peers=none"]
        command += ["-master.port=19201", "-volume.port=19202", "-filer.port=19203", f"-s3.port={S3_PORT}"]
        command += ["-s3.port.iceberg=0", "-master.volumeSizeLimitMB=64", "-volume.max=100"]
        command += [f"-filer.localSocket={folder}/filer.sock", f"-s3.localSocket={folder}/s3.sock"]
        with subprocess.Popen(command, env=SERVER_ENVIRONMENT, stderr=subprocess.DEVNULL) as server:
            try:
                wait_for_server()
                create_buckets()
                compare_listing("plain")
                compare_listing("plain", page_size=1)
                compare_listing("plain", after="d-a")
                compare_listing("plain", prefix="d", page_size=1)
                compare_listing("versioned", prefix="a")
                compare_listing("versioned", prefix="a", page_size=1)
                compare_listing("versioned", after="da")
                for key in ("a1", "a2", "a3", "a4"):
                    s3.put_object(Bucket="versioned", Key=key, Body=b"x")
                    s3.delete_object(Bucket="versioned", Key=key)
                compare_listing("versioned", page_size=2)
            finally:
                server.kill()


if __name__ == "__main__":
    main()
