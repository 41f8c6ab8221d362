"""Shows that DuckDB fails with an internal error after a kill during a checkpoint; see duckdb.md."""

import multiprocessing
import os
import signal
import sys
import tempfile
import threading
import time

import duckdb


def write_and_die(path: str) -> None:
    database = duckdb.connect(path)
    database.execute("CREATE TABLE item (id INT, value INT)")
    database.execute("CREATE INDEX by_id ON item (id)")
    database.execute("INSERT INTO item VALUES (1, 1), (2, 2)")
    # With an older reader, the checkpoint lets other transactions commit while it runs.
    reader = database.cursor()
    reader.execute("BEGIN")
    reader.execute("SELECT * FROM item").fetchall()
    database.execute("DELETE FROM item WHERE id = 1")
    if sys.argv[1:] != ["no-checkpoint"]:
        database.execute("SET debug_checkpoint_sleep_ms = 5000")
        threading.Thread(target=database.cursor().execute, args=["CHECKPOINT"]).start()
        time.sleep(1)
    database.execute("INSERT INTO item VALUES (3, 3)")
    os.kill(os.getpid(), signal.SIGKILL)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        writer = multiprocessing.get_context("spawn").Process(target=write_and_die, args=[f"{folder}/db"])
        writer.start()
        writer.join()
        for restart in ("first", "second"):
            with duckdb.connect(f"{folder}/db") as database:
                try:
                    result = database.execute("SELECT * FROM item WHERE id = 2").fetchall()
                except duckdb.Error as error:
                    result = str(error).splitlines()[0]
                print(f"{restart} restart:", result)
