"""The stack of a native program at its crash: the tracer that waits for the crash, and the unwinder."""
