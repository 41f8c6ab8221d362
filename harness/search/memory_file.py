"""Keeps the memory of a search in the results folder, so that each run continues where the last one stopped."""

from __future__ import annotations

import hashlib
import re
from pathlib import Path

import msgspec

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.search.memory import SearchMemory, SearchRunRecord
from splitbrain.harness.util.files import JSON_DECODE_ERRORS, lock_folder, write_atomically

# This name cannot collide with a campaign or a run in the results folder, because their names never start with a dot.
MEMORY_FOLDER = ".search"
# A run stores its search record under this name in its own folder.
RUN_RECORD_FILE = "search.json"
MAX_NAME_LENGTH = 80


def memory_file_path(plan: Plan) -> Path:
    """Returns the file for the plan's store. Each adapter, build, set of options and cluster has its own."""
    store = f"{plan.target_name} {plan.nodes} nodes"
    readable_name = re.sub(r"[^\w=-]+", "-", store, flags=re.ASCII)[:MAX_NAME_LENGTH]
    identity = " ".join([str(Path(plan.system)), store, plan.cluster, *plan.at])
    digest = hashlib.sha256(identity.encode(errors="replace")).hexdigest()[:8]
    return Path(plan.out, MEMORY_FOLDER, f"{readable_name}-{digest}.json")


def load_memory(plan: Plan) -> SearchMemory:
    """Returns the saved memory, or an empty one. Raises `ClusterError` if the file cannot be read."""
    path = memory_file_path(plan)
    try:
        return msgspec.json.decode(path.read_bytes(), type=SearchMemory)
    except (FileNotFoundError, NotADirectoryError):
        return SearchMemory()
    except OSError as error:
        raise ClusterError(f"{path} cannot be read: {error.strerror}") from error
    except JSON_DECODE_ERRORS as error:
        raise ClusterError(
            f"{path} is damaged, or from a later release ({error}); delete it to restart the search"
        ) from error


def save_memory(plan: Plan, memory: SearchMemory) -> None:
    path = memory_file_path(plan)
    path.parent.mkdir(parents=True, exist_ok=True)
    write_atomically(path, msgspec.json.format(msgspec.json.encode(memory)).decode())


def add_run_to_memory(plan: Plan, run: SearchRunRecord) -> SearchMemory:
    """Adds one run to the saved memory and returns the result. Other runs may do the same concurrently."""
    folder = memory_file_path(plan).parent
    folder.mkdir(parents=True, exist_ok=True)
    with lock_folder(folder, wait=True):
        memory = load_memory(plan)
        memory.add_run(run)
        save_memory(plan, memory)
    return memory


def add_remote_run_to_memory(plan: Plan, run_folder: Path) -> None:
    """Adds a run from another machine to the saved memory, if that run was part of a search."""
    path = run_folder / RUN_RECORD_FILE
    if path.is_file():
        add_run_to_memory(plan, msgspec.json.decode(path.read_bytes(), type=SearchRunRecord))
