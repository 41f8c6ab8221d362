"""Stores a run's log in its folder, and loads it, so that the run can be analyzed again without a cluster.

The file has what was observed, apart from what other files have, such as the history.
"""

from __future__ import annotations

import gzip
import zlib
from collections.abc import Callable
from pathlib import Path

import msgspec
from msgspec.structs import replace

from splitbrain.harness.adapters.clients.responders import RESPONDERS_FILE
from splitbrain.harness.analysis.raft.invariants import find_event_files
from splitbrain.harness.analysis.resource_growth import should_check_resource_growth
from splitbrain.harness.driver.recorder import read_json_lines
from splitbrain.harness.faults.catalog import yield_names_to_custom_faults
from splitbrain.harness.migrations.decoding import decode_upgraded
from splitbrain.harness.migrations.runs import upgrade_run_log
from splitbrain.harness.nodes.crashes.exit_reader import attach_crash
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.record.stored_form import decode_run_log, flatten_run_log
from splitbrain.harness.reports.message_diagram import MESSAGES_FILE, NODE_MESSAGE_LOG
from splitbrain.harness.run_pruning import has_node_data
from splitbrain.harness.runner.result_masking import mask_run_log
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import JSON_DECODE_ERRORS, write_atomically
from splitbrain.harness.util.secrets.masking import mask_strong_secrets

RUN_LOG_FILE = "run-log.json.gz"
VERSION = 2
COMPRESSION_LEVEL = 3


class _Envelope(msgspec.Struct):
    version: int
    log: msgspec.Raw


def write_run_log(folder: Path, log: RunLog) -> None:
    """Precedes `load_history_into_run_log`. Raises `OSError`."""
    stored = _move_node_logs(mask_run_log(log), lambda path: path.relative_to(folder))
    text = msgspec.json.encode({"version": VERSION, "log": flatten_run_log(stored)}, enc_hook=str).decode()
    content = gzip.compress(mask_strong_secrets(text).encode(), COMPRESSION_LEVEL, mtime=0)
    write_atomically(folder / RUN_LOG_FILE, content)


def read_run_log(folder: Path) -> RunLog:
    """Returns the log as the analysis takes it. Raises `UsageError`."""
    path = folder / RUN_LOG_FILE
    try:
        envelope = msgspec.json.decode(gzip.decompress(path.read_bytes()), type=_Envelope)
        if envelope.version == 1:
            envelope.log = decode_upgraded(bytes(envelope.log), msgspec.Raw, upgrade_run_log)
        elif envelope.version != VERSION:
            raise UsageError(f"{path} has the format version {envelope.version}: update Splitbrain to read it")
        log = decode_run_log(envelope.log)
    except (OSError, EOFError, zlib.error, *JSON_DECODE_ERRORS) as error:
        raise UsageError(f"{path} cannot be read: {error}") from error
    log = _move_node_logs(log, folder.joinpath)
    if log.nodes.logs and (folder / MESSAGES_FILE).exists():  # It has replaced the nodes' logs of messages.
        for spans in log.nodes.logs.spans.values():
            spans[:] = [span for span in spans if span.path.name != NODE_MESSAGE_LOG]
    yield_names_to_custom_faults(log.plan.custom_faults)
    for recorded in log.nodes.recorded_exits:  # This release may read their output better.
        recorded.event = replace(recorded.event, fields=attach_crash(recorded.event.fields))
    try:
        load_history_into_run_log(folder, log)
    except JSON_DECODE_ERRORS as error:
        raise UsageError(f"the history in {folder} is damaged: {error}") from error
    if not has_node_data(folder):
        log.nodes.data_dir = None
    return log


def load_history_into_run_log(folder: Path, log: RunLog) -> None:
    """Prepares a run for analysis: loads its history, and records where the nodes' events and data are stored."""
    log.history = read_json_lines(folder / "history.jsonl")
    log.operations.responders = {line["op"]: line["node"] for line in read_json_lines(folder / RESPONDERS_FILE)}
    if should_check_resource_growth(log.plan):
        log.nodes.resource_samples = read_json_lines(folder / "cluster.jsonl")
    try:
        log.nodes.events = find_event_files(folder / "nodes")
    except OSError as error:
        log.add_infrastructure_error(f"the events of the nodes could not be read: {error}")
    if log.capabilities.keeps_node_data:
        log.nodes.data_dir = folder / "nodes"


def _move_node_logs(log: RunLog, move: Callable[[Path], Path]) -> RunLog:
    if log.nodes.logs is None:
        return log
    spans = {node: [replace(span, path=move(span.path)) for span in own] for node, own in log.nodes.logs.spans.items()}
    return replace(log, nodes=replace(log.nodes, logs=replace(log.nodes.logs, spans=spans)))
