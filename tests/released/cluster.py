"""The cluster in the folder `data` of the working directory: its processes, its REST API and its committed output."""

import json
import os
import signal
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, NoReturn

# Seconds for the jobs of one archive. A quiet machine needs a quarter of that.
TIMEOUT = 360
# Seconds. The shortest generator of an archive runs for 30.
KILL_DELAY_MAX = 15
ENDED = ("FINISHED", "FAILED", "CANCELED", "unknown")

# Job ids by name.
Jobs = Mapping[str, str]


def read(path: str) -> Any:
    return json.loads(Path(path).read_text())


def wait(until: float, done: Callable[[], object]) -> bool:
    """Whether `done` becomes true before the monotonic time `until`."""
    while not done():
        if time.monotonic() > until:
            return False
        time.sleep(0.5)
    return True


def committed(folder: str = "out") -> list[Path]:
    return sorted(path for path in Path(folder).rglob("part-*") if "/." not in str(path))


def attempt(binary: str, *words: str) -> subprocess.CompletedProcess[str]:
    command = [binary, *words, "--dir", "data"]
    return subprocess.run(command, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False)


def run(binary: str, *words: str) -> str:
    """The output of a command that must succeed."""
    done = attempt(binary, *words)
    if done.returncode:
        sys.exit(f"{done.stdout}FAILED: {' '.join(words)} ends with {done.returncode}")
    return done.stdout


def processes() -> Any:
    return read("data/cluster.json")["processes"]


def kill() -> None:
    """`kill -9` of the supervisor and of every process."""
    pids = [read("data/supervisor.json")["supervisor"]["pid"], *(process["pid"] for process in processes())]
    for pid in pids:
        os.kill(pid, signal.SIGKILL)

    def is_gone(pid: int) -> bool:
        """A process has released its locks when only the zombie of its first thread is left."""
        try:
            status = Path(f"/proc/{pid}/status").read_text()
        except OSError:
            return True
        return "State:\tZ" in status and "Threads:\t1\n" in status

    if not wait(time.monotonic() + 60, lambda: all(map(is_gone, pids))):
        sys.exit("FAILED: a process survives kill -9")


def ask(path: str, method: str = "GET", body: str | None = None, may_refuse: bool = False) -> Any:
    """Asks the coordinators in turn until one answers: a busy machine may have no leader, or plan a job too slowly."""
    until = time.monotonic() + TIMEOUT
    once = {"Idempotency-Key": os.urandom(8).hex()} if method == "POST" else {}
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    last: Exception | None = None
    while time.monotonic() < until:
        for rest in (p["rest"].removeprefix("http://") for p in processes() if p["role"] == "coordinator"):
            request = urllib.request.Request(f"http://{rest}/v1{path}", body.encode() if body else None, once, method=method)
            try:
                return json.loads(opener.open(request, timeout=60 if once else 10).read() or "null")
            except urllib.error.HTTPError as error:
                if error.code == 404:
                    return None
                if error.code in (400, 409) and path.startswith(("/jobs", "/catalog")) and method == "POST":
                    if may_refuse:
                        return {"refused": error.read().decode()}
                    sys.exit(f"{method} {path} is refused: {error.read().decode()[:600]}")
                last = error
            except Exception as error:  # noqa: BLE001
                last = error
        time.sleep(0.5)
    sys.exit(f"no coordinator answers {method} {path}: {last}")


def state(job: str) -> str:
    return str((ask(f"/jobs/{job}/status") or {"status": "unknown"})["status"])


def describe(name: str, job: str) -> str:
    """A job's state with its last exception."""
    entries = (ask(f"/jobs/{job}/exceptions") or {}).get("exceptionHistory", {}).get("entries", [])
    return f"job {name} is {state(job)}" + "".join(f": {entry['stacktrace'].splitlines()[0]}" for entry in entries[:1])


def latest(job: str, kind: str) -> Any:
    """The checkpoint that a job has last `completed` or `restored`. Its id is 0 if there is none."""
    return ((ask(f"/jobs/{job}/checkpoints") or {}).get("latest") or {}).get(kind) or {"id": 0}


def checkpoint(job: str) -> int:
    return int(latest(job, "completed")["id"])


def wait_for_all(jobs: Jobs, what: str, has: Callable[[str], object]) -> None:
    """Exits unless every job gets `what` in time, and before it ends."""
    until = time.monotonic() + TIMEOUT
    for name, job in jobs.items():
        wait(until, lambda: has(job) or state(job) in ENDED)
        if not has(job):
            sys.exit(f"FAILED: no {what}: {describe(name, job)}")


