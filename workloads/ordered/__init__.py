"""The workload `ordered`: scans, conditional updates, old revisions and transactions on a few keys."""
