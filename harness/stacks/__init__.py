"""The stack of a native program at its crash: the tracer that waits for the crash, and the unwinder.

The harness uses `native_stack.py` and `stack_file.py`. All other modules run in a node's init process, also in
containers, so they import only each other and standard modules that load quickly.
"""
