"""Runs a campaign's jobs on other machines, using workers of dask.distributed.

Splitbrain's source code is sent to the workers along with the jobs, and identified by its hash. If a worker dies, Dask
gives its job to another worker, so no job is lost or counted twice. Each worker uses Dask's "resources" feature to say
which types of cluster it supports.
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
from collections.abc import Iterator, Sequence
from itertools import product
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

import splitbrain
from splitbrain.harness.adapters.builtin.project import PROJECT_ROOT
from splitbrain.harness.adapters.preparation.dependencies import LogMessage, install_libraries
from splitbrain.harness.campaigns.executors import dask_task
from splitbrain.harness.campaigns.executors.local_process_pool import (
    POLL_TIMEOUT_SECONDS,
    WorkerPool,
    compute_job_timeout_seconds,
    make_failed_job_result,
    make_timed_out_job_result,
)
from splitbrain.harness.campaigns.executors.worker_key import secure_address
from splitbrain.harness.campaigns.jobs import Job, JobResult
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.node_counts import MAX_NODES
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.reports.stored_run import read_stored_run
from splitbrain.harness.run_dir import create_unique_folder
from splitbrain.harness.search import history_file
from splitbrain.harness.search.allowed_faults import should_track_faults_across_runs
from splitbrain.harness.search.history import SearchHistory
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.harness.util.secrets.references import require_secrets

DASK_REQUIREMENTS = ("distributed==2026.11.0",)  # All machines must use the same version of Dask.
# The number of jobs to submit per worker thread: one to run and one in the queue, so that the thread is never idle.
JOBS_PER_THREAD = 2
SHIPPED_FOLDERS = ("harness", "checker", "workloads", "raftnode", "docker", "requirements")
FUTURE_POLL_INTERVAL_SECONDS = 0.02


def install_and_import(module: str, log_message: LogMessage, requirements: Sequence[str] = DASK_REQUIREMENTS) -> Any:
    """Imports an optional module, and installs its requirements on first use.

    Raises `UsageError` if the installation fails.
    """
    folder = install_libraries(list(requirements), "this command", log_message)
    # Put the newly installed packages last on the import path, so that they cannot shadow Splitbrain's pinned packages.
    if folder not in sys.path:
        sys.path.append(folder)
    return importlib.import_module(module)


class DaskPool(WorkerPool):
    """Runs jobs on the workers of one Dask scheduler."""

    def __init__(self, address: str, out: Path, log_message: LogMessage, timeout_seconds: float = 0.0) -> None:
        """Connects to the scheduler. Raises `ClusterError` if it cannot be reached."""
        self._timeout_seconds = timeout_seconds
        address, key = secure_address(address)
        distributed = install_and_import("distributed", log_message)
        security = distributed.Security(tls_ca_file=key, tls_client_cert=key, tls_client_key=key) if key else None
        try:
            self._client = distributed.Client(address, timeout=10, set_as_default=False, security=security)
        except (OSError, ValueError) as error:
            raise ClusterError(f"cannot reach a scheduler at {address}: {error}") from error
        source_zip = zip_source_tree()
        self._source_digest = hashlib.sha256(source_zip).hexdigest()[:16]
        # Dask can repeat a task. Scattered data would be lost with the workers that hold it, and cancel all jobs.
        self._source_future = self._client.submit(bytes, source_zip, key=f"source-{self._source_digest}")
        self._out = out
        self._jobs_by_future: dict[Any, Job] = {}
        self._log_message = log_message
        self._clusters_reported_missing: set[str] = set()
        self._interrupted = False

    def _fetch_worker_info(self) -> list[dict[str, Any]]:
        return list(self._client.scheduler_info(n_workers=-1)["workers"].values())

    def count_threads(self) -> int:
        """Returns the number of jobs that the workers can run at the same time."""
        return sum(worker["nthreads"] for worker in self._fetch_worker_info())

    def lacks_cluster(self, cluster: str) -> bool:
        """Returns True if jobs for this type of cluster must wait, because none of the connected workers supports it.

        The user is told about this once for each type of cluster.
        """
        is_missing = not any(cluster in worker["resources"] for worker in self._fetch_worker_info())
        if is_missing and cluster not in self._clusters_reported_missing:
            self._clusters_reported_missing.add(cluster)
            self._log_message(
                f"no worker runs {cluster} clusters: waiting for one (`{PROGRAM} worker --help` says how to start it)"
            )
        return is_missing

    def has_capacity_for(self, job: Job) -> bool:
        # While a job waited in the queue, its copy of the search history would miss a whole round of runs.
        jobs_per_thread = 1 if should_track_faults_across_runs(job.plan) else JOBS_PER_THREAD
        return len(self._jobs_by_future) < max(1, jobs_per_thread * self.count_threads())

    def submit_job(self, job: Job) -> None:
        histories = tuple(_load_search_histories(job.plan)) if should_track_faults_across_runs(job.plan) else ()
        future = self._client.submit(
            dask_task.run_job_on_worker,
            self._source_future,
            self._source_digest,
            msgspec.json.encode(replace(job, search_histories=histories, secrets=require_secrets(job.plan.options))),
            compute_job_timeout_seconds(job, self._timeout_seconds),
            # Without pure=False, Dask would merge this job with an identical job from another campaign.
            pure=False,
            resources={job.plan.cluster: 1},
        )
        self._jobs_by_future[future] = job

    def poll_results(self) -> list[JobResult]:
        deadline = time.monotonic() + POLL_TIMEOUT_SECONDS
        while True:
            finished = [future for future in self._jobs_by_future if future.done()]
            if finished or time.monotonic() >= deadline:
                break
            time.sleep(FUTURE_POLL_INTERVAL_SECONDS)
        results = [self._download_job_result(future, self._jobs_by_future.pop(future)) for future in finished]
        return [result for result in results if result is not None]

    def _download_job_result(self, future: Any, job: Job) -> JobResult | None:
        """Fetches a finished job's result from Dask, and unpacks its files. Returns None if the job was interrupted."""
        if future.cancelled():
            if self._interrupted:
                return None
            raise ClusterError(
                "the connection to the scheduler was lost, together with the runs in progress:"
                " the same command continues the campaign"
            )
        if error := future.exception():
            return make_failed_job_result(job, f"the worker failed: {error}")
        response, folder_zip = future.result()
        # The folder is unpacked even if the job's process died, because its history may still show a violation.
        run_folder = _unpack_run_folder(folder_zip, self._out / job.plan.name)
        if response == dask_task.TIMED_OUT:
            return make_timed_out_job_result(job, compute_job_timeout_seconds(job, self._timeout_seconds))
        if not response.startswith(b"{"):
            return make_failed_job_result(job, response.decode())
        result = msgspec.json.decode(response, type=JobResult)
        if result.record.run:
            result.record.run = str(run_folder)
            self._add_run_to_search_memory(job.plan, run_folder)
            result.rows[0] = replace(result.rows[0], run=run_folder.name)
        return result

    def _add_run_to_search_memory(self, plan: Plan, run_folder: Path) -> None:
        """Records on this machine which faults a remote run has tried, so that later runs prefer other faults.

        If this fails, a message is printed, and the run's result is not affected.
        """
        try:
            fitted = read_stored_run(run_folder).plan
            plan = replace(plan, cluster=fitted.cluster, nodes=fitted.nodes)
            history_file.add_remote_run_to_tried_fault_counts(plan, run_folder)
        except (OSError, ClusterError, msgspec.DecodeError) as error:
            self._log_message(f"later runs will not know what {run_folder.name} has tried: {error}")

    def cancel_unrunnable_jobs(self) -> list[Job]:
        futures = [future for future, job in self._jobs_by_future.items() if self.lacks_cluster(job.plan.cluster)]
        for future in futures:
            future.cancel()
        return [self._jobs_by_future.pop(future) for future in futures]

    def count_active_jobs(self) -> int:
        return len(self._jobs_by_future)

    def interrupt_jobs(self) -> None:
        """Cancels the waiting jobs. Those in progress may have found a violation, so only a second call drops them."""
        was_interrupted, self._interrupted = self._interrupted, True
        unfinished = [future for future in self._jobs_by_future if not future.done()]
        if not unfinished:
            return
        # If the Dask scheduler has already shut down, there is nothing left to cancel, so the error is ignored.
        with contextlib.suppress(OSError, RuntimeError):
            stacks_by_worker = {} if was_interrupted else self._client.call_stack()
            running = {key for stacks in stacks_by_worker.values() for key in stacks}
            if any(future.key in running for future in unfinished):
                self._log_message("waiting for the workers to finish their runs; another Ctrl-C drops those")
            self._client.cancel([future for future in unfinished if future.key not in running and not future.done()])

    def close(self) -> None:
        self._client.close()


