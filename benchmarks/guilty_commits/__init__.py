"""Measures whether a night names the guilty commit, in drawn repositories with real builds and real nodes.

- `changes.py` has the edits to the small store in `store/`: its bugs, and harmless ones that mislead a bisection.
- `repositories.py` draws a history of such edits from a seed, and writes it as a git repository.
- `nights.py` plays a green night and a red one, through Splitbrain's command line alone.
- `verdicts.py` judges the red night's answers and every night's headline, and `table.py` sums them up.
"""
