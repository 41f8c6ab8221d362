"""The kernel of the compiled sweep: carries configurations through the events one by one (needs numba).

`sweep.py` is the readable twin and tells why nothing is lost; the reductions are numbered as there, and each is said once
more at the line that rests on it.

A kernel that can't go on says why (a status) and may be called again: it starts the event anew, or goes on with the same
path of the closure, whose extensions are then found to be there already.
"""

from __future__ import annotations

from typing import NamedTuple

from numba import uint64

from .arrays import NONE, SLOT_COUNT, UNKNOWN, Int8Array, Int32Array, Int64Array, StepArrays
from .kernels import SOURCES, hash_int, inner_kernel, kernel, lowest_set_bit, step
from .problem import NEVER, OpKind

GOING, FINISHED, IMPOSSIBLE, MISSING, PAUSED, CROWDED, FULL, NARROW, OVERFLOWN = range(9)
"""GOING: nothing stands in the way. FINISHED: the events asked for were passed. IMPOSSIBLE: nothing explains the return of an operation;
the frontier is the one before it. MISSING: a cell of the table is unknown. PAUSED: time to look at the budget. CROWDED: more
operations are open than a word has bits. FULL: no room for one more configuration. NARROW: no room for one more class of
unanswered operations. OVERFLOWN: more uses of one class than can be counted."""

TWINS, COLUMN = range(2)
"""Rows of `by_class`: the slots of open updates of the class; the column of its unanswered operations in `moves`."""

_READER, _BLIND = int(OpKind.READER), int(OpKind.BLIND)

STATE, DONE, MARKED, UNSEEN, NEXT, USED = range(6)
"""Columns of a configuration: its state, which open operations are linearized, which may be discharged for free; on its way to
a return, whether its last operation was one that nobody has looked at yet; the next one in a list; from USED on words of
counts of uses."""
NO_MOVE = -1
"""A move is a column of `moves`, or this."""

CLASS, RETURN, EARLIER, SORT, AVAILABLE = range(5)
"""Rows of `moves`, whose first columns are the slots of open operations, and the others classes of unanswered ones (NONE: free).
EARLIER: open operations of the same class that go first; AVAILABLE: how many unanswered ones were invoked and are not used by all."""

ASKING, WAITING, TO_COME = range(3)
"""Rows of `states`, in assignment form: open operations that require the state, how many unanswered ones that were invoked do, and how
many that are still to be invoked. The last column is the one symbol of all states that nobody will ask for."""

ASSIGNMENT, HIDING, DEADLINES, FEWEST, DOMINANCE, MERGING, RELAXED, WIDTH, CAPACITY = range(9)
"""Numbers of a sweep that are set from outside: whether there is an assignment form, `sweep.Reductions`, whether unanswered operations never
run out, the width of a beam, and the rows of the frontier."""
PLACE, PHASE, CONFIGURATIONS, REACHED, QUEUED, POSITION, GENERATION, STEPS = range(9, 17)
"""How far it is. PHASE: 1 while a closure is under way, 2 while what it reached is compared; POSITION: the next path, or the next one
that is compared."""
OPEN, READERS, BLINDS, UNCONDITIONAL, MISSING_STATE, MISSING_CLASS = range(17, 23)
"""Which open operations there are, and of which kind; the cell that the table lacks."""
NUMBERS = 23

LANES, _BITS, MOST_USED, _SPARE = 4, 16, (1 << 15) - 1, 0x8000800080008000
"""Counts of uses stand four to a word; the top bit of each is spare, for comparisons."""
_COMPARISONS = 64
"""How many configurations of the same state one is compared with before it is kept: any limit is sound."""


class Memory(NamedTuple):
    """What the closure of a return works on.

    `rows` holds the frontier, from row CAPACITY on the configurations after the return, from row 2 * CAPACITY on the queue of
    paths to it. `tables` has a hash table for the rows reached and one for the queue: a row's number behind the
    generation in which it was entered; entries of other generations are free.
    """

    numbers: Int64Array
    rows: Int64Array
    tables: Int64Array
    moves: Int64Array
    states: Int64Array
    steps: StepArrays


