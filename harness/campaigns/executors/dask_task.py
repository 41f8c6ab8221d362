"""The task that a Dask worker runs for each job: it unpacks the source tree and runs the job in a subprocess.

Dask sends the task by name, so a worker runs this module from its own installation, which may be another revision.
Only the subprocess runs the campaign's code. So keep the task's arguments, and import only the standard library.
"""

from __future__ import annotations

import contextlib
import io
import os
import stat
import subprocess
import sys
import tempfile
import threading
import time
import zipfile
from pathlib import Path
from typing import Any

TIMED_OUT = b"timed out"


def run_job_on_worker(source_zip: bytes, digest: str, job_json: bytes, timeout_seconds: float) -> tuple[bytes, bytes]:
    """Runs a job in a subprocess of this Dask worker, and returns (result as JSON, zipped results folder).

    If the subprocess exits without a result, an error message or `TIMED_OUT` takes the place of the JSON.
    """
    process = _get_thread_subprocess(source_zip, digest)
    with tempfile.TemporaryDirectory(prefix="splitbrain-run-") as folder:
        process.stdin.write(folder.encode() + b"\n" + job_json + b"\n")
        process.stdin.flush()
        deadline = time.monotonic() + timeout_seconds
        kill_timer = threading.Timer(timeout_seconds, process.kill)
        kill_timer.start()
        response = process.stdout.readline()
        kill_timer.cancel()
        if not response.endswith(b"\n"):
            response = b"the process of this run ended with status %d" % process.wait()
            if time.monotonic() >= deadline:
                response = TIMED_OUT
        return response, _zip_folder(Path(folder))


def _get_thread_subprocess(source_zip: bytes, digest: str) -> Any:
    """Returns the subprocess that runs jobs for the current thread.

    A new subprocess is started if the previous one has exited, or was started with different source code.
    """
    thread: Any = threading.current_thread()
    process = getattr(thread, "splitbrain", None)
    if process is None or process.poll() is not None or thread.digest != digest:
        process = subprocess.Popen(
            [sys.executable, "-P", "-m", "splitbrain.harness.campaigns.executors.dask_subprocess", str(os.getpid())],
            env={**os.environ, "PYTHONPATH": str(_unpack_source_tree(source_zip, digest))},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        thread.splitbrain, thread.digest = process, digest
    return process


def _unpack_source_tree(source_zip: bytes, digest: str) -> Path:
    folder = _make_private_folder() / digest
    if not folder.is_dir():
        temporary_folder = tempfile.mkdtemp(dir=folder.parent)
        zipfile.ZipFile(io.BytesIO(source_zip)).extractall(temporary_folder)
        # The rename fails if another thread has already unpacked the same source code, which is harmless.
        with contextlib.suppress(OSError):
            Path(temporary_folder).rename(folder)
    return folder


def _make_private_folder() -> Path:
    """The name is predictable, so another user may have created the folder first, with code of their own in it."""
    folder = Path(tempfile.gettempdir(), f"splitbrain-{os.getuid()}")
    folder.mkdir(mode=0o700, exist_ok=True)
    status = folder.lstat()
    if not stat.S_ISDIR(status.st_mode) or status.st_uid != os.getuid() or status.st_mode & 0o022:
        raise PermissionError(f"{folder} is not private to the worker's user: remove it, or set TMPDIR for the worker")
    return folder


def _zip_folder(folder: Path) -> bytes:
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED, strict_timestamps=False) as archive:
        for path in sorted(folder.rglob("*")):
            if path.is_file() and not path.is_symlink():
                archive.write(path, path.relative_to(folder))
    return buffer.getvalue()
