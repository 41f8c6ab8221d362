"""Shows that INSERT OR REPLACE in DuckDB overwrites a concurrent update if the table has an index; see duckdb.md."""

import duckdb

for has_index in (False, True):
    first = duckdb.connect()
    second = first.cursor()
    first.execute("CREATE TABLE account (id INT PRIMARY KEY, owner TEXT, balance INT)")
    if has_index:
        first.execute("CREATE INDEX by_owner ON account (owner)")
    first.execute("INSERT INTO account VALUES (1, 'a', 0)")
    label = "with the index:" if has_index else "without the index:"

    first.execute("BEGIN")
    [(balance,)] = first.execute("SELECT balance FROM account").fetchall()
    second.execute("UPDATE account SET balance = balance + 100")
    try:
        first.execute("INSERT OR REPLACE INTO account VALUES (1, 'a', ?)", [balance + 1])
        first.execute("COMMIT")
    except duckdb.TransactionException as error:
        print(label, error)
    else:
        print(
            label, "both have committed, and the balance is", *first.execute("SELECT balance FROM account").fetchone()
        )