class Input(NamedTuple):
    """What only the passing of events reads, and where it notes what is open."""

    events: Int32Array  # of `arrays.events_of`
    classes: Int64Array
    kinds: Int8Array
    returned: Int64Array
    slot_of: Int8Array  # by operation, while it is open
    by_class: Int64Array


@kernel
def run(given: Input, memory: Memory, stop: int, pause: int, sources: int = SOURCES) -> int:  # noqa: ARG001
    """Passes events up to place `stop`, or so many steps; the status says why it came back.

    `sources` is left to its default: what was compiled from other parts than today's is not taken (`kernels.SOURCES`).
    """
    numbers, events, returned = memory.numbers, given.events, given.returned
    numbers[STEPS] = 0
    while numbers[PLACE] < stop:
        operation = int(events[numbers[PLACE]]) >> 1
        if events[numbers[PLACE]] & 1:
            status = _return(given, memory, operation, pause)
        elif returned[operation] == NEVER:
            status = _count_in(given, memory, operation)
        else:
            status = _invoke(given, memory, operation)
        if status != GOING:
            return status
        numbers[PLACE] += 1
        numbers[STEPS] += 1 + (numbers[CONFIGURATIONS] >> 4)  # most events pass over the whole frontier
        if numbers[STEPS] >= pause:
            return PAUSED
    return FINISHED


# ---- Events


@inner_kernel
def _invoke(given: Input, memory: Memory, operation: int) -> int:
    numbers, moves = memory.numbers, memory.moves
    if numbers[OPEN] == (1 << SLOT_COUNT) - 1:
        return CROWDED
    slot = lowest_set_bit(~numbers[OPEN])
    bit = 1 << slot
    klass = given.classes[operation]
    moves[CLASS, slot], moves[RETURN, slot], moves[EARLIER, slot] = klass, given.returned[operation], 0
    if given.kinds[operation] == _READER:
        if not _read_at_once(memory, slot):
            return MISSING
        numbers[READERS] |= bit
    else:
        if given.kinds[operation] == _BLIND and numbers[HIDING]:
            numbers[BLINDS] |= bit
        if numbers[DEADLINES]:
            _note_twins(given.by_class, moves, klass, slot)
    given.slot_of[operation] = slot
    numbers[OPEN] |= bit
    if numbers[ASSIGNMENT]:
        required = memory.steps.requires[klass]
        if required == NONE:
            numbers[UNCONDITIONAL] |= bit
        else:
            memory.states[ASKING, required] |= bit
            memory.states[TO_COME, required] -= 1
    return GOING


@inner_kernel
def _read_at_once(memory: Memory, slot: int) -> bool:
    """Reduction 1: a reader that is legal now goes now; in any continuation it can be moved to the front. False if the table lacks a cell."""
    numbers, rows = memory.numbers, memory.rows
    count, klass = numbers[CONFIGURATIONS], memory.moves[CLASS, slot]
    if not numbers[ASSIGNMENT]:
        for row in range(count):
            if _step(memory, rows[row, STATE], klass) == UNKNOWN:
                return False
    for row in range(count):
        if _step(memory, rows[row, STATE], klass) != NONE:
            rows[row, DONE] |= 1 << slot
    return True


@inner_kernel
def _note_twins(by_class: Int64Array, moves: Int64Array, klass: int, slot: int) -> None:
    """Who returns first among open updates of one class (reduction 4); unanswered ones of the class come last."""
    bit = 1 << slot
    rest = by_class[TWINS, klass]
    while rest:
        other = lowest_set_bit(rest)
        rest &= rest - 1
        if moves[RETURN, other] < moves[RETURN, slot]:
            moves[EARLIER, slot] |= 1 << other
        elif moves[RETURN, other] > moves[RETURN, slot]:
            moves[EARLIER, other] |= bit
    by_class[TWINS, klass] |= bit
    if by_class[COLUMN, klass] != NONE:
        moves[EARLIER, by_class[COLUMN, klass]] = by_class[TWINS, klass]


