"""Wrong checkers: each is one module of the checker with one piece of text replaced, and why that is wrong.

They are made of the sources as they stand, so a mutant whose text is gone is a failing test, too (`test_mutants.py`).
"""

from __future__ import annotations

from typing import NamedTuple


class Mutant(NamedTuple):
    """`before` must stand in the module exactly once; `by` names the part of the battery that is tried first."""

    name: str
    module: str
    before: str
    after: str
    why: str
    by: str = "registers"


_DEPTH = "splitbrain.checker.search.depth_first"
_SWEEP = "splitbrain.checker.search.breadth_first_search"
_PROBLEM = "splitbrain.checker.search.encode_operations_as_integers"
_PREFIXES = "splitbrain.checker.fast.append_only"

TWINS = [
    Mutant(
        "depth first: whatever leaves this state is linearized at once",
        _DEPTH,
        "        for index, bit, op_class in table.readers[passed]:\n"
        "            if not done & bit and step(state, op_class) != ILLEGAL:",
        "        open_ops = [*table.readers[passed], *(row[:3] for row in table.updates[passed])]\n"
        "        for index, bit, op_class in open_ops:\n"
        "            if not done & bit and step(state, op_class) == state:",
        "state 1, write(1) and later write(2) open, then read 1: using write(1) up loses the only order (reduction 1)",
    ),
    Mutant(
        "depth first: the operation that returns last of its twins goes first",
        _DEPTH,
        "if returned[other] < returned[index]",
        "if returned[other] > returned[index]",
        "the one with the earlier deadline must go first: the later one can wait (reduction 4)",
    ),
    Mutant(
        "twins by function and value, whatever they answered",
        "splitbrain.checker.models.user_model_validation",
        "freeze(op.result), op.type,",
        "op.type,",
        "operations with different answers do not step alike (reduction 4)",
        "lists",
    ),
    Mutant(
        "depth first: who used more unanswered operations dominates",
        _DEPTH,
        "all(map(le, other, used))",
        "all(map(le, used, other))",
        "whoever has more left can repeat any continuation, not the other way round (reduction 2)",
        "traps",
    ),
    Mutant(
        "depth first: nodes told apart without the unanswered operations used",
        _DEPTH,
        "if used in visited or any(",
        "if visited or any(",
        "a node that has more unanswered operations left can succeed where another one failed",
        "traps",
    ),
    Mutant(
        "depth first: unanswered operations never take effect",
        _DEPTH,
        "if used[group] < table.available[passed][group]:",
        "if False:",
        "info is no fail: it may take effect",
    ),
    Mutant(
        "depth first: an unanswered operation may take effect before it was invoked",
        _DEPTH,
        "self.available.append(tuple(info_counts.values()))",
        "self.available.append(tuple(map(len, problem.info_ops_by_class.values())))",
        "its interval begins at its invocation",
    ),
    Mutant(
        "depth first: unanswered operations never run out",
        _DEPTH,
        "next_used = (*used[:group], used[group] + 1, *used[group + 1 :])",
        "next_used = used",
        "each may take effect once: this is the relaxed search, which may not say valid",
    ),
    Mutant(
        "sweep: whatever leaves this state is linearized at once",
        _SWEEP,
        "        for index, bit in self.sweep.readers.items():\n            if not done & bit and problem",
        "        for index, bit in [*self.sweep.readers.items(), *self.sweep.updates.items()]:\n"
        "            if not done & bit and state == problem",
        "only operations that leave *every* state unchanged may go at once (reduction 1)",
    ),
    Mutant(
        "sweep: unanswered operations of all classes count as one",
        _SWEEP,
        "return all(count <= weak_count for count, weak_count in zip(used, weak_used, strict=True))",
        "return sum(used) <= sum(weak_used)",
        "who used fewer in all may have used up the one class that is needed (reduction 2)",
        "traps",
    ),
    Mutant(
        "sweep: marks of the weaker configuration do not count",
        _SWEEP,
        "        if weak_hideable & ~weak_done & ~done & ~hideable:\n            return False\n",
        "",
        "a configuration that may discharge a write for free is not dominated by one that may not (reduction 3)",
        "traps",
    ),
    Mutant(
        "sweep: done writes dominate",
        _SWEEP,
        "(differing & done & reader_bits)",
        "(differing & done)",
        "a write that is done can't be used again; one that is not may still bring its value (reduction 3)",
        "traps",
    ),
    Mutant(
        "sweep: every update is marked as hidden",
        _SWEEP,
        "next_hideable |= sweep.blind_bits & ~next_done",
        "next_hideable |= sum(sweep.updates.values()) & ~next_done",
        "a cas has a condition: it can't stand unseen before any write (reduction 3)",
    ),
    Mutant(
        "sweep: writes are marked by every update",
        _SWEEP,
        "            if is_blind:\n                next_hideable |= sweep.blind_bits & ~next_done",
        "            if hides_writes:\n                next_hideable |= sweep.blind_bits & ~next_done",
        "a write is hidden only behind a blind one: right before a cas it would change what that sees (reduction 3)",
    ),
    Mutant(
        "sweep: an unanswered write of the present value hides nothing",
        _SWEEP,
        "hides_a_write = is_blind and bool(sweep.blind_bits & ~(done | hideable))",
        "hides_a_write = False",
        "1; write 2 beside an info write 1 and cas(1, 3); read 3 needs write 2, write 1, cas, read",
        "traps",
    ),
    Mutant(
        "sweep: unanswered operations before their open twins",
        _SWEEP,
        "if any(not bit & (done | hideable) for bit in self._updates_by_class.get(op_class, {}).values()):",
        "if op_class in self._updates_by_class:",
        "once the open twin is done an unanswered one may still be needed (reduction 4)",
        "traps",
    ),
    Mutant(
        "sweep: more unanswered operations than there are",
        _SWEEP,
        "if used[group] >= sweep.available[op_class]:",
        "if used[group] > sweep.available[op_class]:",
        "each may take effect once",
    ),
    Mutant(
        "a beam that dropped configurations says invalid",
        _SWEEP,
        "        if self.width:\n            return GaveUp(",
        "        if self.width:\n            return Invalid() or GaveUp(",
        "the order may be among those that were dropped",
        "beam",
    ),
    Mutant(
        "a relaxed search says valid",
        _SWEEP,
        "            if self.relaxed:\n                return GaveUp(RELAXED_INCONCLUSIVE)\n",
        "",
        "operations were used more than once",
        "beam",
    ),
    Mutant(
        "a sweep that outgrew its limit says invalid",
        _SWEEP,
        "        return GaveUp(result.give_up_reason)\n",
        "        return Invalid()\n",
        "unknown is no verdict on the store",
        "limits",
    ),
    Mutant(
        "depth first: out of nodes means valid",
        _DEPTH,
        '            return GaveUp(f"a depth-first',
        '            return Valid(()) or GaveUp(f"a depth-first',
        "unknown is no verdict on the store",
        "limits",
    ),
    Mutant(
        "an operation that returned where another one is invoked came before it",
        "splitbrain.checker.history",
        "endpoints.sort()",
        "endpoints.sort(key=lambda endpoint: (endpoint[0], -endpoint[1]))",
        "intervals are closed: the other order raises false alarms on coarse clocks",
        "stamps",
    ),
    Mutant(
        "failed operations may have happened",
        _PROBLEM,
        "    if op.type == FAIL:\n        return model.observes(op)\n",
        "",
        "a fail certainly did not happen: a read of its value is a violation",
    ),
    Mutant(
        "unanswered reads must fit",
        _PROBLEM,
        "return op.type != INFO or not model.readonly(op)",
        "return op.type != INFO or model.readonly(op)",
        "unanswered reads have no answer that could fit, unanswered writes may matter",
    ),
    Mutant(
        "true is 1",
        "splitbrain.checker.value_interning",
        "    if value is True or value is False:\n        return Truth.TRUE if value else Truth.FALSE\n",
        "",
        "in Python True equals 1, in a history it does not",
        "values",
    ),
    Mutant(
        '"6" is 6',
        "splitbrain.checker.value_interning",
        "value is None:\n        return value  # type: ignore[no-any-return]",
        "value is None:\n        return int(value) if kind is str and value.isdigit() else value",
        "types are never coerced: a client that answers strings has a bug",
        "values",
    ),
    Mutant(
        "every cas is declared read-only",
        "splitbrain.checker.models.registers",
        'same = op.f == "cas" and freeze(op.value[0]) == freeze(op.value[1])',
        'same = op.f == "cas"',
        "a false declaration makes a false verdict",
    ),
    Mutant(
        "every cas is declared blind",
        "splitbrain.checker.models.registers",
        'return op.f in {"write", "put", "delete"}',
        'return op.f in {"write", "put", "delete", "cas"}',
        "a false declaration makes a false verdict",
    ),
    Mutant(
        "learning: what is legal somewhere is legal everywhere",
        "splitbrain.checker.search.classify_reads_and_writes",
        "np.where(is_always_legal, NONE,",
        "np.where(legal_count >= 1, NONE,",
        "an operation that is legal in one state requires it",
        "tables",
    ),
    Mutant(
        "prefixes: an element that was appended twice",
        _PREFIXES,
        "if any(len(inserts[element]) > 1 for element in occurrences):",
        "if any(len(inserts[element]) > 2 for element in occurrences):",
        "which of two appends brought an element that was read is not known",
        "lists",
    ),
    Mutant(
        "prefixes: real time from the last operation only",
        _PREFIXES,
        "if level and (last_invoked is None or invoked[level[-1]] > invoked[last_invoked]):",
        "if level:",
        "every earlier operation counts, not only the one before: the greatest invocation so far",
        "lists",
    ),
    Mutant(
        "unknown hides an invalid elsewhere",
        "splitbrain.checker.verdict",
        "_WORST_FIRST = (INVALID, UNKNOWN, VALID)",
        "_WORST_FIRST = (UNKNOWN, INVALID, VALID)",
        "a violation of one key is a violation, whatever is unknown of another",
        "keys",
    ),
    Mutant(
        "unknown counts as valid",
        "splitbrain.checker.verdict",
        "_WORST_FIRST = (INVALID, UNKNOWN, VALID)",
        "_WORST_FIRST = (INVALID, VALID, UNKNOWN)",
        "a key that nobody could decide is no key that is right",
        "keys",
    ),
    Mutant(
        "strings that no get sees are one state for ever",
        "splitbrain.checker.models.string_key_value",
        "if not self.blind(op):",
        "if True:",
        "a put leaves its string behind whatever there was",
        "strings",
    ),
]

