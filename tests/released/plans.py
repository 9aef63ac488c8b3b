#!/usr/bin/env python3
"""Does this binary continue the jobs whose state a release has shaped without one of today's plan rules?

    plans.py BINARY DIR [COMMITS]…   # DIR has the binaries that tests/released/binary provides

COMMITS is a release that starts its jobs of rules.py, such as 2a39e18. After a comma follows a release that continues them and
enables its features, as in c9aec77,2c6ca23. The binary then continues the jobs without a command, restores them after `kill -9`,
and updates them with their unchanged scripts. After each step come more rows, and all output must be exact."""

import dataclasses
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import cluster
import rules
from rules import RULES, Rule

# The last one has jobs of the oldest plans in a cluster that needs no raise of its feature level.
HISTORIES = [*dict.fromkeys(rule.release for rule in RULES.values()), "c9aec77,2c6ca23"]
# Seconds for one step of all jobs.
STEP_TIMEOUT = 90


def explain(binary: str, name: str) -> str:
    command = [binary, "explain", f"{name}.sql"]
    return subprocess.run(command, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=True).stdout


class Load:
    """The jobs of one release."""

    def __init__(self, chosen: dict[str, Rule]) -> None:
        self.rules = chosen
        self.jobs: dict[str, str] = {}
        self.input = rules.Input()
        self.files: dict[Path, bytes] = {}

    def submit(self, release: str, binary: str) -> None:
        """A job whose plan equals today's would test nothing."""
        for name, rule in self.rules.items():
            Path(f"{name}.sql").write_text(rules.script(name, rule))
            former, today = explain(release, name), explain(binary, name)
            if rule.mark and bool(re.search(rule.mark, former)) == bool(re.search(rule.mark, today)):
                sys.exit(f"{former}\n{today}\nFAILED: the plans of job {name} do not differ in {rule.mark}")
            self.jobs[name] = cluster.ask("/jobs", "POST", rules.script(name, rule))["jobid"]

    def output(self, name: str) -> list[Path]:
        return cluster.committed(f"out/{name}")

    def fault(self, name: str) -> str | None:
        return rules.fault(self.rules[name], self.input, self.output(name))

    def expect_rows(self, step: str) -> None:
        """The rows must come, and must stay with the next checkpoint."""
        until = time.monotonic() + STEP_TIMEOUT
        cluster.wait(until, lambda: not any(map(self.fault, self.jobs)))
        then = {job: cluster.checkpoint(job) for job in self.jobs.values()}
        faults = []
        for name, job in self.jobs.items():
            is_running = cluster.wait(until, lambda: cluster.checkpoint(job) > then[job] + 1)
            if fault := self.fault(name) or (None if is_running else "it completes no checkpoints"):
                faults.append(f"{step}: {cluster.describe(name, job)}: {fault}")
        # A job that starts over withdraws its output, and may still end with the right rows.
        files = {path: path.read_bytes() for path in cluster.committed()}
        faults += [f"{step}: {path} is gone or changed" for path, content in self.files.items() if files.get(path) != content]
        self.files = files
        if faults:
            sys.exit("\n".join([*faults, "FAILED"]))

    def step(self, step: str, is_corrected: bool) -> None:
        """Every job must also emit something."""
        files = {name: len(self.output(name)) for name in self.jobs}
        self.input.add_part(is_corrected)
        self.expect_rows(step)
        for name, count in files.items():
            if not cluster.wait(time.monotonic() + STEP_TIMEOUT, lambda: len(self.output(name)) > count):
                sys.exit(f"FAILED: {step}: job {name} emits nothing")


def store_unmatched() -> str:
    rules.change_day("c", 1)
    rules.change_day("c", 2)
    job = str(cluster.ask("/jobs", "POST", rules.script("unmatched", rules.UNMATCHED))["jobid"])
    cluster.wait_for_all({"unmatched": job}, "stored group", lambda _: not unmatched_fault())
    return job


def unmatched_fault(rule: Rule = rules.UNMATCHED) -> str | None:
    return rules.fault(rule, rules.Input(), cluster.committed("out/unmatched"))


def will_block() -> dict[str, str]:
    """By job, the problems that announce a block at a corrected expression."""
    problems = cluster.ask("/problems")["problems"]
    return {problem["jid"]: problem["what"] for problem in problems if "blocks at the first retraction" in problem["what"]}