@inner_kernel
def _forget(given: Input, memory: Memory, operation: int) -> None:
    """Closes the slot of an operation that returned."""
    numbers, moves, by_class = memory.numbers, memory.moves, given.by_class
    slot = given.slot_of[operation]
    keep = ~(1 << slot)
    klass = moves[CLASS, slot]
    by_class[TWINS, klass] &= keep
    rest = by_class[TWINS, klass]
    while rest:
        moves[EARLIER, lowest_set_bit(rest)] &= keep
        rest &= rest - 1
    if by_class[COLUMN, klass] != NONE:
        moves[EARLIER, by_class[COLUMN, klass]] &= keep
    numbers[OPEN] &= keep
    numbers[READERS] &= keep
    numbers[BLINDS] &= keep
    numbers[UNCONDITIONAL] &= keep
    if numbers[ASSIGNMENT] and memory.steps.requires[klass] != NONE:
        memory.states[ASKING, memory.steps.requires[klass]] &= keep


@inner_kernel
def _count_in(given: Input, memory: Memory, operation: int) -> int:
    """Reduction 2: an operation without an answer is counted with those of its class, and has no slot."""
    moves, requires = memory.moves, memory.steps.requires
    klass = given.classes[operation]
    column = given.by_class[COLUMN, klass]
    if column == NONE:
        column = SLOT_COUNT
        while column < moves.shape[1] and moves[CLASS, column] != NONE:
            column += 1
        if column == moves.shape[1]:
            return NARROW
    given.by_class[COLUMN, klass] = column
    moves[CLASS, column], moves[SORT, column] = klass, given.kinds[operation]
    moves[EARLIER, column] = given.by_class[TWINS, klass]
    moves[AVAILABLE, column] += 1
    if memory.numbers[ASSIGNMENT] and requires[klass] != NONE:
        memory.states[WAITING, requires[klass]] += 1
        memory.states[TO_COME, requires[klass]] -= 1
    return GOING


@inner_kernel
def _return(given: Input, memory: Memory, operation: int, pause: int) -> int:
    """The configurations after the return of an operation: those in which it is linearized.

    Just in time (Lowe 2017): it is enough to extend by sequences of open operations that end in the returning one.
    """
    numbers, rows = memory.numbers, memory.rows
    slot = given.slot_of[operation]
    if numbers[PHASE] == 0:
        if _all_have(numbers, rows, slot):
            _forget(given, memory, operation)
            return GOING
        if not _begin(memory, slot):
            return FULL
        numbers[PHASE] = 1
    if numbers[PHASE] == 1:
        status = _close(memory, slot, pause)
        if status != GOING:
            return status
        numbers[PHASE], numbers[POSITION] = 2, 0
        numbers[GENERATION] += 1
    if numbers[DOMINANCE] and not drop_dominated(numbers, rows, memory.tables, pause):
        return PAUSED
    numbers[PHASE] = 0
    if numbers[REACHED] == 0:
        return IMPOSSIBLE
    if numbers[WIDTH] and numbers[REACHED] > numbers[WIDTH]:
        keep_fewest(numbers, rows, memory.moves.shape[1] - SLOT_COUNT)
    _forget(given, memory, operation)
    for row in range(numbers[REACHED]):
        copy(rows, numbers[CAPACITY] + row, row)
    numbers[CONFIGURATIONS] = numbers[REACHED]
    if memory.moves.shape[1] > SLOT_COUNT:
        _settle_uses(memory, given.by_class)
    return GOING


@inner_kernel
def _all_have(numbers: Int64Array, rows: Int64Array, slot: int) -> bool:
    """Whether the operation is linearized everywhere: then no configuration changes. If so its bit is cleared in each."""
    for row in range(numbers[CONFIGURATIONS]):
        if not rows[row, DONE] >> slot & 1:
            return False
    for row in range(numbers[CONFIGURATIONS]):
        rows[row, DONE] &= ~(1 << slot)
    return True


@inner_kernel
def _settle_uses(memory: Memory, by_class: Int64Array) -> None:
    """Forgets the unanswered operations that every configuration has used; a column without any left is free again."""
    numbers, rows, moves = memory.numbers, memory.rows, memory.moves
    for move in range(SLOT_COUNT, moves.shape[1]):
        fewest = moves[AVAILABLE, move]
        row = 0
        while fewest and row < numbers[CONFIGURATIONS]:
            used = count_used(rows, row, move - SLOT_COUNT)
            fewest = used if used < fewest else fewest
            row += 1
        if fewest == 0:
            continue
        for row in range(numbers[CONFIGURATIONS]):
            add_uses(rows, row, move - SLOT_COUNT, -fewest)
        moves[AVAILABLE, move] -= fewest
        klass = moves[CLASS, move]
        if numbers[ASSIGNMENT] and memory.steps.requires[klass] != NONE:
            memory.states[WAITING, memory.steps.requires[klass]] -= fewest
        if moves[AVAILABLE, move] == 0:
            moves[CLASS, move] = NONE
            by_class[COLUMN, klass] = NONE


