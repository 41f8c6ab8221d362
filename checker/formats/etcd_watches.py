"""Reads the watches that etcd's robustness tests record in `client-N/watch.json`, as concatenated JSON objects.

Each watch becomes one operation, timed at the watch's last response. The operation's value is the watch request, and
its result is the list of responses. `checker/models/revisions/etcd_watches.py` checks these operations.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec

from ..history import OK, HistoryError, Op
from ..models.revisions.etcd_watches import WATCH_STREAM, RecordedWatch
from . import jsonl
from .input_limits import iter_with_budget_checks
from .reader_helpers import TruncatedInputError
from .source import Source


def read_watches(source: Source, client: str) -> Iterator[Op]:
    """Yields one operation for each watch of a client.

    Each watch gets its own process ID in the history, because it runs concurrently with the client's requests.
    """
    line = 1
    try:
        records = iter_with_budget_checks(jsonl.read_json_array_events(f"[{source.text()}]"))
        for number, (line, record) in enumerate(records, start=1):
            yield _parse_record(record, f"{client}/watch-{number}", line)
    except HistoryError:
        raise
    except (TruncatedInputError, ValueError) as error:
        if isinstance(error, TruncatedInputError):
            line = error.line
        raise HistoryError(
            f"not a watch of etcd's tests ({error}): expected an object with Request and Responses", line
        ) from None


def _parse_record(record: Any, process: str, line: int) -> Op:
    watch = msgspec.convert(record, RecordedWatch)
    time_ns = max((response.time for response in watch.responses or ()), default=0)
    return Op(
        process=process,
        f=WATCH_STREAM,
        value=record["Request"],
        type=OK,
        result={"Responses": record.get("Responses") or []},
        invoked=0,
        invoke_time=time_ns,
        return_time=time_ns,
        line=line,
    )
