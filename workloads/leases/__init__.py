"""The workloads `lease` and `expiry`. docs/leases.md is the guide."""