# ---- The closure of a return


@inner_kernel
def _begin(memory: Memory, target: int) -> bool:
    """The frontier as the first paths of the closure; False if there is no room."""
    numbers, rows = memory.numbers, memory.rows
    bit = 1 << target
    numbers[GENERATION] += 1
    numbers[REACHED] = 0
    numbers[QUEUED] = 0
    numbers[POSITION] = 0
    for row in range(numbers[CONFIGURATIONS]):
        state, done, marked = rows[row, STATE], rows[row, DONE], rows[row, MARKED]
        if not done & bit:
            if not enqueue(memory, state, done, marked, 0, row, NO_MOVE):
                return False
            # Reduction 3: hidden behind a later blind write, its place is right before the one that set the mark.
            if not marked & bit:
                continue
        if not reach(memory, state, done | bit, marked, bit, row, NO_MOVE):
            return False
    return True


@inner_kernel
def _close(memory: Memory, target: int, pause: int) -> int:
    """Extends the paths of the queue, which grows meanwhile, until all were looked at."""
    numbers = memory.numbers
    width = numbers[WIDTH]
    while numbers[POSITION] < numbers[QUEUED]:
        if width and numbers[REACHED] >= width and numbers[POSITION] >= 4 * width:
            break
        if numbers[STEPS] >= pause:
            return PAUSED
        status = _extend(memory, 2 * numbers[CAPACITY] + numbers[POSITION], target)
        if status != GOING:
            if status == FULL:
                numbers[PHASE] = 0
            return status
        numbers[POSITION] += 1
        numbers[STEPS] += 1
    return GOING


@inner_kernel
def _extend(memory: Memory, row: int, target: int) -> int:
    """Extends a path by each open update that is legal, and by one unanswered operation of each class."""
    numbers, rows, moves = memory.numbers, memory.rows, memory.moves
    among = numbers[OPEN] & ~rows[row, DONE] & ~numbers[READERS]
    if rows[row, UNSEEN]:
        # Reduction 3: a blind write behind one that nobody looked at hides it, and its mark stands for that order.
        among &= ~numbers[BLINDS]
    rest = _legal(memory, rows[row, STATE], among)
    if rest == UNKNOWN:
        return MISSING
    move = SLOT_COUNT - 1
    while True:
        if rest:
            chosen = lowest_set_bit(rest)
            rest &= rest - 1
        else:
            move += 1
            if move == moves.shape[1]:
                return GOING
            if count_used(rows, row, move - SLOT_COUNT) >= moves[AVAILABLE, move]:
                continue
            if rows[row, UNSEEN] and numbers[HIDING] and moves[SORT, move] == _BLIND:
                continue
            chosen = move
        status = _take(memory, row, chosen, target)
        if status != GOING:
            return status


