"""Runs a query in DuckDB, and prints its processor time in seconds for each round. Takes THREADS ROUNDS QUERY."""

import sys
import time

import duckdb

threads, rounds, query = sys.argv[1:]
database = duckdb.connect(config={"threads": int(threads)})
# A slow query would draw it on standard output.
database.execute("SET enable_progress_bar = false")
for _ in range(int(rounds)):
    before = time.process_time()
    # The result stays in the database, as ours goes to a sink that drops it.
    database.execute(f"CREATE OR REPLACE TEMPORARY TABLE result AS {query}")
    print(time.process_time() - before)
