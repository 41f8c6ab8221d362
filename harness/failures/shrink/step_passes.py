"""Proposes shorter and plainer scripts for the move `steps` (`harness/faults/compound/simple_steps.py`)."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from splitbrain.harness.cluster import Fault
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.episodes import build_repeating_scenario
from splitbrain.harness.failures.fault_times import scheduled_start_time_ns
from splitbrain.harness.faults.compound.catalog import takes_steps
from splitbrain.harness.faults.compound.simple_steps import WAYS_OUT, SimpleStep, Verb, drop_idle_steps, parse_step
from splitbrain.harness.util.units import SECOND

FIRST_TAIL_LENGTH = 4
STEP_SECONDS = 0.3  # times `time_scale`; a script that takes longer delays the next round
ROUNDS = 3
PLAINER_VERBS = {Verb.POWER: Verb.KILL, Verb.HOLD: Verb.CUT}


def list_given_steps(fault: Fault) -> list[SimpleStep]:
    texts = fault.parameters.get("steps", ()) if takes_steps(fault) else ()
    return [parse_step(text, fault.parameters["order"]) for text in texts]


def shorten_scripts(scenario: Scenario) -> Iterator[Scenario]:
    for index, fault in reversed(list(enumerate(scenario.faults))):
        steps = list_given_steps(fault)
        for candidate in map(drop_idle_steps, _propose_steps(steps)):
            if candidate and candidate != steps:
                yield _replace_script(scenario, index, candidate)


def _propose_steps(steps: Sequence[SimpleStep]) -> Iterator[list[SimpleStep]]:
    """A missed demand ends a script, so its end matters most. A node that was out before a tail begins stays out."""
    length = FIRST_TAIL_LENGTH
    while length < len(steps):
        yield [*_list_open_steps(steps[:-length]), *steps[-length:]]
        length *= 2
    size = len(steps) // 2
    while size:
        yield from ([*steps[:start], *steps[start + size :]] for start in range(0, len(steps) - size, size))
        size //= 2
    for index, step in enumerate(steps):
        plainer = step._replace(verb=PLAINER_VERBS.get(step.verb, step.verb), updates=min(1, step.updates))
        yield [*steps[:index], plainer, *steps[index + 1 :]]


def _list_open_steps(steps: Sequence[SimpleStep]) -> list[SimpleStep]:
    by_node: dict[tuple[bool, str], SimpleStep] = {}
    for step in steps:
        keys = [(step.verb in {Verb.REMOVE, Verb.ADD}, node) for node in step.nodes]
        if step.verb in {*WAYS_OUT, Verb.REMOVE}:
            by_node[keys[0]] = step
        elif step.verb in {Verb.BACK, Verb.ADD}:
            by_node = {key: each for key, each in by_node.items() if key not in keys}
    return list(by_node.values())


def _replace_script(scenario: Scenario, index: int, steps: Sequence[SimpleStep]) -> Scenario:
    """A script that runs alone needs only a few rounds."""
    fault, seconds = scenario.faults[index], STEP_SECONDS * len(steps) * max(1.0, scenario.plan.time_scale)
    until_ns = scheduled_start_time_ns(fault) + round(seconds * SECOND)
    fault = replace(fault, parameters={**fault.parameters, "steps": list(map(str, steps))}, until=until_ns)
    faults = (*scenario.faults[:index], fault, *scenario.faults[index + 1 :])
    run_seconds = min(scenario.plan.seconds, ROUNDS * (seconds + 1) + 2) if len(faults) == 1 else scenario.plan.seconds
    return build_repeating_scenario(scenario, [faults], run_seconds)