@inner_kernel
def _take(memory: Memory, row: int, move: int, target: int) -> int:
    """Extends a path by one move if that is legal and worth it, lets open readers read, and notes what was reached."""
    numbers, rows, moves = memory.numbers, memory.rows, memory.moves
    state, done, marked = rows[row, STATE], rows[row, DONE], rows[row, MARKED]
    answered = move < SLOT_COUNT
    bit = 1 << move if answered else 0
    # Reduction 4: an open twin that returns earlier goes first, as one that does not return can wait for ever. The two are
    # swapped in any continuation; that needs the other to be able to take this one's place: if it is marked and this one
    # is not its place may lie in the past.
    if moves[EARLIER, move] & ~done & (-1 if marked & bit else ~marked):
        return GOING
    after = _step(memory, state, moves[CLASS, move])
    if after < 0:
        return MISSING if after == UNKNOWN else GOING
    blind = numbers[BLINDS] & bit != 0 if answered else numbers[HIDING] != 0 and moves[SORT, move] == _BLIND
    now = done | bit
    left = marked & ~bit | (numbers[BLINDS] & ~now if blind else 0)
    if not answered and after == state and left == marked:
        # It leaves the state as it is. Only if it hides a write it is needed: 1; write 2 beside an unanswered write 1 and
        # cas(1, 3); read 3 needs the order write 2, write 1, cas, read.
        return GOING
    unseen = blind if answered else numbers[HIDING] != 0
    if unseen and move != target:
        awaited = _is_awaited(memory, after, done)
        if awaited != 1:
            return MISSING if awaited == UNKNOWN else GOING
    if not answered and count_used(rows, row, move - SLOT_COUNT) == MOST_USED:
        return OVERFLOWN
    reading = _legal(memory, after, numbers[READERS] & ~now)  # reduction 1
    if reading == UNKNOWN:
        return MISSING
    goal = 1 << target
    if (now | reading) & goal:
        there = reach(memory, after, now | reading, left, goal, row, move)
    else:
        there = enqueue(memory, after, now | reading, left, int(unseen and not reading), row, move)
    return GOING if there else FULL


@inner_kernel
def _is_awaited(memory: Memory, state: int, done: int) -> int:
    """1 if an open operation that looks at the state could be next in this one, else 0; UNKNOWN if the table does not say.

    A write that nobody looks at is not worth linearizing before its return: it is as well hidden behind the next write
    (reduction 3), or, unanswered, left out.
    """
    numbers, moves = memory.numbers, memory.moves
    looking = _legal(memory, state, numbers[OPEN] & ~done & ~numbers[BLINDS])
    if looking:
        return UNKNOWN if looking == UNKNOWN else 1
    if numbers[ASSIGNMENT] and memory.states[WAITING, state] == 0:
        return 0
    for move in range(SLOT_COUNT, moves.shape[1]):
        if moves[AVAILABLE, move] and moves[SORT, move] != _BLIND:
            after = _step(memory, state, moves[CLASS, move])
            if after != NONE:
                return UNKNOWN if after == UNKNOWN else 1
    return 0


@inner_kernel
def _step(memory: Memory, state: int, klass: int) -> int:
    """The state after an operation of the class, NONE, or UNKNOWN, which is noted."""
    after = step(memory.steps, state, klass)
    if after == UNKNOWN:
        memory.numbers[MISSING_STATE], memory.numbers[MISSING_CLASS] = state, klass
    return after


@inner_kernel
def _legal(memory: Memory, state: int, among: int) -> int:
    """Which of these open operations are legal in the state; UNKNOWN if the table does not say."""
    if memory.numbers[ASSIGNMENT]:
        return int(among & (memory.states[ASKING, state] | memory.numbers[UNCONDITIONAL]))
    legal = 0
    while among:
        after = _step(memory, state, memory.moves[CLASS, lowest_set_bit(among)])
        if after == UNKNOWN:
            return UNKNOWN
        if after != NONE:
            legal |= among & -among
        among &= among - 1
    return legal


# ---- Sets of configurations: what they used, and which one dominates another


@inner_kernel
def reach(memory: Memory, state: int, done: int, marked: int, bit: int, parent: int, move: int) -> bool:
    """Notes a configuration after the return, unless an equal one is there; False if there is no room."""
    numbers, rows, tables = memory.numbers, memory.rows, memory.tables
    if numbers[REACHED] == numbers[CAPACITY]:
        return False
    row = numbers[CAPACITY] + numbers[REACHED]
    done &= ~bit
    if numbers[MERGING] and not _will_be_asked_for(memory.states, state, done):
        state = memory.states.shape[1] - 1
    _write(numbers, rows, row, state, done, marked & ~bit, 0, parent, move)
    if _find(numbers, rows, tables, 0, row, rows.shape[1]) == NONE:
        numbers[REACHED] += 1
    return True


@inner_kernel
def _will_be_asked_for(states: Int64Array, state: int, done: int) -> bool:
    """If not, the state behaves like all others of which that is true (reduction 7): only "requires" looks at one in assignment form."""
    return bool(states[TO_COME, state] or states[WAITING, state] or states[ASKING, state] & ~done)


