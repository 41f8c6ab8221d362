"""Words for findings, faults, operations and rules, shared by pages and the terminal."""
