"""What a worker of dask.distributed does with an errand: it unpacks the source tree that came along, once, and has a process of that do the errand.

Nothing but the standard library may be imported here: the function travels to workers whose own Splitbrain may be another revision, or none.
"""

from __future__ import annotations

import contextlib
import io
import os
import subprocess
import sys
import tempfile
import threading
import zipfile
from pathlib import Path
from typing import Any


def do(tree: bytes, digest: str, errand: bytes, limit: float) -> tuple[bytes, bytes]:
    """The answer of the errand's process, or why there is none, and the run's folder as a zip file; `limit`: seconds after which it is ended."""
    thread: Any = threading.current_thread()  # each has a process of its own, which stays for the next errand
    servant: Any = getattr(thread, "splitbrain", None)
    if servant is None or servant.poll() is not None or thread.digest != digest:
        place = Path(tempfile.gettempdir(), f"splitbrain-{os.getuid()}", digest)
        if not place.is_dir():
            place.parent.mkdir(mode=0o700, exist_ok=True)
            draft = tempfile.mkdtemp(dir=place.parent)
            zipfile.ZipFile(io.BytesIO(tree)).extractall(draft)
            with contextlib.suppress(OSError):  # somebody else was faster
                Path(draft).rename(place)
        servant = subprocess.Popen(
            [sys.executable, "-P", "-m", "splitbrain.harness.campaigns.executors.dask_subprocess", str(os.getpid())],
            env={**os.environ, "PYTHONPATH": str(place)},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        thread.splitbrain, thread.digest = servant, digest
    with tempfile.TemporaryDirectory(prefix="splitbrain-run-") as folder:
        servant.stdin.write(folder.encode() + b"\n" + errand + b"\n")
        servant.stdin.flush()
        late = threading.Timer(limit, servant.kill)
        late.start()
        answer = servant.stdout.readline()
        late.cancel()
        if not answer.endswith(b"\n"):
            answer = b"the process of this run ended with status %d" % servant.wait()
        packed = io.BytesIO()
        with zipfile.ZipFile(packed, "w", zipfile.ZIP_DEFLATED) as file:
            for path in sorted(Path(folder).rglob("*")):
                if path.is_file() and not path.is_symlink():
                    file.write(path, path.relative_to(folder))
        return answer, packed.getvalue()
