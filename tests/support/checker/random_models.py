"""Generates random models as small transition tables, like user-defined models, and histories for those models."""

from __future__ import annotations

from random import Random

from splitbrain.checker.history import FAIL, INFO, OK, History, Op
from splitbrain.checker.models.base import NOTHING, Effect, Model, State

Transitions = tuple[int | None, ...]
"""The next state for each current state of one function. None means that the function is illegal in that state."""


class TableModel(Model):
    """A model with one table row per function.

    It declares effects and read-only or blind functions only on request, because most users' models declare neither.
    """

    name, init = "table", 0

    def __init__(self, rows: list[Transitions], *, effects: bool = False, kinds: bool = False) -> None:
        self.rows = {f"f{number}": row for number, row in enumerate(rows)}
        self.functions = frozenset(self.rows)
        self._declares_effects = effects
        self._declares_kinds = kinds

    def step(self, state: State, op: Op) -> State | None:
        return self.rows[op.f][state]  # type: ignore[no-any-return]

    def readonly(self, op: Op) -> bool:
        return self._declares_kinds and all(
            next_state in (None, state) for state, next_state in enumerate(self.rows[op.f])
        )

    def blind(self, op: Op) -> bool:
        return self._declares_kinds and None not in self.rows[op.f] and len(set(self.rows[op.f])) == 1

    def effect(self, op: Op) -> Effect | None:
        if self._declares_effects:
            return to_effect(self.rows[op.f])
        return None


class TableModelWithoutEffects(TableModel):
    """A table model that does not override `effect`. Only for such a model does the checker infer the effects."""

    effect = Model.effect


def to_effect(row: Transitions) -> Effect | None:
    """Returns the function in assignment form (a required state and a new state), or None if it has no such form."""
    legal = [state for state, next_state in enumerate(row) if next_state is not None]
    if not legal:
        return Effect("a state that there is not", NOTHING)
    changes = any(row[state] != state for state in legal)
    if len(legal) == 1:
        if changes:
            return Effect(legal[0], row[legal[0]])
        return Effect(legal[0], NOTHING)
    if len(legal) < len(row):
        return None
    if not changes:
        return Effect(NOTHING, NOTHING)
    if len(set(row)) == 1:
        return Effect(NOTHING, row[0])
    return None


def make_row(transitions: dict[int, int], states: int) -> Transitions:
    return tuple(transitions.get(state) for state in range(states))


def random_row(rng: Random, states: int) -> Transitions:
    """Returns a random function: a no-op, a write, a read, a cas, a partial read or write, or an arbitrary one."""
    kind = rng.choice(["ping", "write", "read", "cas", "partial read", "partial write", "any"])
    target = rng.randrange(states)
    other = rng.randrange(states)
    all_states = range(states)
    if kind == "ping":
        return tuple(all_states)
    if kind == "write":
        return tuple(target for _ in all_states)
    if kind == "read":
        return make_row({target: target}, states)
    if kind == "cas":
        return make_row({target: other}, states)
    if kind == "partial read":
        return make_row({state: state for state in all_states if rng.random() < 0.6}, states)
    if kind == "partial write":
        return make_row({state: target for state in all_states if rng.random() < 0.6}, states)
    return tuple(rng.choice([None, *all_states]) for _ in all_states)


def random_model(rng: Random) -> TableModel:
    """Returns a model with 2 to 4 states and 3 to 6 functions.

    In a third of the models, every function has assignment form, so that the near-linear algorithms apply.
    """
    states = rng.randint(2, 4)
    only_assignments = rng.random() < 1 / 3
    rows: list[Transitions] = []
    count = rng.randint(3, 6)
    while len(rows) < count:
        row = random_row(rng, states)
        if not only_assignments or to_effect(row) is not None:
            rows.append(row)
    if rng.random() < 0.5:
        return TableModelWithoutEffects(rows, kinds=rng.random() < 0.3)
    return TableModel(rows, effects=True, kinds=rng.random() < 0.5)


def random_history(rng: Random, model: TableModel, max_operations: int = 9) -> list[Op]:
    """Simulates a few operations on the model and changes some functions at random, which often makes it invalid."""
    clients = rng.randint(1, 5)
    max_delay = rng.choice([1, 3, 8])
    idle_from = [0] * clients
    calls = []
    for number in range(rng.randint(1, max_operations)):
        client = rng.randrange(clients)
        begin = idle_from[client] + rng.randrange(3)
        effect_time = begin + rng.randrange(max_delay)
        end = effect_time + rng.randrange(max_delay)
        idle_from[client] = end + rng.randint(0, 1)
        calls.append((effect_time, rng.random(), number, begin, end))
    info_probability = rng.choice([0.0, 0.2, 0.5])
    corruption_probability = rng.choice([0.0, 0.2, 0.5])
    state = 0
    names = sorted(model.rows)
    operations = []
    for _, coin, number, begin, end in sorted(calls):
        legal = [name for name in names if model.rows[name][state] is not None]
        f = rng.choice(legal or names)
        return_time: int | None = end
        if f not in legal or rng.random() < 0.05:
            outcome = FAIL
        elif rng.random() < info_probability:
            outcome = INFO
            return_time = None
        else:
            outcome = OK
        if outcome == OK or (outcome == INFO and coin < 0.5):
            state = model.rows[f][state]  # type: ignore[assignment]
        if outcome == OK and rng.random() < corruption_probability:
            f = rng.choice(names)
        operations.append(Op(process=number, f=f, type=outcome, invoked=0, invoke_time=begin, return_time=return_time))
    return list(History.from_intervals(operations))


def random_model_and_history(rng: Random) -> tuple[TableModel, list[Op]]:
    model = random_model(rng)
    return model, random_history(rng, model)
