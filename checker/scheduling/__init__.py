"""Schedules the check of each key of a history, in this process or in a pool of workers."""
