"""How often something happens, as far as few runs show it."""

from __future__ import annotations

import math

import msgspec

Z_95 = 1.959963984540054  # the standard normal quantile of 0.975


class Estimate(msgspec.Struct, frozen=True):
    """A value with its 95 % interval; `low` and `high` are None where too few runs were made to tell."""

    value: float | None
    low: float | None = None
    high: float | None = None


def wilson_interval(hits: int, tries: int) -> Estimate:
    """The rate hits / tries with Wilson's score interval, which also holds for 0 of 5 and 5 of 5.

    E. B. Wilson, "Probable inference, the law of succession, and statistical inference", JASA 22 (1927).
    """
    assert 0 <= hits <= tries, "there are not more hits than tries"
    if tries == 0:
        return Estimate(None)
    rate = hits / tries
    spread = Z_95 * math.sqrt(rate * (1 - rate) / tries + Z_95**2 / (4 * tries**2))
    middle = rate + Z_95**2 / (2 * tries)
    scale = 1 + Z_95**2 / tries
    low, high = (middle - spread) / scale, (middle + spread) / scale
    return Estimate(rate, low if hits else 0.0, high if hits < tries else 1.0)  # not 3e-17, by rounding


def fisher_exact_p_value(hits: tuple[int, int], tries: tuple[int, int]) -> float:
    """How likely it is by chance alone that the second side has so many more hits than the first: Fisher's exact test, one-sided."""
    both = sum(hits)
    ways = math.comb(sum(tries), both)
    most = min(both, tries[1])
    return sum(math.comb(tries[1], k) * math.comb(tries[0], both - k) for k in range(hits[1], most + 1)) / ways


OFTEN, SELDOM = 0.8, 0.4  # rates that few runs can tell apart
MISTAKEN = 0.15  # how often at most that goes wrong
DEFAULT_RUNS_TO_REPRODUCE = 10  # runs of what fails nobody knows how often
ENOUGH = 8  # runs after which the likelier of the two counts


def is_frequent_failure(failed: int, tried: int) -> bool | None:
    """Whether something fails often rather than seldom; None: more runs are needed. Three failures in a row are enough, or two runs without any.

    A. Wald, "Sequential tests of statistical hypotheses", Annals of Mathematical Statistics 16 (1945).
    """
    evidence = failed * math.log(OFTEN / SELDOM) + (tried - failed) * math.log((1 - OFTEN) / (1 - SELDOM))
    return None if tried < ENOUGH and abs(evidence) < math.log((1 - MISTAKEN) / MISTAKEN) else evidence > 0


def runs_needed_to_reproduce(failed: int, tried: int, error: float = 0.01) -> int:
    """How many runs show a failure again that came in `failed` of `tried` runs, but for `error` of all cases.

    The rate itself is known from few runs only. So this is the chance of so many passes in a row over all rates that fit them (Laplace's rule
    of succession).
    """
    assert 0 < failed <= tried, "nobody knows how often something fails that never did"
    missed, runs = 1.0, 0
    while missed > error:
        missed *= (tried - failed + 1 + runs) / (tried + 2 + runs)
        runs += 1
    return runs