def _load_search_histories(plan: Plan) -> Iterator[tuple[str, int, SearchHistory]]:
    """Yields all that the run may need: on the worker, roles may change its nodes, and a Compose file its cluster."""
    for cluster, nodes in product({plan.cluster, "docker"}, range(1, MAX_NODES + 1)):
        fitted = replace(plan, cluster=cluster, nodes=nodes)
        if history_file.tried_fault_counts_path(fitted).is_file():
            yield cluster, nodes, history_file.load_tried_fault_counts(fitted)


def _unpack_run_folder(folder_zip: bytes, campaign_folder: Path) -> Path:
    """Unzips a remote run's results into a new subfolder of `campaign_folder`, and returns that subfolder.

    The subfolder keeps its original name, unless that name is already taken.
    """
    run_folder = campaign_folder
    with tempfile.TemporaryDirectory(prefix=".new-", dir=campaign_folder.parent) as temporary_folder:
        zipfile.ZipFile(io.BytesIO(folder_zip)).extractall(temporary_folder)
        for unpacked in Path(temporary_folder, campaign_folder.name).glob("*/"):
            run_folder = unpacked.rename(create_unique_folder(campaign_folder / unpacked.name))
    return run_folder


def zip_source_tree() -> bytes:
    """Zips Splitbrain's source code for sending to workers. The same code always produces the same bytes."""
    names_by_path = {path: path.name for path in sorted(Path(splitbrain.__file__).parent.glob("*.py"))}
    for folder in SHIPPED_FOLDERS:
        for path in sorted((PROJECT_ROOT / folder).rglob("*")):
            if path.is_file() and "__pycache__" not in path.parts:
                names_by_path[path] = str(path.relative_to(PROJECT_ROOT))
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED) as archive:
        for path, name in names_by_path.items():
            archive.writestr(zipfile.ZipInfo(f"splitbrain/{name}"), path.read_bytes(), zipfile.ZIP_DEFLATED)
    return buffer.getvalue()
