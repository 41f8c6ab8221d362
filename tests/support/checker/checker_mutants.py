"""Defines the mutants for mutation testing of the checker: small deliberate bugs that the tests must catch.

Each mutant replaces one piece of text in one module of the checker. The replacement is made in the current source, so
`test_mutants.py` also fails if that text no longer exists.

The numbered reductions that some mutants cite are listed in `checker/search/problem.py`.
"""

from __future__ import annotations

from typing import NamedTuple


class Mutant(NamedTuple):
    """A deliberate bug in the checker, made by replacing the text `before` with `after` in `module`.

    `before` must occur exactly once in the module. `why` explains why the mutated code is wrong. `by` names the check
    in `mutation_checks.py` that runs first, because it is expected to catch the bug.
    """

    name: str
    module: str
    before: str
    after: str
    why: str
    by: str = "registers"


_DEPTH = "splitbrain.checker.search.depth_first"
_SWEEP = "splitbrain.checker.search.breadth_first_search"
_PROBLEM = "splitbrain.checker.search.problem"
_PREFIXES = "splitbrain.checker.fast.append_only"

TWINS = [
    Mutant(
        "depth-first: an update that keeps the current state is linearized eagerly",
        _DEPTH,
        "        for index, bit, op_class in table.readers[passed]:\n"
        "            if not done & bit and step(state, op_class) != ILLEGAL:",
        "        open_ops = [*table.readers[passed], *(row[:3] for row in table.updates[passed])]\n"
        "        for index, bit, op_class in open_ops:\n"
        "            if not done & bit and step(state, op_class) == state:",
        "the state is 1, write(1) and write(2) are open, and a later read returns 1; linearizing write(1) at once"
        " loses the only valid order (reduction 1)",
    ),
    Mutant(
        "depth-first: identical updates are linearized latest return first",
        _DEPTH,
        "if returned[other] < returned[index]",
        "if returned[other] > returned[index]",
        "the update that returns first must be linearized first, because the other one can wait (reduction 4)",
    ),
    Mutant(
        "operations with different results are treated as identical",
        "splitbrain.checker.models.user_model_validation",
        "freeze(op.result), op.type,",
        "op.type,",
        "the model can accept one result and reject another in the same state (reduction 4)",
        "lists",
    ),
    Mutant(
        "depth-first: dominance by used indeterminate operations is reversed",
        _DEPTH,
        "all(map(le, other, used))",
        "all(map(le, used, other))",
        "a search node with more indeterminate operations left can do all that one with fewer can, but not the"
        " reverse (reduction 2)",
        "traps",
    ),
    Mutant(
        "depth-first: memoization ignores the used indeterminate operations",
        _DEPTH,
        "if used in visited or any(",
        "if visited or any(",
        "a search node with more indeterminate operations left can succeed where another one failed",
        "traps",
    ),
    Mutant(
        "depth-first: indeterminate operations never take effect",
        _DEPTH,
        "if used[group] < table.available[passed][group]:",
        "if False:",
        "unlike a failed operation, an indeterminate one may take effect",
    ),
    Mutant(
        "depth-first: an indeterminate operation can take effect before its invocation",
        _DEPTH,
        "self.available.append(tuple(info_counts.values()))",
        "self.available.append(tuple(map(len, problem.info_ops_by_class.values())))",
        "no operation can take effect before it is invoked",
    ),
    Mutant(
        "depth-first: indeterminate operations can be reused without limit",
        _DEPTH,
        "next_used = (*used[:group], used[group] + 1, *used[group + 1 :])",
        "next_used = used",
        "an operation takes effect at most once, so a search that reuses operations cannot prove a history valid",
    ),
    Mutant(
        "breadth-first: an update that keeps the current state is linearized eagerly",
        _SWEEP,
        "        for index, bit in self.sweep.readers.items():\n            if not done & bit and problem",
        "        for index, bit in [*self.sweep.readers.items(), *self.sweep.updates.items()]:\n"
        "            if not done & bit and state == problem",
        "an operation may be linearized eagerly only if it leaves every state unchanged (reduction 1)",
    ),
    Mutant(
        "breadth-first: dominance compares only the total of used indeterminate operations",
        _SWEEP,
        "return all(count <= weak_count for count, weak_count in zip(used, weak_used, strict=True))",
        "return sum(used) <= sum(weak_used)",
        "a configuration that used fewer operations in total may have used up the kind that is needed next (reduction"
        " 2)",
        "traps",
    ),
    Mutant(
        "breadth-first: dominance ignores which writes can be hidden",
        _SWEEP,
        "        if weak_hideable & ~weak_done & ~done & ~hideable:\n            return False\n",
        "",
        "a configuration that can treat a write as overwritten is not dominated by one that cannot (reduction 3)",
        "traps",
    ),
    Mutant(
        "breadth-first: having linearized a write counts as an advantage",
        _SWEEP,
        "(differing & done & reader_bits)",
        "(differing & done)",
        "a linearized write cannot be used again, but a pending one can still provide its value (reduction 3)",
        "traps",
    ),
    Mutant(
        "breadth-first: any update can be hidden by a write",
        _SWEEP,
        "next_hideable |= sweep.blind_bits & ~next_done",
        "next_hideable |= sum(sweep.updates.values()) & ~next_done",
        "a cas has a precondition, so it cannot be placed unseen before an arbitrary write (reduction 3)",
    ),
    Mutant(
        "breadth-first: any update can hide a write",
        _SWEEP,
        "            if is_blind:\n                next_hideable |= sweep.blind_bits & ~next_done",
        "            if hides_writes:\n                next_hideable |= sweep.blind_bits & ~next_done",
        "only a blind write hides an earlier write; a cas would see the written value (reduction 3)",
    ),
    Mutant(
        "breadth-first: an indeterminate write of the current value is always skipped",
        _SWEEP,
        "hides_a_write = is_blind and bool(sweep.blind_bits & ~(done | hideable))",
        "hides_a_write = False",
        "the state is 1, and write(2), cas(1, 3) and an indeterminate write(1) are concurrent; a later read of 3"
        " needs the order write(2), write(1), cas(1, 3)",
        "traps",
    ),
    Mutant(
        "breadth-first: an indeterminate operation is skipped while an identical update is open",
        _SWEEP,
        "if any(not bit & (done | hideable) for bit in self._updates_by_class.get(op_class, {}).values()):",
        "if op_class in self._updates_by_class:",
        "once the open update is linearized, the indeterminate operation may still be needed (reduction 4)",
        "traps",
    ),
    Mutant(
        "breadth-first: one indeterminate operation too many can be used",
        _SWEEP,
        "if used[group] >= sweep.available[op_class]:",
        "if used[group] > sweep.available[op_class]:",
        "an operation takes effect at most once",
    ),
    Mutant(
        "a beam search that dropped configurations reports invalid",
        _SWEEP,
        "        if self.width:\n            return GaveUp(",
        "        if self.width:\n            return Invalid() or GaveUp(",
        "a dropped configuration may have led to a valid order",
        "beam",
    ),
    Mutant(
        "a relaxed search reports valid",
        _SWEEP,
        "            if self.relaxed:\n                return GaveUp(RELAXED_INCONCLUSIVE)\n",
        "",
        "a relaxed search may use an indeterminate operation more than once",
        "beam",
    ),
    Mutant(
        "breadth-first: exceeding a limit reports invalid",
        _SWEEP,
        "        return GaveUp(result.give_up_reason)\n",
        "        return Invalid()\n",
        "a search that gave up has not shown that the history is invalid",
        "limits",
    ),
    Mutant(
        "depth-first: exceeding the node limit reports valid",
        _DEPTH,
        '            return GaveUp(f"a depth-first',
        '            return Valid(()) or GaveUp(f"a depth-first',
        "a search that gave up has not shown that the history is valid",
        "limits",
    ),
    Mutant(
        "a return is ordered before an invocation with the same timestamp",
        "splitbrain.checker.history",
        "key=times.__getitem__",
        "key=lambda endpoint: (times[endpoint], -endpoint)",
        "operations that share a timestamp are concurrent; ordering them causes false alarms with coarse clocks",
        "stamps",
    ),
    Mutant(
        "failed operations are kept in the search",
        _PROBLEM,
        "    if op.type == FAIL:\n        return model.observes(op)\n",
        "",
        "a failed operation certainly had no effect, so reading its value is a violation",
    ),
    Mutant(
        "indeterminate reads are kept and indeterminate updates are dropped",
        _PROBLEM,
        "return op.type != INFO or not model.readonly(op)",
        "return op.type != INFO or model.readonly(op)",
        "an indeterminate read has no result to check, but an indeterminate update may have changed the state",
    ),
    Mutant(
        "True is treated as equal to 1",
        "splitbrain.checker.value_interning",
        "    if value is True or value is False:\n        return Truth.TRUE if value else Truth.FALSE\n",
        "",
        "True equals 1 in Python, but they are different values in a history",
        "values",
    ),
    Mutant(
        'the string "6" is treated as equal to the number 6',
        "splitbrain.checker.value_interning",
        "value is None:\n        return value  # type: ignore[no-any-return]",
        "value is None:\n        return int(value) if kind is str and value.isdigit() else value",
        "types are never coerced, because a client that returns a string for a number has a bug",
        "values",
    ),
    Mutant(
        "every cas is declared read-only",
        "splitbrain.checker.models.registers",
        'same = op.f == "cas" and freeze(op.value[0]) == freeze(op.value[1])',
        'same = op.f == "cas"',
        "a cas changes the state unless its old and new values are equal",
    ),
    Mutant(
        "every cas is declared a blind write",
        "splitbrain.checker.models.registers",
        'return op.f in {"write", "put", "delete"}',
        'return op.f in {"write", "put", "delete", "cas"}',
        "a cas depends on the old state, and a blind write does not",
    ),
    Mutant(
        "classification: an operation that is legal in one state is legal in all",
        "splitbrain.checker.search.operation_kinds",
        "np.where(is_always_legal, NONE,",
        "np.where(legal_count >= 1, NONE,",
        "an operation that is legal in only one state requires that state",
        "tables",
    ),
    Mutant(
        "append-only: an element that was appended twice is treated as unique",
        _PREFIXES,
        "if any(len(inserts[element]) > 1 for element in occurrences):",
        "if any(len(inserts[element]) > 2 for element in occurrences):",
        "it is unknown which of the two appends added the element that was read",
        "lists",
    ),
    Mutant(
        "append-only: real time is checked only against the previous group of operations",
        _PREFIXES,
        "if level and (last_invoked is None or invoked[level[-1]] > invoked[last_invoked]):",
        "if level:",
        "an operation must be checked against the latest invocation in all earlier groups",
        "lists",
    ),
    Mutant(
        "an unknown verdict overrides an invalid one",
        "splitbrain.checker.verdict",
        "_WORST_FIRST = (INVALID, UNKNOWN, VALID)",
        "_WORST_FIRST = (UNKNOWN, INVALID, VALID)",
        "a violation on one key makes the history invalid, even if another key is undecided",
        "keys",
    ),
    Mutant(
        "a valid verdict overrides an unknown one",
        "splitbrain.checker.verdict",
        "_WORST_FIRST = (INVALID, UNKNOWN, VALID)",
        "_WORST_FIRST = (INVALID, VALID, UNKNOWN)",
        "a history is not known to be valid while one of its keys is undecided",
        "keys",
    ),
    Mutant(
        "a put cannot overwrite a string that no get observes",
        "splitbrain.checker.models.string_key_value",
        "if not self.blind(op):",
        "if True:",
        "a put sets its string regardless of the old value",
        "strings",
    ),
]

