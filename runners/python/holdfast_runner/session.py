"""One connection, in its own process: a description, or the life of one instance of a function."""

from __future__ import annotations

import logging
import sys
from typing import Any

import pyarrow as pa

from . import files, shared_pandas
from .calls import AggregateCalls, Calls, Replies, ScalarCalls, TableCalls
from .context import function_context
from .function import Function
from .protocol import VERSION, Connection, Disconnected, Frame, RunnerError, missing_package, stack_trace


def serve(connection: Connection, first: Frame) -> None:
    request, body = first
    try:
        if request.get("version") != VERSION or request["type"] not in ("describe", "open"):
            raise RunnerError("crashed", "protocol error: install the runners of the worker's release")
        enable_logging()
        files.install(request["files"])
        function = Function(request["function"]["class"])
        description = function.describe(request["arguments"])
        if request["type"] == "describe":
            connection.send({"type": "described", "description": description})
        else:
            check_unchanged(request["description"], description)
            run(connection, function, request, body)
    except RunnerError as error:
        connection.send_error(error)


def enable_logging() -> None:
    """PyFlink logs from INFO on. A handler of the root logger would make a module's own `basicConfig` do nothing."""
    logging.getLogger().setLevel(logging.INFO)
    logging.lastResort = logging.StreamHandler()
    logging.lastResort.setFormatter(logging.Formatter(logging.BASIC_FORMAT))


def check_unchanged(planned: dict[str, Any], found: dict[str, Any]) -> None:
    for key in ("kind", "arguments", "result", "accumulator", "needs_whole_group"):
        if (planned.get(key) or None) != (found.get(key) or None):
            raise RunnerError(
                "invalid",
                f"the function has changed since the job was planned: `{key}` was {planned.get(key)} and is now "
                f"{found.get(key)}; restore the function's files, or update the job",
            )


def calls_of(function: Function, request: dict[str, Any], replies: Replies) -> Calls:
    if not function.is_pandas:
        kinds: dict[str, type[Calls]] = {"scalar": ScalarCalls, "table": TableCalls, "aggregate": AggregateCalls}
        return kinds[function.kind](function, request, replies)
    try:
        # pandas takes longer to import than everything else, so only its functions wait for it.
        from .vectorized import PandasAggregateCalls, PandasScalarCalls
    except ImportError as error:
        raise missing_package(error) from error
    return (PandasScalarCalls if function.kind == "scalar" else PandasAggregateCalls)(function, request, replies)


def run(connection: Connection, function: Function, request: dict[str, Any], schema: bytes) -> None:
    calls = calls_of(function, request, Replies(connection, schema))
    shared_pandas.stop_watching()
    context = function_context(request)
    try:
        function.instance.open(context)
    except Exception as error:
        raise RunnerError("exception", f"open() failed: {stack_trace(error)}") from error
    try:
        connection.send({"type": "opened"})
        while True:
            header, body = connection.receive()
            columns = pa.ipc.open_stream(body).read_next_batch().columns if body else []
            calls.answer(columns, header["rows"])
    except BaseException as cause:
        try:
            function.instance.close()
        except Exception as error:
            print(f"close() of {request['function']['name']} failed: {stack_trace(error)}", file=sys.stderr)
            # An earlier failure is the one to report.
            if isinstance(cause, Disconnected):
                raise RunnerError("exception", f"close() failed: {stack_trace(error)}") from error
        if isinstance(cause, Disconnected):
            connection.send({"type": "closed"})
        raise