def block_and_correct(binary: str, job: str) -> None:
    """A retraction that passes the corrected expression must block the job without changing its output, and the named update must
    correct it."""
    if not cluster.wait(time.monotonic() + STEP_TIMEOUT, lambda: job in will_block()):
        sys.exit(f"FAILED: no problem names the job that will block: {cluster.ask('/problems')}")
    rules.change_day("d", 1)
    if not cluster.wait(time.monotonic() + STEP_TIMEOUT, lambda: cluster.ask(f"/jobs/{job}").get("standstill")):
        sys.exit(f"FAILED: a retraction that misses its row does not block: {cluster.describe('unmatched', job)}")
    standstill = cluster.ask(f"/jobs/{job}")["standstill"]
    reason = json.dumps(standstill)
    if not standstill.get("loss"):
        sys.exit(f"FAILED: the job is not blocked by a loss: {reason}")
    if not (update := re.search(r"`holdfast (update \S+ FILE [^`]*)`", reason)):
        sys.exit(f"FAILED: the blocked job names no update: {reason}")
    if fault := unmatched_fault():
        sys.exit(f"FAILED: the blocked job has changed its output: {fault}")
    Path("FILE").write_text(rules.script("unmatched", rules.UNMATCHED))
    cluster.run(binary, *update[1].split())
    # The sink keeps its former row, and gets the group without the deleted row.
    corrected = dataclasses.replace(rules.UNMATCHED, rows=lambda given: [(1, 2), (2, 1)])
    if not cluster.wait(time.monotonic() + STEP_TIMEOUT, lambda: not unmatched_fault(corrected)):
        sys.exit(f"FAILED: after the update, {cluster.describe('unmatched', job)}: {unmatched_fault(corrected)}")


def check(binary: str, releases: dict[str, str]) -> None:
    (commit, release), *later = releases.items()
    load = Load({name: rule for name, rule in RULES.items() if rule.release == commit})
    slots = sum(rule.parallelism for rule in [*load.rules.values(), rules.UNMATCHED])
    cluster.run(release, "up", "--detach", "--coordinators", "1", "--workers", "1", "--slots", str(slots))
    load.input.add_part(is_corrected=False)
    load.submit(release, binary)
    unmatched = store_unmatched() if commit == rules.UNMATCHED.release else None
    load.expect_rows(f"in {commit}")
    for commit, release in later:
        cluster.kill()
        cluster.run(release, "up", "--detach")
        cluster.enable_features(release)
        cluster.kill()
        cluster.run(release, "up", "--detach")
        load.step(f"in {commit}", is_corrected=False)
    cluster.kill()

    cluster.run(binary, "up", "--detach")
    cluster.expect_floor()
    load.step("after the upgrade", is_corrected=True)
    cluster.enable_features(binary)
    cluster.kill()
    stored = cluster.manifests()
    cluster.run(binary, "up", "--detach")
    load.step("at the newest level", is_corrected=True)
    cluster.kill_and_restore(binary, load.jobs, stored, lambda: None)
    load.step("after the kill", is_corrected=True)
    if unmatched:
        block_and_correct(binary, unmatched)

    if named := will_block():
        sys.exit(f"FAILED: jobs without a corrected expression over updating rows would block: {named}")
    # The command refuses an update that would lose state.
    for name, job in load.jobs.items():
        cluster.run(binary, "update", job, f"{name}.sql")
    load.input.add_part(is_corrected=True)
    load.expect_rows("after the update")
    print(f"{','.join(releases)}: every row is exact after the upgrade, a kill and an update: {', '.join(load.jobs)}")


def main(binary: str, folder: str, *histories: str) -> None:
    binary, folder = os.path.realpath(binary), os.path.realpath(folder)
    for history in histories or HISTORIES:
        home = tempfile.mkdtemp(prefix="holdfast-plans-")
        os.chdir(home)
        try:
            check(binary, {commit: f"{folder}/holdfast-{commit}/holdfast" for commit in history.split(",")})
        except SystemExit as failure:
            sys.exit(f"{history}: {failure.code}\nthe cluster's directory is {home}")
        finally:
            cluster.attempt(binary, "down")
        os.chdir("/")
        shutil.rmtree(home)


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    main(*sys.argv[1:])
