"""Says which writes a run's write faults could not fail (`harness/faults/storage/write_faults.py`)."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from splitbrain.harness.faults.catalog import find_write_fault_ids
from splitbrain.harness.faults.storage.write_faults import WriteFaultEvidence, explain_no_error
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.text import join_with_and


def describe_unreached_writes(log: RunLog) -> Iterator[str]:
    """Yields the caveats of a pass."""
    fault_ids = find_write_fault_ids(log.schedule)
    records = [
        msgspec.convert(step.evidence, WriteFaultEvidence) for step in log.faults.steps if step.fault in fault_ids
    ]
    counts = [each for record in records for each in record.writes.values()]
    if counts and not any(each.first_call for each in counts):
        yield f"not tested: write errors, since {explain_no_error(counts)}"
    elif any(each.missed_aio or (each.undelivered_aio and not each.failed_aio) for each in counts):
        yield "not tested: errors of some writes through Linux AIO, which could not be delivered"
    if paths := sorted({path for record in records for path in record.mapped_files}):
        yield f"not tested: errors of writes through mmap, which the store uses for {join_with_and(paths)}"
