"""Wraps the model of a register or a set, to check it for read-after-write instead of linearizability."""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable, Sequence
from copy import copy
from typing import Any

from msgspec.structs import replace

from ..budget import Budget, BudgetMeter
from ..explain import rules
from ..fate.trace import Response, get_end
from ..history import OK, History, Op, freeze
from ..models.base import Model
from ..models.registers import Register
from ..models.results.inference import get_possible_return_value_meanings, list_result_interpretations
from ..models.results.interpretation import Interpretation, summarize_unchecked_results
from ..models.results.meanings import Meaning, ReplacedValue
from ..models.results.model import ResultCheckingModel
from ..models.sets import ElementSet, GrowOnlySet
from ..models.string_key_value import KeyValueStrings
from ..subhistories import split_into_independent_objects
from ..verdict import INVALID, VALID, Verdict
from .freshness import READ_AFTER_WRITE
from .traces import OPTIONAL_UPDATES, RegularRegisterTrace, RegularSetTrace, RegularTrace, Write, WrongRead
from .wording import explain_element_read, explain_register_read

DATA_MODELS = (Register, KeyValueStrings, ElementSet, GrowOnlySet)
_READS = frozenset({"read", "get", "contains"})


class ReadAfterWrite(Model):
    """Checks each key, or each element of a set, as a regular register. `model` is one of `DATA_MODELS`."""

    def __init__(self, model: Model) -> None:
        self.model = model
        self.name = model.name
        self.init = model.init
        self.functions = model.functions
        self.unfolds = model.unfolds
        self.aliases = model.aliases  # type: ignore[misc]

    def partition(self, op: Op) -> Hashable:
        return self.model.partition(op)

    def readonly(self, op: Op) -> bool:
        return op.f in _READS

    def unfolded(self, op: Op, operations: Sequence[Op]) -> Sequence[Op] | None:
        return self.model.unfolded(op, operations)

    def refuses(self, op: Op) -> str:
        if op.f == "append":
            return f"{READ_AFTER_WRITE} does not define appends, which need an order of the updates"
        return self.model.refuses(op)

    def remarks(self, history: History) -> list[str]:
        remarks = []
        if "cas" in history.functions():
            remarks.append(f"{READ_AFTER_WRITE} checks no conditions: a cas counts as a plain write, unless it failed")
        if isinstance(self.model, ElementSet):
            remarks.append(f"{READ_AFTER_WRITE} does not check what add and remove return")
        if not any(op.f in _READS and op.type == OK for op in history):
            remarks.append(f"{READ_AFTER_WRITE} checks only reads, and none succeeded")
        return remarks

    def list_interpretations(self, recorded: History, history: History) -> list[Interpretation]:
        """A 0 may be a return code, or say that nothing changed. The latter excuses reads, so it is only a fallback."""
        interpretations = self._interpret_results(recorded, history, self.model)
        undeclared = get_possible_return_value_meanings(self.model).keys() - self.model.meanings.keys()
        coded = [f for f in sorted(OPTIONAL_UPDATES & undeclared) if _may_return_codes(history, f)]
        if not coded or history.workloads():
            return interpretations
        strict = copy(self.model)
        strict.meanings = {**strict.meanings, **dict.fromkeys(coded, Meaning.name)}
        fallbacks = [
            option._replace(is_fallback=True)
            for option in interpretations
            if any(choice.subject in coded and choice.meaning != Meaning.name for choice in option.choices)
        ]
        return [*self._interpret_results(recorded, history, strict), *fallbacks]

    def _interpret_results(self, recorded: History, history: History, model: Model) -> list[Interpretation]:
        """The result of an update still tells whether it took effect, but not what it found."""
        interpretations = []
        for option in list_result_interpretations(recorded, history, model):
            ignored = list(option.ignored)
            if isinstance(option.model, ResultCheckingModel):
                ignored += summarize_unchecked_results("updates", filter(option.model.checks_result, option.history))
            plain = (option.relaxed or option).history
            flagless = {f for f, meaning in model.meanings.items() if meaning == Meaning.name}
            flagless |= {choice.subject for choice in option.choices if choice.meaning == ReplacedValue.name}
            if flagless & OPTIONAL_UPDATES:
                plain = History(replace(op, result=None) if op.f in flagless else op for op in plain)
            interpretations.append(option._replace(history=plain, model=self, ignored=ignored, relaxed=None))
        return interpretations

    def trace_key(self, operations: Sequence[Op], meter: BudgetMeter | None = None) -> RegularTrace:
        meter = meter or BudgetMeter(Budget(seconds=None))
        operations = list(meter.iter_with_budget(operations))
        writes = [Write(op, self._get_written_value(op)) for op in operations if op.f not in _READS]
        reads = [op for op in operations if op.f in _READS and op.type == OK]
        if isinstance(self.model, GrowOnlySet):
            return RegularSetTrace(writes, [Response(op, op.result or []) for op in reads], self.init, meter)
        initial = self.init
        if isinstance(self.model, ElementSet):
            initial = freeze(freeze(operations[0].value) in self.init)
        elif isinstance(self.model, Register):
            initial = self.init[0]
        return RegularRegisterTrace(writes, [Response(op, self._freeze(op.result)) for op in reads], initial, meter)

    def judge(self, history: History, meter: BudgetMeter) -> Verdict:
        verdict = Verdict(verdict=VALID, model=self.name, way=READ_AFTER_WRITE, operations=len(history))
        violations: list[tuple[Hashable, RegularTrace, WrongRead]] = []
        for key, operations in split_into_independent_objects(history, self.model).items():
            trace = self.trace_key(operations, meter)
            violations += [(key, trace, wrong) for wrong in trace.wrong_reads]
            verdict.per_key.append(_summarize_key(key, operations, trace))
        if not violations:
            return verdict
        violations.sort(key=lambda violation: _rank(*violation[1:]))
        counts = Counter(rule for rule, _ in dict.fromkeys((w.rule, w.read.invoked) for *_, w in violations))
        verdict.anomalies = {rule: {"count": count, "forbidden": True} for rule, count in counts.items()}
        verdict.key, _, wrong = violations[0]
        verdict.verdict = INVALID
        explain = explain_element_read if isinstance(self.model, GrowOnlySet) else explain_register_read
        verdict.explanation = explain(wrong)
        core = sorted(filter(None, (wrong.source, wrong.missed, wrong.read)), key=lambda op: op.invoked)
        verdict.core = [op.as_dict() for op in core]
        verdict.first_impossible = wrong.read.as_dict()
        return verdict

    def _get_written_value(self, op: Op) -> Hashable:
        if isinstance(self.model, ElementSet):
            return freeze(op.f == "add")
        if op.f == "delete":
            return self._freeze(None)
        return self._freeze(op.value[1] if op.f == "cas" else op.value)

    def _freeze(self, value: Any) -> Hashable:
        return "" if value is None and isinstance(self.model, KeyValueStrings) else freeze(value)


def _may_return_codes(history: History, f: str) -> bool:
    """Unlike a count or a flag, a return code is 0 for success and negative otherwise."""
    results = [op.result for op in history if op.f == f and op.type == OK and op.result is not None]
    return 0 in results and all(type(result) is int and result <= 0 for result in results)


def _rank(trace: RegularTrace, wrong: WrongRead) -> tuple[int, int, int]:
    """Puts unexpected values first, and then what looks most like a loss."""
    return rules.severity(wrong.rule), -trace.count_lasting_misses(wrong), get_end(wrong.read)


def _summarize_key(key: Hashable, operations: Sequence[Op], trace: RegularTrace) -> dict[str, Any]:
    return {
        "key": key,
        "verdict": INVALID if trace.wrong_reads else VALID,
        "operations": len(operations),
        "unanswered": sum(op.returned is None for op in operations),
        "way": READ_AFTER_WRITE,
        "seconds": 0.0,
        "reason": "",
    }
