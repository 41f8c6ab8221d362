"""Makes, records and judges the runs of the yardstick.

python -m tests.support.harness.yardstick.runs [NAME_PREFIX...]    records all cases again, or those that are named
"""

import json
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from fnmatch import fnmatchcase
from pathlib import Path

from msgspec.structs import replace

from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.diagnosis.failure import list_other_forms
from splitbrain.harness.diagnosis.signatures import select_failures
from splitbrain.harness.reports.stored_run import read_stored_run
from splitbrain.harness.reports.text.findings import format_findings_as_lines
from splitbrain.harness.runner.observer import observe_run
from splitbrain.harness.runner.run_log_file import read_run_log
from splitbrain.harness.runner.run_result import restore_run_result
from tests.support.harness import corpus
from tests.support.harness.yardstick.behaviours import CASES
from tests.support.source_tree import ROOT

RECORDINGS = corpus.CORPUS / "yardstick"
ADAPTER = Path(__file__).with_name("adapter.py").relative_to(ROOT)
WITNESS = b"the behaviour shows"
CLUSTERS_AT_ONCE = 2


def run_case(case, out):
    """Runs it on real nodes, and returns the run's folder."""
    options = {"system": ADAPTER, "build": case.behaviour, "faults": case.faults, "cluster": case.cluster, "out": out}
    options |= {"workload": case.workload, "nodes": 3, "rate": 30, "time": 10, "seed": 1}
    command = [ROOT / "splitbrain", "run", "--skip-adapter-check", "--json"]
    command += [f"--{name}={value}" for name, value in options.items()]
    process = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert process.stdout, process.stderr
    return Path(json.loads(process.stdout)["run"])


def judge_run(folder):
    """Returns the result that today's rules give a run. Its stored verdict plays no part."""
    stored, log = read_stored_run(folder), read_run_log(folder)
    analysis = analyze_run(log)
    return replace(
        restore_run_result(str(folder), stored),
        outcome=analysis.outcome,
        reasons=format_findings_as_lines(analysis.findings),
        findings=analysis.findings,
        symptoms=analysis.symptoms,
        excused_crashes=analysis.excused_crashes,
        caveats=analysis.caveats,
        observation=observe_run(folder, log, analysis, stored)[0],
    )


def find_mistake(case, result):
    """Returns how the result differs from the expected one, or None."""
    outputs = (path.read_bytes() for path in Path(result.run).glob("nodes/*/stdout.log"))
    if case.behaviour != "correct" and not any(WITNESS in output for output in outputs):
        return "the behaviour never showed"
    signatures = sorted(select_failures(result.findings))
    # Each rollback is judged alone, so one may prove a loss while the next leaves only a sign of it.
    signs = {form for signature in signatures for form in list_other_forms(signature)}
    decided = [signature for signature in signatures if signature not in signs]
    are_expected = len(decided) == len(case.signatures) and all(map(fnmatchcase, decided, case.signatures))
    if result.outcome == case.outcome and are_expected:
        return None
    difference = f"expected {case.outcome} {list(case.signatures)}, got {result.outcome} {signatures}"
    return "\n".join([difference, *result.reasons])


def record(case, out):
    """Keeps a run that is judged wrongly too, since the rules may be at fault."""
    folder = run_case(case, out)
    corpus.pack(case.name, folder, RECORDINGS)
    mistake = find_mistake(case, judge_run(folder))
    print(f"{case.name}: {f'WRONG, see {folder}: {mistake}' if mistake else 'right'}", flush=True)
    return mistake is None


if __name__ == "__main__":
    cases = [case for name, case in CASES.items() if name.startswith(tuple(sys.argv[1:]) or "")]
    if not cases:
        sys.exit(__doc__)
    RECORDINGS.mkdir(exist_ok=True)
    out = tempfile.mkdtemp(prefix="yardstick-")
    with ThreadPoolExecutor(CLUSTERS_AT_ONCE) as pool:
        are_right = list(pool.map(lambda case: record(case, out), cases))
    print(f"{are_right.count(False)} of {len(cases)} wrong; the runs are in {out}")
    sys.exit(not all(are_right))
