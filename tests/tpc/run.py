#!/usr/bin/env python3
"""Runs the queries of TPC-H and TPC-DS as batch jobs, and compares their rows with DuckDB's.

    pip install -r tests/tpc/requirements.txt
    tests/tpc/run.py target/release/holdfast [--scale 0.1] [--plan-only] [h9 ds13 ...]

Queries and data come from DuckDB's extensions, whose signatures it checks when it loads them. No join may lack a key, except
in the one query that has none to offer. A failed run keeps its directory, with each query's script and plan.
"""

import argparse
import dataclasses
import importlib
import importlib.resources
import json
import math
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from decimal import Decimal
from typing import Any

# The prefix of a benchmark's query names, its extension, and the function that generates its tables.
BENCHMARKS = [("h", "tpch", "dbgen"), ("ds", "tpcds", "dsdgen")]
# It pairs all rows of two aggregations.
WITHOUT_KEY = {"ds77"}
# Patterns and replacements for what Flink refuses too: an alias in GROUP BY, a name in another case, and a date plus a number.
REWRITES = [
    (r"(GROUP BY\s+)supplier_no", r"\1l_suppkey"),
    (r"\bCATALOG\b", "catalog"),
    (r"(d_date \+) (\d+)", r"\1 INTERVAL '\2' DAY"),
]
# Only a plan that has gone wrong takes this long.
TIMEOUT_S = 300
# Sums of doubles depend on the order of their rows.
TOLERANCE = 1e-9
SETTINGS = "SET 'execution.runtime-mode' = 'batch';\nSET 'parallelism.default' = '2';\n"
# A query may keep both cores busy.
CONFIG = "heartbeat.timeout: 30 s\nhigh-availability.raft.profile: relaxed\n"

Row = Sequence[object]


class QueryFailure(Exception):
    """A query was refused, has a bad plan, or gave other rows than DuckDB."""


@dataclasses.dataclass
class Query:
    name: str
    # The settings, and the statements that declare its tables.
    tables: str
    # In DuckDB's dialect.
    text: str
    expected: list[Row]


def in_flinks_dialect(text: str) -> str:
    """DuckDB divides and averages in doubles, and Flink in the type of the operands."""
    for pattern, replacement in REWRITES:
        text = re.sub(pattern, replacement, text)
    parts = re.split(r"('[^']*')", text)
    for index in range(0, len(parts), 2):
        code = parts[index].replace('"', "`").replace("/", " * 1e0 / ")
        parts[index] = re.sub(r"(?i)\b(avg|stddev_samp)\s*\(", r"\1(1e0 * ", code)
    return "".join(parts)


def totally_ordered(text: str, width: int) -> str:
    """The query, ordered by all its columns after its own keys. Ties then decide neither the order nor what LIMIT keeps."""
    body, limit = text, ""
    if found := re.search(r"(?i)\bLIMIT\s+\d+\s*$", text):
        body, limit = text[: found.start()], found.group()
    is_ordered = any(
        body.count("(", 0, order.start()) == body.count(")", 0, order.start())
        for order in re.finditer(r"(?i)\bORDER\s+BY\b", body)
    )
    columns = ", ".join(str(column + 1) for column in range(width))
    return f"{body}{',' if is_ordered else ' ORDER BY'} {columns} {limit}"


def export_tables(database: Any, directory: pathlib.Path) -> dict[str, str]:
    """Writes each table as Parquet, and returns the statements that declare them."""
    statements = {}
    directory.mkdir()
    for (table,) in database.execute("SHOW TABLES").fetchall():
        path = directory / f"{table}.parquet"
        database.execute(f"COPY {table} TO '{path}' (FORMAT parquet)")
        described = database.execute(f"DESCRIBE {table}").fetchall()
        columns = ", ".join(f"{name} {kind.replace('VARCHAR', 'STRING')}" for name, kind, *_ in described)
        options = f"'connector' = 'filesystem', 'path' = '{path}', 'format' = 'parquet'"
        statements[table] = f"CREATE TABLE {table} ({columns}) WITH ({options});\n"
    return statements


def queries(scale: float, names: list[str], directory: pathlib.Path) -> Iterator[Query]:
    """The queries with these names, or all."""
    for prefix, extension, generator in BENCHMARKS:
        if names and not any(re.fullmatch(rf"{prefix}\d+", name) for name in names):
            continue
        # The linters run without DuckDB.
        database = importlib.import_module("duckdb").connect(config={"autoinstall_known_extensions": False})
        package = pathlib.Path(str(importlib.resources.files(f"duckdb_extension_{extension}")))
        database.execute(f"LOAD '{next(package.rglob('*.duckdb_extension'))}'")
        database.execute("SET default_null_order = 'nulls_first_on_asc_last_on_desc'")
        database.execute(f"CALL {generator}(sf = {scale})")
        tables = export_tables(database, directory / extension)
        for number, written in database.execute(f"FROM {extension}_queries()").fetchall():
            name = f"{prefix}{number}"
            if names and name not in names:
                continue
            text = re.sub(r"--[^\n]*", "", written).strip().rstrip(";")
            text = totally_ordered(text, len(database.sql(text).columns))
            words = set(re.findall(r"\w+", text))
            declared = "".join(statement for table, statement in tables.items() if table in words)
            yield Query(name, f"{SETTINGS}{declared}", text, database.execute(text).fetchall())


