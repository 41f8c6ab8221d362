"""Makes whole comparisons of two equally fast builds, with scripted runs and without files."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from random import Random
from unittest import mock

from splitbrain.harness.campaigns.compare import paired_runs
from splitbrain.harness.campaigns.compare.comparison_result import Comparison
from splitbrain.harness.campaigns.compare.metric_catalog import METRIC_KEYS
from splitbrain.harness.campaigns.compare.metrics import RunMetrics
from splitbrain.harness.campaigns.compare.paired_runs import DEFAULT_SPARE_SEEDS, ComparisonSpec
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.fake_campaign import make_result_with_findings

Rates = Mapping[str, float]  # the share of runs with each signature
Script = Callable[[Plan], Iterable[str]]  # returns the signatures of a run

DEFAULT_SPEC = ComparisonSpec(Plan(), "A", "B", spare_seeds=DEFAULT_SPARE_SEEDS)
RATE_UNDER_NEEDED_FAULTS = 0.7
TIMING_NOISE = 0.03


def make_finding(signature: str) -> Finding:
    rule, _, detail = signature.partition("/")
    return Finding(Outcome.VIOLATION, Check.HISTORY, rule, detail, subject="append", promise="linearizable")


def compare_scripted(script: Script, spec: ComparisonSpec = DEFAULT_SPEC, noise: Random | None = None) -> Comparison:
    def run(plan: Plan) -> RunResult:
        return make_result_with_findings(plan, *(make_finding(signature) for signature in script(plan)))

    return compare_results(run, spec, noise)


def compare_results(run: Callable[[Plan], RunResult], spec: ComparisonSpec, noise: Random | None = None) -> Comparison:
    def measure(result: RunResult, _plan: Plan) -> RunMetrics:
        return RunMetrics(result, {key: noise.lognormvariate(0, TIMING_NOISE) if noise else 1 for key in METRIC_KEYS})

    with mock.patch.multiple(
        paired_runs,
        validate_builds_and_make_run_plan=lambda *_: spec.plan,
        _run_both_builds=lambda plan, *_: [run(own) for own in spec.make_plans(plan)],
        compute_run_performance_metrics=measure,
        _write_comparison_files=lambda *_: None,
    ):
        return paired_runs.compare_builds(spec, SilentProgress())


def simulate_comparison(rates_a: Rates, rates_b: Rates, rng: Random, *, needs_faults: bool = False) -> Comparison:
    """With `needs_faults`, each bug strikes only with some seeds, which are the same for both builds."""
    store = rng.random()

    def draw_failures(plan: Plan) -> Iterable[str]:
        for signature, rate in (rates_a if plan.build == "A" else rates_b).items():
            chance = rate
            if needs_faults:
                has_faults = Random(f"{store} {signature} {plan.seed}").random() < rate / RATE_UNDER_NEEDED_FAULTS
                chance = RATE_UNDER_NEEDED_FAULTS if has_faults else 0
            if rng.random() < chance:
                yield signature

    return compare_scripted(draw_failures, noise=rng)