_COMPILED_DEPTH = "splitbrain.checker.search.compiled_depth_first"
_SETTLING = "splitbrain.checker.search.info_ops"
_ZONES = "splitbrain.checker.fast.unique_value_registers"

KERNELS = [
    Mutant(
        "compiled depth-first: every legal operation is linearized eagerly",
        _COMPILED_DEPTH,
        "readers = cursor[_READERS] & ~cursor[_DONE]",
        "readers = cursor[_OPEN] & ~cursor[_DONE]",
        "only read-only operations may be linearized eagerly (reduction 1)",
    ),
    Mutant(
        "compiled depth-first: identical updates are linearized latest return first",
        _COMPILED_DEPTH,
        "and operations[other, _RETURN_EVENT] < operations[index, _RETURN_EVENT]",
        "and operations[other, _RETURN_EVENT] > operations[index, _RETURN_EVENT]",
        "the update that returns first must be linearized first, because the other one can wait (reduction 4)",
    ),
    Mutant(
        "compiled depth-first: dominance by used indeterminate operations is reversed",
        _COMPILED_DEPTH,
        "((nodes[new, word] | _COUNTER_TOP_BITS) - nodes[other, word])",
        "((nodes[other, word] | _COUNTER_TOP_BITS) - nodes[new, word])",
        "a search node with more indeterminate operations left can do all that one with fewer can, but not the"
        " reverse (reduction 2)",
        "traps",
    ),
    Mutant(
        "compiled depth-first: indeterminate operations never take effect",
        _COMPILED_DEPTH,
        "min(groups[group, _AVAILABLE], _MAX_COUNTER):",
        "0:",
        "unlike a failed operation, an indeterminate one may take effect",
    ),
    Mutant(
        "compiled depth-first: one indeterminate operation too many can be used",
        _COMPILED_DEPTH,
        "if groups[group, _USED] >= min(",
        "if groups[group, _USED] > min(",
        "an operation takes effect at most once",
    ),
    Mutant(
        "compiled depth-first: open operations do not count as observers of a value",
        _COMPILED_DEPTH,
        "observers = cursor[_OPEN] & ~cursor[_DONE] & ~cursor[_BLIND_WRITES]",
        "observers = 0",
        "an indeterminate write must be tried if any open operation could observe its value",
    ),
    Mutant(
        "compiled depth-first: giving up reports invalid",
        _COMPILED_DEPTH,
        '                return GaveUp(f"a depth-first search',
        '                return Refuted() or GaveUp(f"a depth-first search',
        "a search that gave up has not shown that the history is invalid",
        "limits",
    ),
    Mutant(
        "compiled depth-first: running out of nodes counts as a finished search",
        _COMPILED_DEPTH,
        "            return _OUT_OF_NODES\n",
        "            return _EXHAUSTED\n",
        "an order that was not tried may be valid",
        "limits",
    ),
    Mutant(
        "resolving indeterminate operations: values observed through a cas are ignored",
        _SETTLING,
        "        is_observable[new_states] = True",
        "        return is_observable",
        "the state is 0, and write(1) and cas(1, 2) are indeterminate; a read of 2 needs the write, although no read"
        " returns 1 (reduction 5)",
        "traps",
    ),
    Mutant(
        "resolving indeterminate operations: a write is required although its value has another source",
        _SETTLING,
        "(producer_counts[produced] == 1) & (observations.first_return[produced] != NEVER)",
        "observations.first_return[produced] != NEVER",
        "a write must have taken effect only if it is the sole source of an observed value (reduction 6)",
    ),
    Mutant(
        "resolving indeterminate operations: the initial value does not count as a source",
        _SETTLING,
        "    producer_counts[arrays.initial_state] += 1\n",
        "",
        "a read of the initial value does not prove that an indeterminate write of that value took effect",
    ),
    Mutant(
        "resolving indeterminate operations: a write can be observed before its invocation",
        _SETTLING,
        "        if len(too_late):\n",
        "        if False:\n",
        "a read is a violation if it returned before the only write of its value was invoked (reduction 6)",
        "tables",
    ),
    Mutant(
        "zones: an operation that neither reads nor writes starts a block",
        _ZONES,
        "(arrays.requires == NONE) & (arrays.produces != NONE)",
        "arrays.requires == NONE",
        "such an operation, like a ping, belongs to no block, because it can come between a write and its read",
        "tables",
    ),
    Mutant(
        "zones: an operation that neither reads nor writes is linearized first",
        _ZONES,
        "prefix_lengths[earlier_return_counts]",
        "0 * prefix_lengths[earlier_return_counts]",
        "such an operation changes nothing, but its place in the order must still respect real time",
        "tables",
    ),
    Mutant(
        "zones: a value that was written several times is treated as unique",
        _ZONES,
        "            if blocks.producer[value] != NONE:\n                return _SEVERAL_PRODUCERS\n",
        "",
        "the zone algorithm is correct only if each observed value was written once",
    ),
    Mutant(
        "zones: two cas operations can replace the same value",
        _ZONES,
        "            if blocks.consumer[value] != NONE:\n",
        "            if False:\n",
        "if a value was written once and two cas operations replaced it, an update was lost",
        "unique",
    ),
    Mutant(
        "zones: real time is not checked within a block",
        _ZONES,
        "if returned[first] < latest_invocation:",
        "if False:",
        "a read cannot return before the write of its value is invoked",
        "unique",
    ),
    Mutant(
        "zones: a block is compared only with the previous block",
        _ZONES,
        "np.maximum.accumulate(invocations)[:-1]",
        "invocations[:-1]",
        "a block can conflict with any earlier block, not only with the previous one",
        "unique",
    ),
    Mutant(
        "zones: a cycle of cas operations needs no initial write",
        _ZONES,
        "blocks.block[arrays.requires[index]] == NONE:",
        "False:",
        "cas(1, 2) and cas(2, 1) cannot succeed unless the register first gets the value 1 or 2 from elsewhere",
        "unique",
    ),
    Mutant(
        "resolving indeterminate operations: a write must take effect before its first observer is invoked",
        _SETTLING,
        "returned[forced] = observations.first_return[produced]",
        "returned[forced] = arrays.invoked[observations.first_observer[produced]]",
        "the write need only take effect before the earliest return of an operation that observed it (reduction 6)",
    ),
    Mutant(
        "resolving indeterminate operations: all of them are dropped",
        _SETTLING,
        "dropped = info_ops[~is_observable]",
        "dropped = info_ops",
        "dropping an indeterminate operation whose effect was observed makes a valid history look invalid",
    ),
    Mutant(
        "resolving indeterminate operations: operations with unknown effects are ignored",
        "splitbrain.checker.search.problem_arrays",
        "if None in problem.effects:",
        "if not any(problem.effects):",
        "an operation that does not work like a register's may observe a dropped operation (reductions 5 and 6)",
    ),
]

