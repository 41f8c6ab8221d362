"""Checks a folder of published histories against the verdicts in its `verdicts.csv` (columns: file, model, verdict).

Run `.venv/bin/python -m tests.support.checker.published_histories FOLDER [--seconds 60]` from the root of the
repository. It prints one line per history and a summary, and exits with status 1 if any verdict contradicts its label.
"""

from __future__ import annotations

import argparse
import csv
import statistics
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from splitbrain.checker.budget import Budget
from splitbrain.checker.check import check
from splitbrain.checker.file_check import check_file
from splitbrain.checker.formats import history_loader
from splitbrain.checker.history import HistoryError
from splitbrain.checker.models.base import ModelError
from splitbrain.checker.models.catalog import make_model
from splitbrain.checker.verdict import UNKNOWN

MODEL_NAMES = {
    "cas-register(init nil; jepsen log)": "cas-register",
    "kv get/put/append per key (init empty string)": "kv",
    "register r/w unique values": "register",
    "set": "grow-only-set",
}
"""Maps the model descriptions in `verdicts.csv` to the names that `--model` accepts, where the two differ."""
REFUSED = "refused"


class PublishedResult(NamedTuple):
    """The result for one history. `label` is valid, invalid, or None if unknown. `seconds` includes loading."""

    file: str
    model: str
    label: str | None
    verdict: str
    algorithm: str
    operations: int
    seconds: float
    check_seconds: float
    reason: str

    @property
    def agrees(self) -> bool:
        """Whether the verdict is consistent with the label. A missing verdict or label contradicts nothing."""
        return self.verdict in {UNKNOWN, REFUSED} or self.label is None or self.verdict == self.label


def check_folder(folder: Path, budget: Budget) -> Iterator[PublishedResult]:
    """Checks every history that the folder's `verdicts.csv` lists."""
    with (folder / "verdicts.csv").open(encoding="utf-8", newline="") as file:
        for line in csv.DictReader(file):
            model = MODEL_NAMES.get(line["model"], line["model"])
            if not model.startswith("("):  # Such a row lists a result file, not a history.
                yield check_history(folder / line["file"], line["file"], model, parse_label(line["verdict"]), budget)


def parse_label(text: str) -> str | None:
    """Translates a label, which starts with "true", "false" or "unlabelled", into a verdict."""
    return {"true": "valid", "false": "invalid"}.get(text.split(maxsplit=1)[0])


def check_history(path: Path, name: str, model: str, label: str | None, budget: Budget) -> PublishedResult:
    """Checks one history. If the file or the model is rejected, the result has the verdict `REFUSED`."""
    start = time.process_time()
    try:
        history = history_loader.load(path)
        if len(history):
            verdict = check_file(path, model, budget=budget)
        else:  # `check_file` rejects an empty history, but such a history is valid.
            verdict = check(history, make_model(model), require_success=False)
    except (HistoryError, ModelError) as error:
        return PublishedResult(name, model, label, REFUSED, "", 0, time.process_time() - start, 0.0, str(error))
    elapsed_seconds = time.process_time() - start
    return PublishedResult(
        name,
        model,
        label,
        verdict.verdict,
        verdict.way,
        verdict.operations,
        elapsed_seconds,
        verdict.seconds,
        verdict.reason,
    )


def main(arguments: list[str] | None = None) -> int:
    """Prints a Markdown table of the results. Returns 1 if any verdict is wrong."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--seconds", type=float, default=60.0, help="the budget of each history")
    options = parser.parse_args(arguments)
    results: list[PublishedResult] = []
    print("| history | model | label | verdict | way | operations | with loading | checking |")
    print("|---|---|---|---|---|---|---|---|")
    for result in check_folder(options.folder, Budget(seconds=options.seconds)):
        results.append(result)
        print(format_row(result), flush=True)
    print("\n" + summarize(results))
    if all(result.agrees for result in results):
        return 0
    return 1


def format_row(result: PublishedResult) -> str:
    verdict = result.verdict
    if not result.agrees:
        verdict += " **WRONG**"
    return (
        f"| {result.file} | {result.model} | {result.label or ''} | {verdict} | {result.algorithm} | "
        f"{result.operations:,} | {result.seconds:.3f} s | {result.check_seconds:.4f} s |"
    )


def summarize(results: list[PublishedResult]) -> str:
    """Returns the totals, followed by one line for each wrong or missing verdict."""
    labelled = [result for result in results if result.label]
    agreeing = sum(result.verdict == result.label for result in labelled)
    undecided = [result for result in results if result.verdict in {UNKNOWN, REFUSED}]
    totals = (
        f"{len(results)} histories, {len(labelled)} labelled: {agreeing} agree, "
        f"{sum(not result.agrees for result in results)} contradict, {len(undecided)} without a verdict; median "
        f"{statistics.median(result.check_seconds for result in results) * 1e3:.2f} ms, most "
        f"{max(result.check_seconds for result in results):.3f} s of checking."
    )
    lines = [totals]
    lines += [f"wrong: {result.file}: {result.verdict}, not {result.label}" for result in results if not result.agrees]
    lines += [f"{result.verdict}: {result.file} ({result.model}): {result.reason}" for result in undecided]
    return "\n".join(lines)


if __name__ == "__main__":
    sys.exit(main())
