"""Runs the checker's inner loops as machine code, which numba compiles once and llvmlite loads."""
