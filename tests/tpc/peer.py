"""DuckDB's side of `bench tpch`.

peer.py version
peer.py export DIRECTORY SCALE    writes the tables as Parquet, and a script hN.sql for each query, which discards its rows
peer.py time DIRECTORY N          prints the CPU-seconds that DuckDB takes for query N over those files
"""

import importlib
import pathlib
import sys
import time

import run


def export(directory: pathlib.Path, scale: float) -> None:
    names = [f"h{number}" for number in range(1, 23)]
    for query in run.queries(scale, names, directory):
        (directory / f"{query.name}.duckdb").write_text(query.text)
        sink = "CREATE TABLE results WITH ('connector' = 'blackhole') AS "
        (directory / f"{query.name}.sql").write_text(f"{query.tables}{sink}{run.in_flinks_dialect(query.text)}")


def cpu_seconds(directory: pathlib.Path, number: str) -> float:
    """Holdfast's job has two subtasks. The first run loads DuckDB's code, and does not count."""
    database = importlib.import_module("duckdb").connect(config={"threads": 2, "autoinstall_known_extensions": False})
    for path in (directory / "tpch").glob("*.parquet"):
        database.read_parquet(str(path)).create_view(path.stem)
    text = (directory / f"h{number}.duckdb").read_text()
    database.execute(text).fetchall()
    before = time.process_time()
    database.execute(text).fetchall()
    return time.process_time() - before


def main() -> None:
    match sys.argv[1:]:
        case ["version"]:
            print(importlib.import_module("duckdb").__version__)
        case ["export", directory, scale]:
            export(pathlib.Path(directory), float(scale))
        case ["time", directory, number]:
            print(cpu_seconds(pathlib.Path(directory), number))
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
