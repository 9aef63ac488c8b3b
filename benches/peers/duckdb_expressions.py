"""DuckDB's side of `bench expressions`. It loads the Parquet files of a directory into the table `input`.

duckdb_expressions.py version
duckdb_expressions.py rows DIRECTORY QUERY              prints the rows of a query, as Holdfast's `print` sink shows them
duckdb_expressions.py time DIRECTORY TIMES QUERY...     prints the CPU-seconds of running each query so many times
"""

import sys
import time

import duckdb


def load(directory: str) -> duckdb.DuckDBPyConnection:
    """Holdfast's job has two subtasks."""
    database = duckdb.connect(config={"threads": 2, "preserve_insertion_order": False, "autoinstall_known_extensions": False})
    database.execute("CREATE TABLE input AS FROM read_parquet(?)", [f"{directory}/part-*"])
    return database


def cpu_seconds(database: duckdb.DuckDBPyConnection, query: str, times: int) -> float:
    """EXPLAIN ANALYZE computes all rows and discards them, as a `blackhole` sink does."""
    before = time.process_time()
    for _ in range(times):
        database.execute(f"EXPLAIN ANALYZE {query}").fetchall()
    return time.process_time() - before


def main() -> None:
    match sys.argv[1:]:
        case ["version"]:
            print(duckdb.__version__)
        case ["rows", directory, query]:
            for row in load(directory).execute(query).fetchall():
                print(f"[{', '.join(map(str, row))}]")
        case ["time", directory, times, *queries]:
            database = load(directory)
            for query in queries:
                cpu_seconds(database, query, 1)
                print(cpu_seconds(database, query, int(times)))
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
