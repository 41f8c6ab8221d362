"""Finds the commit that introduced a failure or a slowdown, for `bisect` and for a campaign's night.

A *search* knows what the runs have shown, and chooses the next commit. Its *model* holds the statistics, and its
*runner* makes the runs. `night.py` decides what a campaign bisects, and `record.py` stores how far it got.

People revert the commit that is named. So a run that could not have shown the failure says nothing
(`failure_evidence.py`), and an answer is tested before it is given (`confirmation.py`).
"""
