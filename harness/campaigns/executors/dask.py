"""A crew on other machines: workers of dask.distributed. The source tree travels with the errands, by its digest.

A worker that dies loses nothing: its errand is done by another one, and counts when its answer is here. Workers say which clusters they can run.
"""

from __future__ import annotations

import contextlib
import hashlib
import importlib
import io
import sys
import tempfile
import time
import zipfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.adapters.builtin.builds import PROJECT_ROOT
from splitbrain.harness.adapters.dependencies import LogMessage, install_libraries
from splitbrain.harness.campaigns.executors import dask_task
from splitbrain.harness.campaigns.executors.local import LOOK_SECONDS, WorkerPool, limit_of, without_result
from splitbrain.harness.campaigns.jobs import Job, JobResult
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.run_dir import create_unique_folder
from splitbrain.harness.search import memory_file
from splitbrain.harness.search.fault_kinds import uses_search_memory
from splitbrain.harness.util.program import PROGRAM

LIBRARIES = ("distributed==2026.11.0",)  # the same on all machines
AHEAD = 2  # errands for each thread of the workers: none of them waits for the next one
PARTS = ("harness", "checker", "workloads", "raftnode", "docker", "requirements")
POLL_SECONDS = 0.02


def install_and_import(name: str, say: LogMessage, libraries: Sequence[str] = LIBRARIES) -> Any:
    """A module whose libraries are installed when they are needed first. Raises `UsageError`."""
    folder = install_libraries(list(libraries), "this", say)
    if folder not in sys.path:
        sys.path.append(folder)  # what we bring ourselves comes first
    return importlib.import_module(name)


class DaskPool(WorkerPool):
    """The workers that one scheduler has."""

    def __init__(self, address: str, out: Path, say: LogMessage, timeout: float = 0.0) -> None:
        """Raises `ClusterError` if nobody answers there."""
        self._timeout = timeout
        distributed = install_and_import("distributed", say)
        install_and_import("cloudpickle", say).register_pickle_by_value(dask_task)
        try:
            self._client = distributed.Client(address, timeout=10, set_as_default=False)
        except (OSError, ValueError) as error:
            raise ClusterError(f"no scheduler answers at {address}: {error}") from error
        packed = zip_source_tree()
        self._digest = hashlib.sha256(packed).hexdigest()[:16]
        self._tree = self._client.scatter(packed, broadcast=True)
        self._out = out
        self._under_way: dict[Any, Job] = {}
        self._say = say
        self._lacking: set[str] = set()
        self._interrupted = False

    def _workers(self) -> list[dict[str, Any]]:
        return list(self._client.scheduler_info(n_workers=-1)["workers"].values())

    def count_threads(self) -> int:
        """How many errands the workers can do at once."""
        return sum(worker["nthreads"] for worker in self._workers())

    def lacks_cluster(self, cluster: str) -> bool:
        """Says it once if no worker runs such clusters: one may come yet."""
        lacking = not any(cluster in worker["resources"] for worker in self._workers())
        if lacking and cluster not in self._lacking:
            self._lacking.add(cluster)
            how = f"`{PROGRAM} worker --help` says how to start it"
            self._say(f"no worker runs {cluster} clusters: waiting for one ({how})")
        return lacking

    def has_capacity_for(self, _errand: Job) -> bool:
        return len(self._under_way) < max(1, AHEAD * self.count_threads())

    def submit_job(self, errand: Job) -> None:
        memory = memory_file.load_memory(errand.plan) if uses_search_memory(errand.plan) else None
        future = self._client.submit(
            dask_task.do,
            self._tree,
            self._digest,
            msgspec.json.encode(msgspec.structs.replace(errand, memory=memory)),
            limit_of(errand, self._timeout),
            pure=False,  # each gets a key of its own: other campaigns may use the same scheduler
            resources={errand.plan.cluster: 1},
        )
        self._under_way[future] = errand

    def poll_results(self) -> list[JobResult]:
        until = time.monotonic() + LOOK_SECONDS
        while not (ready := [future for future in self._under_way if future.done()]) and time.monotonic() < until:
            time.sleep(POLL_SECONDS)
        return [done for future in ready if (done := self._result(future, self._under_way.pop(future))) is not None]

    def _result(self, future: Any, errand: Job) -> JobResult | None:
        if future.cancelled():
            if self._interrupted:
                return None
            lost = "the scheduler was lost, and with it the runs under way"
            raise ClusterError(f"{lost}: the same command continues the campaign")
        if error := future.exception():
            return without_result(errand, f"the worker failed: {error}")
        answer, packed = future.result()
        run = self._unpacked(packed, self._out / errand.plan.name)
        if not answer.startswith(b"{"):  # its process has ended; what it left may show a violation all the same
            return without_result(errand, answer.decode())
        done = msgspec.json.decode(answer, type=JobResult)
        if done.record.run:
            done.record.run = str(run)
            self._remember(errand.plan, run)
            done.rows[0] = msgspec.structs.replace(done.rows[0], run=run.name)
        return done

    def _remember(self, plan: Plan, run: Path) -> None:
        """Adds a run to the memory of the search. If that fails, the run's result still counts."""
        try:
            memory_file.add_remote_run_to_memory(plan, run)
        except (OSError, ClusterError, msgspec.DecodeError) as error:
            self._say(f"later runs will not know what {run.name} has tried: {error}")

    def _unpacked(self, packed: bytes, campaign: Path) -> Path:
        """Where the folder of a run is now; another worker may have begun one of the same name."""
        place = campaign
        with tempfile.TemporaryDirectory(prefix=".new-", dir=campaign.parent) as draft:
            zipfile.ZipFile(io.BytesIO(packed)).extractall(draft)
            for run in Path(draft, campaign.name).glob("*/"):
                place = run.rename(create_unique_folder(campaign / run.name))
        return place

    def cancel_unrunnable_jobs(self) -> list[Job]:
        futures = [each for each, errand in self._under_way.items() if self.lacks_cluster(errand.plan.cluster)]
        for future in futures:
            future.cancel()
        return [self._under_way.pop(future) for future in futures]

    def count_active_jobs(self) -> int:
        return len(self._under_way)

    def interrupt_jobs(self) -> None:
        self._interrupted = True
        with contextlib.suppress(OSError, RuntimeError):  # the scheduler may be gone
            self._client.cancel(list(self._under_way))

    def close(self) -> None:
        self._client.close()


def zip_source_tree() -> bytes:
    """The source tree as a zip file of one package; the same tree gives the same bytes."""
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w", zipfile.ZIP_DEFLATED) as file:
        package = PROJECT_ROOT / "packaging" / "splitbrain"
        places = [(path, path.name) for path in sorted(package.glob("*.py"))]
        for part in PARTS:
            files = [path for path in sorted((PROJECT_ROOT / part).rglob("*")) if path.is_file()]
            places += [(path, str(path.relative_to(PROJECT_ROOT))) for path in files if "__pycache__" not in path.parts]
        for path, name in places:
            file.writestr(zipfile.ZipInfo(f"splitbrain/{name}"), path.read_bytes(), zipfile.ZIP_DEFLATED)
    return packed.getvalue()
