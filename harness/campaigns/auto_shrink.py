"""The smallest example of each new group of failures, where the simulator can find it."""

from __future__ import annotations

from pathlib import Path

import msgspec

from splitbrain.harness.campaigns.aggregate import FailureExample, FailureGroup
from splitbrain.harness.campaigns.failure_groups import KNOWN
from splitbrain.harness.campaigns.report import CampaignReport
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.driver.scenario import decode_scenario, encode_scenario
from splitbrain.harness.failures.shrink_sim import shrink_simulated_run
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import ProgressReporter, SilentProgress

SHARE = 0.1  # of the time that the campaign has taken
LEAST_SECONDS, MOST_SECONDS = 5.0, 60.0  # for each group
SCENARIO = "smallest.json"


def shrink_new_failures(night: CampaignReport, progress: ProgressReporter) -> None:
    """Takes from each example all that its failure does not need. Ctrl-C ends that and nothing else."""
    groups = [group for group in night.groups if _can_shrink(night, group)]
    if not groups:
        return
    seconds = min(MOST_SECONDS, max(LEAST_SECONDS, SHARE * night.results.seconds / len(groups)))
    for number, group in enumerate(groups, 1):
        progress.print_message(f"minimal scenario {number} of {len(groups)}: {group.signatures[0]}")
        strain = group.best_bucket
        try:
            strain.example = _shrunk(strain.example, seconds)
        except KeyboardInterrupt:
            progress.print_message("interrupted: the other failures keep their whole scenarios")
            return


def _can_shrink(night: CampaignReport, group: FailureGroup) -> bool:
    example = group.best_bucket.example
    simulated = night.metadata.cells[example.cell].plan.cluster == "sim"
    return bool(simulated and example.run and night.status(group) != KNOWN)


def _shrunk(example: FailureExample, seconds: float) -> FailureExample:
    place = Path(example.run)
    try:
        scenario = decode_scenario((place / "scenario.json").read_bytes())
        if scenario.failure is None:
            return example
        found = shrink_simulated_run(scenario, seconds, SilentProgress()).scenario
    except (OSError, UsageError, ClusterError):
        return (
            example  # it does not fail often enough elsewhere, or is of another revision: the whole run is the example
        )
    (place / SCENARIO).write_bytes(encode_scenario(found))
    return msgspec.structs.replace(example, scenario=str(place / SCENARIO), story=found.summary)