_COMPILED_DEPTH = "splitbrain.checker.search.compiled_depth_first"
_SETTLING = "splitbrain.checker.search.resolve_info_ops"
_ZONES = "splitbrain.checker.fast.unique_value_registers"

KERNELS = [
    Mutant(
        "compiled depth first: whatever is legal now is linearized at once",
        _COMPILED_DEPTH,
        "readers = cursor[_READERS] & ~cursor[_DONE]",
        "readers = cursor[_OPEN] & ~cursor[_DONE]",
        "only readers may go at once (reduction 1)",
    ),
    Mutant(
        "compiled depth first: the later twin first",
        _COMPILED_DEPTH,
        "and operations[other, _RETURN_EVENT] < operations[index, _RETURN_EVENT]",
        "and operations[other, _RETURN_EVENT] > operations[index, _RETURN_EVENT]",
        "the one with the earlier deadline must go first (reduction 4)",
    ),
    Mutant(
        "compiled depth first: who used more dominates",
        _COMPILED_DEPTH,
        "((nodes[new, word] | _COUNTER_TOP_BITS) - nodes[other, word])",
        "((nodes[other, word] | _COUNTER_TOP_BITS) - nodes[new, word])",
        "whoever has more left can repeat any continuation, not the other way round (reduction 2)",
        "traps",
    ),
    Mutant(
        "compiled depth first: unanswered operations never take effect",
        _COMPILED_DEPTH,
        "min(groups[group, _AVAILABLE], _MAX_COUNTER):",
        "0:",
        "info is no fail",
    ),
    Mutant(
        "compiled depth first: one unanswered operation more than there are",
        _COMPILED_DEPTH,
        "if groups[group, _USED] >= min(",
        "if groups[group, _USED] > min(",
        "each may take effect once",
    ),
    Mutant(
        "compiled depth first: only the oldest operation is awaited",
        _COMPILED_DEPTH,
        "observers = cursor[_OPEN] & ~cursor[_DONE] & ~cursor[_BLIND_WRITES]",
        "observers = 0",
        "an unanswered write is used for any open operation that looks at its value",
    ),
    Mutant(
        "compiled depth first: out of room means invalid",
        _COMPILED_DEPTH,
        '                return GaveUp(f"a depth-first search',
        '                return Refuted() or GaveUp(f"a depth-first search',
        "unknown is no verdict on the store",
        "limits",
    ),
    Mutant(
        "compiled depth first: a full memory means that nothing is left to try",
        _COMPILED_DEPTH,
        "            return _OUT_OF_NODES\n",
        "            return _EXHAUSTED\n",
        "what was not tried may be the order that is looked for",
        "limits",
    ),
    Mutant(
        "settling without the closure through cas",
        _SETTLING,
        "        is_observable[new_states] = True",
        "        return is_observable",
        "0; info write(1); info cas(1, 2); read 2 needs the write although nobody reads 1 (reduction 5)",
        "traps",
    ),
    Mutant(
        "settling: forced although another one brings the value",
        _SETTLING,
        "(producer_counts[produced] == 1) & (observations.first_return[produced] != NEVER)",
        "observations.first_return[produced] != NEVER",
        "only the last producer of a value must have happened (reduction 6)",
    ),
    Mutant(
        "settling: the initial value is no producer",
        _SETTLING,
        "    producer_counts[arrays.initial_state] += 1\n",
        "",
        "a read of the initial value does not prove that an unanswered write of it happened",
    ),
    Mutant(
        "settling: an operation may be seen before it was invoked",
        _SETTLING,
        "        if len(too_late):\n",
        "        if False:\n",
        "a value that was read before its only write was invoked came from nowhere (reduction 6)",
        "tables",
    ),
    Mutant(
        "zones: what requires and brings nothing begins a block",
        _ZONES,
        "(arrays.requires == NONE) & (arrays.produces != NONE)",
        "arrays.requires == NONE",
        "a ping may stand anywhere, between a write and its read as well: it is in no block",
        "tables",
    ),
    Mutant(
        "zones: what requires and brings nothing stands first",
        _ZONES,
        "prefix_lengths[earlier_return_counts]",
        "0 * prefix_lengths[earlier_return_counts]",
        "it changes nothing, but it has its place in time",
        "tables",
    ),
    Mutant(
        "zones: a value with several producers",
        _ZONES,
        "            if blocks.producer[value] != NONE:\n                return _SEVERAL_PRODUCERS\n",
        "",
        "the theorem asks for one producer of each value that somebody asks for",
    ),
    Mutant(
        "zones: a value is taken twice",
        _ZONES,
        "            if blocks.consumer[value] != NONE:\n",
        "            if False:\n",
        "two cas from a value that was brought once: a lost update",
        "unique",
    ),
    Mutant(
        "zones: the order inside a block does not count",
        _ZONES,
        "if returned[first] < latest_invocation:",
        "if False:",
        "a read that returned before the write of its value was invoked",
        "unique",
    ),
    Mutant(
        "zones: only the block before counts",
        _ZONES,
        "np.maximum.accumulate(invocations)[:-1]",
        "invocations[:-1]",
        "blocks conflict with every earlier one that starts later, not only with the last one",
        "unique",
    ),
    Mutant(
        "zones: a ring of cas without a start",
        _ZONES,
        "blocks.block[arrays.requires[index]] == NONE:",
        "False:",
        "cas(1, 2) and cas(2, 1) with nobody who brings 1 or 2 first",
        "unique",
    ),
    Mutant(
        "settling: forced before the operations that ask were invoked",
        _SETTLING,
        "returned[forced] = observations.first_return[produced]",
        "returned[forced] = arrays.invoked[observations.first_observer[produced]]",
        "it took effect before the earliest *return* of those that ask for its value (reduction 6)",
    ),
    Mutant(
        "settling: no operation settled for happened",
        _SETTLING,
        "dropped.append(info_ops[~is_observable])",
        "dropped.append(info_ops)",
        "an unanswered operation may take effect: dropping those that somebody sees accuses the innocent",
    ),
    Mutant(
        "settling without the condition that effects are known",
        "splitbrain.checker.search.encode_operations_as_arrays",
        "if None in problem.effects:",
        "if not any(problem.effects):",
        "an operation without assignment form may observe what the reduction drops (reductions 5 and 6)",
    ),
]

