"""Shows that a former etcd leader revokes renewed leases when it resumes from a pause, without Splitbrain.

Usage: python3 etcd_paused_leader.py [PATH_OF_ETCD]

Each try starts three members on loopback, with default timers and debug logs.
"""

import base64
import json
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

PORTS = [23790, 23792, 23794]  # for clients; the next port is for peers
LEASE_IDS = range(1, 51)  # more than the 16 that etcd revokes at a time
TTL_SECONDS = 10
TRIES = 10


def call(port: int, method: str, **request: object) -> dict[str, Any]:
    with closing(HTTPConnection("127.0.0.1", port, timeout=5)) as connection:
        connection.request("POST", f"/v3/{method}", json.dumps(request))
        response: dict[str, Any] = json.load(connection.getresponse())
    if "error" in response:
        raise OSError(f"{method}: {response['error']}")
    return response


def encode(key: str) -> str:
    return base64.b64encode(key.encode()).decode()


def start_member(port: int, folder: Path, cleanup: ExitStack) -> subprocess.Popen[bytes]:
    client_url, peer_url = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{port + 1}"
    command = [sys.argv[1] if sys.argv[1:] else "etcd", "--name", str(port), "--data-dir", f"{folder}/{port}"]
    command += ["--listen-peer-urls", peer_url, "--initial-advertise-peer-urls", peer_url]
    command += ["--listen-client-urls", client_url, "--advertise-client-urls", client_url]
    command += ["--initial-cluster", ",".join(f"{peer}=http://127.0.0.1:{peer + 1}" for peer in PORTS)]
    command += ["--log-level", "debug", "--log-outputs", f"{folder}/{port}.log"]
    member = cleanup.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL))
    cleanup.callback(member.kill)
    return member


def wait_for_leader(ports: list[int]) -> int:
    for _ in range(100):
        for port in ports:
            with suppress(OSError):
                status = call(port, "maintenance/status")
                if status.get("leader") == status["header"]["member_id"]:
                    return port
        time.sleep(0.2)
    sys.exit("no leader was elected")


def renew_leases(port: int) -> None:
    for lease_id in LEASE_IDS:
        if call(port, "lease/keepalive", ID=lease_id)["result"].get("TTL") != str(TTL_SECONDS):
            sys.exit(f"lease {lease_id} was not renewed")


def count_keys(port: int) -> int:
    return int(call(port, "kv/range", key=encode("k"), range_end=encode("l")).get("count", 0))


def pause_leader(folder: Path, cleanup: ExitStack) -> None:
    members = {port: start_member(port, folder, cleanup) for port in PORTS}
    old_leader = wait_for_leader(PORTS)
    for lease_id in LEASE_IDS:
        call(old_leader, "lease/grant", ID=lease_id, TTL=TTL_SECONDS)
        call(old_leader, "kv/put", key=encode(f"k{lease_id}"), lease=lease_id)

    members[old_leader].send_signal(signal.SIGSTOP)
    new_leader = wait_for_leader([port for port in PORTS if port != old_leader])
    time.sleep(TTL_SECONDS / 2)
    renew_leases(new_leader)
    time.sleep(TTL_SECONDS / 2)
    renewed_at = time.monotonic()
    renew_leases(new_leader)
    counts = [count_keys(new_leader)]

    members[old_leader].send_signal(signal.SIGCONT)
    time.sleep(1)
    counts.append(count_keys(new_leader))
    time.sleep(7)  # etcd's request timeout
    counts.append(count_keys(new_leader))
    seconds_left = renewed_at + TTL_SECONDS - time.monotonic()
    skipped = "skip checking leadership" in (folder / f"{old_leader}.log").read_text()
    print(f"keys after 0, 1 and 8 s: {counts}; {seconds_left:.1f} s of the TTL left; check skipped: {skipped}")


def main() -> None:
    for _ in range(TRIES):
        with tempfile.TemporaryDirectory() as folder, ExitStack() as cleanup:
            pause_leader(Path(folder), cleanup)


if __name__ == "__main__":
    main()
