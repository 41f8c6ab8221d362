"""Loads and saves the search history, which records the faults that earlier runs have tried against a store.

The history is a file in the results folder. With it, each run continues where the previous run stopped.
"""

from __future__ import annotations

import contextlib
import hashlib
import re
from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.observation import Observation
from splitbrain.harness.search.history import SearchHistory, SearchRunRecord
from splitbrain.harness.util.files import JSON_DECODE_ERRORS, lock_folder, set_aside, write_atomically

# The subfolder of the results folder that records which faults have been tried. The leading dot prevents a name clash
# with the folders of runs and campaigns, which never start with a dot.
MEMORY_FOLDER = ".search"
# Each run saves the list of faults that it has tried under this file name, in the run's folder.
RUN_RECORD_FILE = "search.json"
MAX_NAME_LENGTH = 80


def tried_fault_counts_path(plan: Plan) -> Path:
    """Returns the path of the file that records which faults earlier runs have tried against the plan's store.

    Each combination of adapter, build, options and cluster has its own file.
    """
    store = f"{plan.target_name} {plan.nodes} nodes"
    readable_name = re.sub(r"[^\w=-]+", "-", store, flags=re.ASCII)[:MAX_NAME_LENGTH]
    identity = " ".join([str(Path(plan.system)), store, plan.cluster, *plan.at])
    digest = hashlib.sha256(identity.encode(errors="replace")).hexdigest()[:8]
    return Path(plan.out, MEMORY_FOLDER, f"{readable_name}-{digest}.json")


def load_tried_fault_counts(plan: Plan) -> SearchHistory:
    """Loads the record of which faults earlier runs have tried. It is empty if there is none, or if it is damaged.

    Raises `ClusterError` if the file cannot be read.
    """
    return _read_history(tried_fault_counts_path(plan)) or SearchHistory()


def _read_history(path: Path) -> SearchHistory | None:
    """Returns None if the file is damaged."""
    try:
        return msgspec.json.decode(path.read_bytes(), type=SearchHistory)
    except (FileNotFoundError, NotADirectoryError):
        return SearchHistory()
    except OSError as error:
        raise ClusterError(f"{path} cannot be read: {error.strerror}") from error
    except JSON_DECODE_ERRORS:
        return None


def set_aside_damaged_histories(results: Path, pattern: str = "*.json") -> list[str]:
    """Returns a sentence about each one."""
    folder, sentences = results / MEMORY_FOLDER, []
    for path in sorted(folder.glob(pattern)):
        with contextlib.suppress(ClusterError, OSError), lock_folder(folder, wait=True):  # Its runs report that.
            if _read_history(path) is None:
                sentences.append(
                    f"{MEMORY_FOLDER}/{path.name} was damaged, or from a later release, and is kept as"
                    f" {set_aside(path).name}: that search starts again."
                )
    return sentences


def save_tried_fault_counts(plan: Plan, search_history: SearchHistory) -> None:
    path = tried_fault_counts_path(plan)
    path.parent.mkdir(parents=True, exist_ok=True)
    write_atomically(path, msgspec.json.format(msgspec.json.encode(search_history)).decode())


def add_run_to_tried_fault_counts(plan: Plan, run: SearchRunRecord) -> SearchHistory:
    """Adds one run to the saved record of tried faults, and returns the new record. Safe for concurrent runs."""
    return _update(plan, lambda search_history: search_history.add_run(run))


def add_observations(plan: Plan, observations: Sequence[Observation]) -> None:
    """Adds runs that are evidence about failures, but no coverage, such as the trials of an experiment."""
    _update(plan, lambda search_history: search_history.add_observations(observations))


def _update(plan: Plan, change: Callable[[SearchHistory], None]) -> SearchHistory:
    path = tried_fault_counts_path(plan)
    path.parent.mkdir(parents=True, exist_ok=True)
    with lock_folder(path.parent, wait=True):
        if (search_history := _read_history(path)) is None:
            set_aside(path)
            search_history = SearchHistory()
        change(search_history)
        save_tried_fault_counts(plan, search_history)
    return search_history


def add_remote_run_to_tried_fault_counts(plan: Plan, run_folder: Path) -> None:
    """Updates the local record of tried faults with a run from another machine, if that run saved its faults."""
    path = run_folder / RUN_RECORD_FILE
    if path.is_file():
        add_run_to_tried_fault_counts(plan, msgspec.json.decode(path.read_bytes(), type=SearchRunRecord))
