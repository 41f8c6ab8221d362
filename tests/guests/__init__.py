"""Tests Splitbrain's mechanisms on other kernels.

A *guest* is an emulated machine with one of Debian's kernels, and without a network. The modules of this folder build
and boot guests. The tests that run in them are in `inside/`.
"""
