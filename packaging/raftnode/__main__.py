"""Starts one node of the built-in Raft store."""

import runpy

runpy.run_module("splitbrain.raftnode", run_name="__main__")