def expect_floor() -> None:
    """The leader must raise an older cluster to the previous release's feature level, without a command."""
    floor = ask("/cluster")["supported_feature_level"] - 1
    if not wait(time.monotonic() + 60, lambda: ask("/cluster")["feature_level"] == floor):
        sys.exit(f"FAILED: the feature level is {ask('/cluster')['feature_level']}, not {floor}")


def enable_features(binary: str) -> None:
    """The command is refused until the leader has heard from each worker of the stored cluster, or has given it up."""
    wait(time.monotonic() + 60, lambda: attempt(binary, "features", "enable").returncode == 0)
    run(binary, "features", "enable")
    view = ask("/cluster")
    if view["feature_level"] != view["supported_feature_level"]:
        sys.exit(f"FAILED: the feature level is {view['feature_level']} after `features enable`")


def manifests() -> set[str]:
    """The manifests in snapshot storage, as the REST API names them."""
    return {path.resolve().as_uri() for path in Path("data/checkpoints").rglob("manifest")}


def await_checkpoints(jobs: Jobs, has_new: Callable[[str], bool]) -> Jobs:
    """The jobs that have a new checkpoint, when all have one or `KILL_DELAY_MAX` after the first has."""
    ready: dict[str, str] = {}

    def poll() -> int:
        for name, job in jobs.items():
            if name not in ready and (has_new(job) or state(job) in ENDED):
                ready[name] = job
        return len(ready)

    if not wait(time.monotonic() + TIMEOUT, poll):
        sys.exit(f"FAILED: no new checkpoint: {'; '.join(describe(name, job) for name, job in jobs.items())}")
    wait(time.monotonic() + KILL_DELAY_MAX, lambda: poll() == len(jobs))
    wait_for_all(ready, "new checkpoint", has_new)
    return ready


def repeat_run(name: str) -> NoReturn:
    """A job that finishes before the kill has done nothing wrong, but has not shown that it can restore."""
    print(f"job {name} has finished before the kill", file=sys.stderr)
    sys.exit(os.EX_TEMPFAIL)


def kill_and_restore(binary: str, jobs: Jobs, stored: set[str], while_down: Callable[[], None]) -> None:
    """Kills each job once it has a checkpoint that is not among the `stored` manifests, and checks that it restores such a one.
    At the newest feature level, its manifest must name the binary's version. `while_down` runs after the last kill.

    A generator ends by the clock, so its job cannot wait for a slow one. The cluster is killed again for the slow jobs."""

    def is_new(manifest: str | None) -> bool:
        """Attempt 0 has a copy of the manifest that a job was submitted or recovered with."""
        return manifest is not None and manifest not in stored and not manifest.endswith("/a0/manifest")

    def kill_once(waiting: Jobs) -> Jobs:
        """Returns the jobs that had no new checkpoint yet."""
        ready = await_checkpoints(waiting, lambda job: is_new(latest(job, "completed").get("external_path")))
        view = ask("/cluster")
        newest = {job: latest(job, "completed") for job in ready.values()}
        states = {job["jid"]: job["state"] for job in ask("/jobs/overview")["jobs"]}
        kill()
        killed_ms = time.time() * 1000
        for name, job in ready.items():
            if states[job] == "FINISHED" or newest[job]["is_final"]:
                repeat_run(name)
            if states[job] in ENDED:
                sys.exit(f"FAILED: job {name} is {states[job]} before the kill")
        if view["feature_level"] == view["supported_feature_level"]:
            version = view["version"].encode()
            for path in filter(is_new, manifests()):
                # Field 11 of the manifest. The file is empty if the kill has interrupted its write.
                manifest = Path(path.removeprefix("file://")).read_bytes()
                if manifest and bytes([11 << 3 | 2, len(version)]) + version not in manifest:
                    sys.exit(f"FAILED: {path} does not name version {view['version']}")
        if ready == waiting:
            while_down()
        run(binary, "up", "--detach")

        def has_restored(job: str) -> bool:
            """A job can finish between the last question and the kill. It then has no later attempt."""
            is_finished = state(job) == "FINISHED"
            restored = latest(job, "restored")
            if restored["id"] >= newest[job]["id"]:
                return True
            if is_finished and restored.get("restore_timestamp", killed_ms) < killed_ms:
                repeat_run(next(name for name in ready if ready[name] == job))
            return False

        wait_for_all(ready, "restore of the new checkpoint", has_restored)
        return {name: job for name, job in waiting.items() if name not in ready}

    while jobs:
        jobs = kill_once(jobs)
