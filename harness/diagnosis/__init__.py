"""Says what a failure is, when two are the same, what each needs, and which are only symptoms of another."""
