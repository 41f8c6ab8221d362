"""Defines time units, such as `SECOND`, as numbers of nanoseconds. The harness measures time in nanoseconds."""

MICROSECOND = 1_000
MILLISECOND = 1_000_000
SECOND = 1_000_000_000

NEVER_NS = 2**63 - 1
"""A time that no run reaches. It is the largest value that fits into a signed 64-bit column."""
