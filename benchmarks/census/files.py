"""Writes the histories that are checked, in each format."""

from __future__ import annotations

import csv
import multiprocessing
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from benchmarks.census.stores import FAMILIES, iter_history
from benchmarks.revision_histories import Event

SUFFIXES = {
    "jsonl": ".jsonl",
    "edn": ".edn",
    "jepsen-log": ".log",
    "csv": ".csv",
    "json": ".json",
    "parquet": ".parquet",
}


class HistoryFile(NamedTuple):
    family: str
    operations: int
    is_valid: bool = True
    format: str = "jsonl"

    def __str__(self) -> str:
        return f"{self.family}, {self.operations:,}{'' if self.is_valid else ', invalid'}, {self.format}"

    def provide(self, folder: Path, seed: int) -> Path:
        """Writes the file unless it exists. A measured command inherits our peak of memory, so a child does that."""
        path = folder / f"{self.family}-{self.operations}-{self.is_valid}-{seed}{SUFFIXES[self.format]}"
        if not path.exists():
            writer = multiprocessing.Process(target=self._write, args=(partial := path.with_suffix(".part"), seed))
            writer.start()
            writer.join()
            if writer.exitcode:
                raise SystemExit(f"cannot write the history {self}")
            partial.rename(path)
        return path

    def _write(self, path: Path, seed: int) -> None:
        from splitbrain.checker import History
        from splitbrain.checker.formats.history_loader import FORMATS

        events = iter_history(FAMILIES[self.family], self.operations, seed, is_valid=self.is_valid)
        if self.format == "csv":
            with path.open("w", newline="") as text_file:
                csv.writer(text_file).writerows(_iter_rows(events))
            return
        with path.open("wb") as file:
            if self.format == "jsonl":
                file.writelines(msgspec.json.encode(event) + b"\n" for event in events)
            elif write := FORMATS[self.format].write:
                write(History.from_events(events), file)


def _iter_rows(events: Iterator[Event]) -> Iterator[list[Any]]:
    yield ["client", "op", "key", "value", "result", "status", "start_ns", "end_ns"]
    requests = {}
    for event in events:
        if event["type"] == "invoke":
            requests[event["process"]] = event
            continue
        request = requests.pop(event["process"])
        result = event.get("value") if request["f"] == "read" else None
        value = msgspec.json.encode(request["value"]).decode() if "value" in request else None
        yield [event["process"], request["f"], request["key"], value, result, event["type"], request["t"], event["t"]]