_APPENDS = "splitbrain.checker.transactions.list_append"
_CYCLES = "splitbrain.checker.transactions.cycles"

TRANSACTIONS = [
    Mutant(
        "transactions: no real time",
        _CYCLES,
        "    if not realtime_kinds:\n        return\n",
        "    return\n",
        "strict serializability orders a transaction that returned before one that was invoked later",
        "transactions",
    ),
    Mutant(
        "transactions: the order of versions reversed",
        _APPENDS,
        "edges.extend(table.txn[earlier], table.txn[later], numba_kernels.WW, later)",
        "edges.extend(table.txn[later], table.txn[earlier], numba_kernels.WW, later)",
        "a later element of a list was appended later",
        "transactions",
    ),
    Mutant(
        "transactions: no anti-dependencies",
        _APPENDS,
        "    has_rw_edge = (overwrites < versions.first[table.key[reads] + 1]) & ~reads_own_append\n",
        "    has_rw_edge = (overwrites < versions.first[table.key[reads] + 1]) & False\n",
        "a transaction that misses an element precedes the transaction that appended it (rw)",
        "transactions",
    ),
    Mutant(
        "transactions: what was read of an unanswered one did not commit",
        _APPENDS,
        "findings.committed[txns[table.status[txns] == INDETERMINATE]] = True",
        "findings.committed[txns[table.status[txns] == INDETERMINATE]] = False",
        "an append that was read took effect, and so did its transaction",
        "transactions",
    ),
    Mutant(
        "transactions: reads of failed appends are fine",
        _APPENDS,
        "    if not len(aborted):\n        return\n",
        "    return\n",
        "G1a, an aborted read: a failed transaction certainly did not take effect",
        "transactions",
    ),
]

ALL = [*TWINS, *KERNELS, *TRANSACTIONS]
"""All wrong checkers."""