def is_same_value(found: str | None, expected: object) -> bool:
    if found is None or expected is None:
        return found is expected
    if isinstance(expected, float):
        both_nan = math.isnan(expected) and math.isnan(float(found))
        return both_nan or math.isclose(float(found), expected, rel_tol=TOLERANCE, abs_tol=TOLERANCE)
    if isinstance(expected, (int, Decimal)):
        return Decimal(found) == expected
    return found == str(expected)


class Holdfast:
    """The binary, and the cluster in a directory if one has been started."""

    def __init__(self, binary: pathlib.Path, directory: pathlib.Path) -> None:
        self.binary, self.directory = binary.resolve(), directory

    def command(self, *words: str) -> str:
        try:
            done = subprocess.run(
                [str(self.binary), *words], cwd=self.directory, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
            )
        except subprocess.TimeoutExpired as error:
            raise QueryFailure(f"`holdfast {words[0]}` did not end in {TIMEOUT_S} s") from error
        if done.returncode != 0:
            raise QueryFailure(done.stderr.strip())
        return done.stdout

    def check_plan(self, query: Query) -> None:
        (self.directory / f"{query.name}.sql").write_text(f"{query.tables}{in_flinks_dialect(query.text)};\n")
        explained = json.loads(self.command("explain", f"{query.name}.sql", "--output", "json"))
        (self.directory / f"{query.name}.plan").write_text(explained["text"])
        warnings = explained.get("warnings", [])
        if bool(warnings) != (query.name in WITHOUT_KEY):
            raise QueryFailure("; ".join(warnings) or "no warning of the join without a key")

    def check_rows(self, query: Query) -> None:
        output = self.command("sql", "--file", f"{query.name}.sql", "--output", "json")
        lines = [json.loads(line) for line in output.splitlines()]
        rows = [line["fields"] for line in lines if "fields" in line]
        for number, (row, expected) in enumerate(zip(rows, query.expected), start=1):
            if len(row) != len(expected) or not all(map(is_same_value, row, expected)):
                raise QueryFailure(f"row {number} is {row}, and DuckDB's is {expected}")
        if len(rows) != len(query.expected):
            raise QueryFailure(f"{len(rows)} rows, and DuckDB has {len(query.expected)}")


def check_all(holdfast: Holdfast, scale: float, names: list[str], plan_only: bool) -> bool:
    """Prints a line for each query. Returns whether all are right."""
    seen, failed, empty = [], [], 0
    for query in queries(scale, names, holdfast.directory):
        started, verdict = time.monotonic(), f"{len(query.expected)} rows"
        try:
            holdfast.check_plan(query)
            if not plan_only:
                holdfast.check_rows(query)
        except QueryFailure as failure:
            failed.append(query.name)
            verdict = f"FAILED: {failure}"
        seen.append(query.name)
        empty += not query.expected
        print(f"{query.name:5} {time.monotonic() - started:6.1f} s  {verdict}", flush=True)
    print(f"{len(seen) - len(failed)} of {len(seen)} queries are right; DuckDB's result is empty for {empty}")
    unknown = sorted(set(names) - set(seen))
    if unknown:
        print(f"no such queries: {' '.join(unknown)}; the names are h1 to h22 and ds1 to ds99")
    return not failed and not unknown


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=pathlib.Path)
    parser.add_argument("names", nargs="*", help="the queries to run; by default all")
    parser.add_argument("--scale", type=float, default=0.1, help="the scale factor of the data")
    parser.add_argument("--plan-only", action="store_true", help="check the plans, without a cluster")
    arguments = parser.parse_intermixed_args()
    holdfast = Holdfast(arguments.binary, pathlib.Path(tempfile.mkdtemp(prefix="holdfast-tpc-")))
    if not arguments.plan_only:
        (holdfast.directory / "config.yaml").write_text(CONFIG)
        holdfast.command("up", "--detach", "--coordinators", "1", "--workers", "1", "--config", "config.yaml")
    try:
        is_right = check_all(holdfast, arguments.scale, arguments.names, arguments.plan_only)
    finally:
        if not arguments.plan_only:
            holdfast.command("down")
    if not is_right:
        print(f"scripts, plans and logs are in {holdfast.directory}")
        return 1
    shutil.rmtree(holdfast.directory)
    return 0


if __name__ == "__main__":
    sys.exit(main())