@inner_kernel
def enqueue(memory: Memory, state: int, done: int, marked: int, unseen: int, parent: int, move: int) -> bool:
    """Queues a path unless an equal one used no more unanswered operations; else two of them could walk in circles.

    False if there is no room.
    """
    numbers, rows, tables = memory.numbers, memory.rows, memory.tables
    row = 2 * numbers[CAPACITY] + numbers[QUEUED]
    if row == len(rows):
        return False
    _write(numbers, rows, row, state, done, marked, unseen, parent, move)
    first = _find(numbers, rows, tables, 1, row, USED)
    if first != NONE:
        if _is_rivalled(numbers, rows, first, row):
            return True
        # The first one stays in the table and leads to the others.
        rows[row, NEXT], rows[first, NEXT] = rows[first, NEXT], row
    else:
        rows[row, NEXT] = NONE
    numbers[QUEUED] += 1
    return True


@inner_kernel
def _is_rivalled(numbers: Int64Array, rows: Int64Array, rival: int, row: int) -> bool:
    """Whether one of a list used no more; with reduction 2 switched off, whether one is equal."""
    while rival != NONE:
        if numbers[FEWEST]:
            if _no_more_used(rows, rival, row):
                return True
        elif _same(rows, rival, row, rows.shape[1]):
            return True
        rival = rows[rival, NEXT]
    return False


@inner_kernel
def _find(numbers: Int64Array, rows: Int64Array, tables: Int64Array, which: int, row: int, end: int) -> int:
    """The row in a hash table that equals this one up to column `end`; if there is none, this one is entered, and it is NONE."""
    number = hash_int(rows[row, STATE] + 2 * rows[row, UNSEEN])
    number = hash_int(number ^ rows[row, DONE])
    number = hash_int(number ^ rows[row, MARKED])
    for word in range(USED, end):
        number = hash_int(number ^ rows[row, word])
    mask = tables.shape[1] - 1
    place = number & mask
    while tables[which, place] >> 32 == numbers[GENERATION]:
        there = tables[which, place] & 0xFFFFFFFF
        if _same(rows, there, row, end):
            return int(there)
        place = (place + 1) & mask
    tables[which, place] = numbers[GENERATION] << 32 | row
    return NONE


@inner_kernel
def _write(
    numbers: Int64Array,
    rows: Int64Array,
    row: int,
    state: int,
    done: int,
    marked: int,
    unseen: int,
    parent: int,
    move: int,
) -> None:
    """Writes a configuration; its counts of uses are those of its parent, and one more if the move says so."""
    rows[row, STATE], rows[row, DONE], rows[row, MARKED], rows[row, UNSEEN] = state, done, marked, unseen
    for word in range(USED, rows.shape[1]):
        rows[row, word] = rows[parent, word]
    if move >= SLOT_COUNT and not numbers[RELAXED]:
        add_uses(rows, row, move - SLOT_COUNT, 1)


@inner_kernel
def copy(rows: Int64Array, row: int, to: int) -> None:
    """Overwrites a row by another one."""
    for column in range(rows.shape[1]):
        rows[to, column] = rows[row, column]


@inner_kernel
def _same(rows: Int64Array, one: int, other: int, end: int) -> bool:
    """Whether two are equal in what makes a configuration, up to column `end`."""
    for column in range(UNSEEN + 1):
        if rows[one, column] != rows[other, column]:
            return False
    for word in range(USED, end):  # noqa: SIM110 - kernels have no generators
        if rows[one, word] != rows[other, word]:
            return False
    return True