_APPENDS = "splitbrain.checker.transactions.list_append"
_CYCLES = "splitbrain.checker.transactions.cycles"

TRANSACTIONS = [
    Mutant(
        "transactions: real-time order is ignored",
        _CYCLES,
        "    if not realtime_kinds:\n        return\n",
        "    return\n",
        "under strict serializability, a transaction precedes all transactions that were invoked after it returned",
        "transactions",
    ),
    Mutant(
        "transactions: the version order is reversed",
        _APPENDS,
        "edges.extend(table.txn[earlier], table.txn[later], numba_graph_loops.WW, later)",
        "edges.extend(table.txn[later], table.txn[earlier], numba_graph_loops.WW, later)",
        "a later element of a list was appended later",
        "transactions",
    ),
    Mutant(
        "transactions: anti-dependencies are ignored",
        _APPENDS,
        "    has_rw_edge = (overwrites < versions.first[table.key[reads] + 1]) & ~reads_own_append\n",
        "    has_rw_edge = (overwrites < versions.first[table.key[reads] + 1]) & False\n",
        "a transaction that misses an element precedes the transaction that appended it (an rw edge)",
        "transactions",
    ),
    Mutant(
        "transactions: an indeterminate transaction is not committed although its append was read",
        _APPENDS,
        "findings.committed[txns[table.status[txns] == INDETERMINATE]] = True",
        "findings.committed[txns[table.status[txns] == INDETERMINATE]] = False",
        "an append that was read took effect, so its transaction committed",
        "transactions",
    ),
    Mutant(
        "transactions: reads of failed appends are accepted",
        _APPENDS,
        "    if not len(aborted):\n        return\n",
        "    return\n",
        "a failed transaction certainly had no effect, so reading its append is an aborted read (G1a)",
        "transactions",
    ),
]

ALL = [*TWINS, *KERNELS, *TRANSACTIONS]
"""All mutants of the checker."""
