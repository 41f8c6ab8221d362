"""Runs a campaign's jobs in local processes or on Dask workers."""