@inner_kernel
def count_used(rows: Int64Array, row: int, column: int) -> int:
    """How many unanswered operations of a column are used."""
    return int((rows[row, USED + column // LANES] >> (column % LANES * _BITS)) & MOST_USED)


@inner_kernel
def add_uses(rows: Int64Array, row: int, column: int, count: int) -> None:
    """Adds to the count of a column; the caller sees to it that it fits."""
    rows[row, USED + column // LANES] += count << (column % LANES * _BITS)


@inner_kernel
def _no_more_used(rows: Int64Array, one: int, other: int) -> bool:
    """Whether `one` used no more unanswered operations of any class: all counts of a word are compared at once.

    With the spare bit of each count set in the minuend no borrow leaves its count, and the bit stays where there was none.
    """
    spare = uint64(_SPARE)
    for word in range(USED, rows.shape[1]):
        if ((uint64(rows[other, word]) | spare) - uint64(rows[one, word])) & spare != spare:
            return False
    return True


@inner_kernel
def _dominates(numbers: Int64Array, rows: Int64Array, strong: int, weak: int) -> bool:
    """Whether every continuation of `weak` is one of `strong`, too; their states are the same.

    Open operations that differ must be readers that `strong` has done, or blind writes that it may discharge for free and
    may still use (reduction 3); what `weak` may discharge for free, `strong` may, too; and reduction 2.
    """
    done, marked, weak_done = rows[strong, DONE], rows[strong, MARKED], rows[weak, DONE]
    differ = done ^ weak_done
    if differ & ~((differ & marked & ~done) | (differ & done & numbers[READERS])):
        return False
    if rows[weak, MARKED] & ~weak_done & ~done & ~marked:
        return False
    return _no_more_used(rows, strong, weak)


@inner_kernel
def drop_dominated(numbers: Int64Array, rows: Int64Array, tables: Int64Array, pause: int) -> bool:
    """Takes out configurations after the return that another one dominates; they are found in a list for each state.

    POSITION is how many were compared; False if it is time to look at the budget before the next one.
    """
    if numbers[REACHED] < 2:
        return True
    generation, mask = numbers[GENERATION], tables.shape[1] - 1
    begin, end = numbers[CAPACITY], numbers[CAPACITY] + numbers[REACHED]
    while numbers[POSITION] < numbers[REACHED]:
        if numbers[STEPS] >= pause:
            return False
        row = begin + numbers[POSITION]
        place = hash_int(rows[row, STATE]) & mask
        first = NONE
        while tables[0, place] >> 32 == generation:
            if rows[tables[0, place] & 0xFFFFFFFF, STATE] == rows[row, STATE]:
                first = tables[0, place] & 0xFFFFFFFF
                break
            place = (place + 1) & mask
        rows[row, NEXT] = first
        if not _is_dominated(numbers, rows, row, first):
            tables[0, place] = generation << 32 | row
        numbers[POSITION] += 1
        numbers[STEPS] += numbers[POSITION] & 15 == 0
    kept = begin
    for row in range(begin, end):
        if rows[row, UNSEEN] == 0:
            if kept != row:
                copy(rows, row, kept)
            kept += 1
    numbers[REACHED] = kept - begin
    return True


@inner_kernel
def _is_dominated(numbers: Int64Array, rows: Int64Array, row: int, rival: int) -> bool:
    """Compares a configuration with those of a list; UNSEEN becomes 1 where one is dominated."""
    compared = 0
    while rival != NONE and compared < _COMPARISONS:
        compared += 1
        if rows[rival, UNSEEN] == 0:
            if _dominates(numbers, rows, rival, row):
                rows[row, UNSEEN] = 1
                return True
            if _dominates(numbers, rows, row, rival):
                rows[rival, UNSEEN] = 1
        rival = rows[rival, NEXT]
    return False


@inner_kernel
def keep_fewest(numbers: Int64Array, rows: Int64Array, columns: int) -> None:
    """Of a beam: those that used the fewest unanswered operations, and of equals the first. NEXT is free by now."""
    first, end = numbers[CAPACITY], numbers[CAPACITY] + numbers[REACHED]
    for row in range(first, end):
        rows[row, NEXT] = 0
        for column in range(columns):
            rows[row, NEXT] += count_used(rows, row, column)
    most = 0  # the least number of uses up to which there are enough
    while _count_up_to(rows, first, end, most) < numbers[WIDTH]:
        most += 1
    left = numbers[WIDTH] - _count_up_to(rows, first, end, most - 1)
    kept = first
    for row in range(first, end):
        if rows[row, NEXT] < most or (rows[row, NEXT] == most and left > 0):
            left -= rows[row, NEXT] == most
            copy(rows, row, kept)
            kept += 1
    numbers[REACHED] = kept - first


@inner_kernel
def _count_up_to(rows: Int64Array, first: int, end: int, uses: int) -> int:
    count = 0
    for row in range(first, end):
        count += int(rows[row, NEXT] <= uses)
    return count
