"""Takes the faults of a recorded run apart into their single steps."""
