"""The main loop of a run, its workers, and the recorder of the history."""
