# mypy: allow-untyped-decorators, allow-subclassing-any
"""The functions of the tests, the fault harness and the benchmark. The Java files beside this one describe most of them."""

import os
import random
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from pyflink.common import Row
from pyflink.table.udf import AggregateFunction, FunctionContext, ScalarFunction, udaf, udf, udtf

ALL_TYPES = (
    "ROW<c0 BOOLEAN, c1 TINYINT, c2 SMALLINT, c3 INT, c4 BIGINT, c5 FLOAT, c6 DOUBLE, c7 DECIMAL(10, 2), c8 STRING, c9 BYTES, "
    "c10 DATE, c11 TIME(0), c12 TIMESTAMP(6), c13 TIMESTAMP_LTZ(3), c14 ARRAY<INT>, c15 MAP<STRING, INT>, "
    "c16 ROW<a INT, b STRING>, c17 INT>"
)
LEAKED: list[bytes] = []


def render_values(*values: object) -> str:
    texts = (str(tuple(value) if isinstance(value, Row) else value) for value in values)
    return f"[{', '.join(texts)}]"


def numbers_below(end: int) -> Iterator[int]:
    yield from range(end)


def misbehave(mishap: str) -> str:
    if mishap == "throw":
        raise ValueError("thrown on purpose")
    if mishap == "exit":
        os._exit(7)
    while mishap == "hang":
        time.sleep(3600)
    while mishap == "leak":
        LEAKED.append(b"x" * (1 << 20))
    return mishap


class Greet(ScalarFunction):
    def open(self, function_context: FunctionContext) -> None:
        self.greeting = function_context.get_job_parameter("greeting", "unset")

    def eval(self, *args: Any) -> str:
        return f"{self.greeting} {args[0]}"


class Unreliable(ScalarFunction):
    def open(self, function_context: FunctionContext) -> None:
        self.directory = Path(function_context.get_job_parameter("mishaps", "mishaps"))

    def eval(self, *args: Any) -> Any:
        for mishap in ("throw", "exit", "hang"):
            try:
                (self.directory / f"python-{mishap}").unlink()
            except FileNotFoundError:
                continue
            misbehave(mishap)
        return args[0]


class Flushing(ScalarFunction):
    mishap = ""

    def eval(self, *args: Any) -> Any:
        self.mishap = args[0]
        return args[0]

    def close(self) -> None:
        misbehave(self.mishap)


class Total(AggregateFunction):
    def create_accumulator(self) -> list[int]:
        return [0]

    def accumulate(self, accumulator: list[int], *args: Any) -> None:
        accumulator[0] += args[0]

    def retract(self, accumulator: list[int], *args: Any) -> None:
        accumulator[0] -= args[0]

    def get_value(self, accumulator: list[int]) -> int:
        return accumulator[0]


# PyFlink matches a named Row by its names, which are not those of the result.
echo = udf(lambda value: Row(*value), result_type=ALL_TYPES)
render = udf(render_values, result_type="STRING")
greet = udf(Greet(), result_type="STRING")
salted = udf(lambda number: f"{number}:{random.getrandbits(63)}", result_type="STRING")
below = udtf(numbers_below, result_types=["BIGINT"])
total = udaf(Total(), result_type="BIGINT", accumulator_type="ARRAY<BIGINT>")
broken = udf(misbehave, result_type="STRING")
flushing = udf(Flushing(), result_type="STRING")
unreliable = udf(Unreliable(), result_type="BIGINT")
# A Series has `clip`, and a number does not.
clipped = udf(lambda numbers: numbers.clip(2, 3), result_type="BIGINT", func_type="pandas")
first_directory = udf(lambda url: url.split("/")[3].upper(), result_type="STRING")
