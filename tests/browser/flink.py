#!/usr/bin/env python3
"""Opens every page of Flink's own dashboard over Holdfast's REST, and uses Flink's command line on jobs.

    flink.py BINARY PICTURES FLINK_LIB [DASHBOARD_PY]

FLINK_LIB is the folder with flink-dist-*.jar. DASHBOARD_PY serves that jar's pages in front of another REST API;
without it only the command line is tried.
"""
import json
import pathlib
import re
import socket
import subprocess
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor

from harness import SALES, Cluster, chromium, expect, new_page, until


def look_at_dashboard(page, url, pictures):
    """Works on a Flink as well that runs the same script and has lost a worker."""
    read = lambda path: json.load(urllib.request.urlopen(url + path))
    job = read("/jobs/overview")["jobs"][0]["jid"]
    details = read(f"/jobs/{job}")
    vertex = f"job/running/{job}/overview/{details['vertices'][1]['id']}"
    worker = "task-manager/" + read("/taskmanagers")["taskmanagers"][0]["id"]
    application = f"application/running/{details['application-id']}"
    # Each page with a text that only a whole answer gives it, and what to click for that.
    pages = {
        "overview": ("overview", "sales.*RUNNING"),
        "application": (f"{application}/overview", "Job Name.*sales"),
        "application-exceptions": (f"{application}/exceptions", "sales"),
        "job": (f"job/running/{job}/overview", r"Busy \(max\):\s*\d+%.*Low Watermark:\s*\d{13}"),
        "vertex": (f"{vertex}/detail", "WindowAggregate.*Records Received"),
        "subtasks": (f"{vertex}/subtasks", r"127\.0\.0\.1:\d+|localhost:\d+"),
        "subtasks-aggregated": (None, r"Median.*Read Records.*\d", "role=tab[name='Aggregated Metrics']"),
        "vertex-workers": (f"{vertex}/taskmanagers", r"127\.0\.0\.1:\d+|localhost:\d+"),
        "watermarks": (f"{vertex}/watermarks", r"Datetime of Watermark.*\d{13}"),
        "accumulators": (f"{vertex}/accumulators", r"Name\s*Type\s*Value"),
        "back-pressure": (f"{vertex}/backpressure", r"Back Pressure Status:\s*OK.*\d+%"),
        "vertex-metrics": (f"{vertex}/metrics", r"Add Metric.*Big", "flink-job-overview-drawer-chart nz-select", "nz-option-item >> nth=0"),
        "flame-graph": (f"{vertex}/flamegraph", "disabled"),
        "exceptions": (f"job/running/{job}/exceptions", r"Root Exception.*\d\d:\d\d:\d\d"),
        "exception-history": (None, r"Task Name\s*Location.*\d\d:\d\d:\d\d", "role=tab[name='Exception History']"),
        "data-skew": (f"job/running/{job}/dataskew", r"WindowAggregate.*\d%"),
        "timeline": (f"job/running/{job}/timeline", "TimeLine"),
        "checkpoints": (f"job/running/{job}/checkpoints", r"Latest Completed Checkpoint\s*ID:\s*\d.*Latest Restore\s*ID:\s*\d"),
        "checkpoints-summary": (None, r"99.9% percentile\s*\d+ms", "role=tab[name='Summary']"),
        "checkpoints-configuration": (None, r"Exactly Once.*15s", "role=tab[name='Configuration'] >> nth=-1"),
        "checkpoint": (None, r"Operators:.*WindowAggregate.*2/2", "role=tab[name='History']",
                       "tr:has-text('COMPLETED') .ant-table-row-expand-icon:visible >> nth=0"),
        "checkpoint-subtasks": (None, r"Sync Duration.*\d+ms", "flink-job-checkpoints-detail .ant-table-row-expand-icon:visible >> nth=1"),
        "configuration": (f"job/running/{job}/configuration", "Job parallelism"),
        "workers": ("task-manager", "Free Slots"),
        "worker": (f"{worker}/metrics", r"\d [MG]B / \d"),
        "worker-log": (f"{worker}/logs", "INFO"),
        "worker-logs": (f"{worker}/log-list", r"Size \(KB\)"),
        "worker-stdout": (f"{worker}/stdout", "Stdout"),
        "worker-threads": (f"{worker}/thread-dump", "Thread Dump"),
        "coordinator": ("job-manager/metrics", r"JVM Heap.*\d [MG]B / \d"),
        "coordinator-configuration": ("job-manager/config", r"rest\.port"),
        "coordinator-log": ("job-manager/logs", "INFO"),
        "coordinator-logs": ("job-manager/log", r"Size \(KB\)"),
    }
    errors = []
    page.on("response", lambda answer: answer.status >= 400 and errors.append(f"{answer.status} {answer.url}"))
    for name, (path, text, *clicks) in pages.items():
        if path:
            page.goto(f"{url}/#/{path}")
        try:
            for click in clicks:
                page.click(click)
            expect(page.locator("body")).to_contain_text(re.compile(text, re.S))
            assert "undefined" not in page.locator("body").inner_text()
        except Exception as error:
            errors.append(f"{name}: {str(error)[:200]}")
        # Graphs and charts are drawn a moment after their text is there.
        page.wait_for_timeout(700)
        page.screenshot(path=pictures / f"flink-{name}.png", animations="disabled")
    return errors


def use_dashboard(cluster, pictures, lib, dashboard):
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    rest, url = cluster.leader()["rest"], f"http://127.0.0.1:{port}"
    # Only the last ten checkpoints have details, as in Flink: the one that is clicked must stay among them.
    job = cluster.submit(SALES.format(name="sales").replace("'1 s'", "'15 s'"))
    server = subprocess.Popen([sys.executable, dashboard, next(lib.glob("flink-dist-*.jar")), f"http://{rest}", str(port)], stdout=subprocess.DEVNULL)
    try:
        cluster.await_checkpoint(job)
        cluster.kill(cluster.worker_of(job))
        cluster.await_checkpoint(job)
        until("the dashboard is served", lambda: socket.socket().connect_ex(("127.0.0.1", port)) == 0)
        with chromium() as browser:
            page = new_page(browser, viewport={"width": 1500, "height": 950})
            errors = look_at_dashboard(page, url, pictures)
            page.goto(f"{url}/#/job/running/{job}/overview")
            page.get_by_text("Cancel Job").click()
            page.get_by_role("button", name="Yes").click()
            until("the dashboard cancels the job", lambda: cluster.ask("job", job)["state"] == "CANCELED")
            page.goto(f"{url}/#/job/completed/{job}/overview")
            expect(page.locator("body")).to_contain_text(re.compile(r"WindowAggregate.*CANCELED.*\d [KM]B", re.S))
            page.screenshot(path=pictures / "flink-completed.png")
    finally:
        server.kill()
    return errors


def use_command_line(cluster, lib):
    rest, script, directory = cluster.leader()["rest"], cluster.dir / "job.sql", cluster.dir / "savepoints"
    script.write_text(SALES.format(name="listed"))

    def flink(*words, code=0):
        java = ["java", "-Xmx256m", "-XX:TieredStopAtLevel=1", "-cp", f"{lib}/*", "org.apache.flink.client.cli.CliFrontend"]
        command = ["env", f"FLINK_CONF_DIR={cluster.dir}", *java, words[0], "-m", rest, *words[1:]]
        done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=180)
        assert done.returncode == code, f"flink {words} ended with {done.returncode}: {done.stdout}"
        return done.stdout

    def start(*flags):
        cluster.command("run", "--detach", script, *flags)
        job = cluster.ask("job", "listed")["jid"]
        cluster.await_checkpoint(job)
        return job

    def savepoint_in(said):
        path = pathlib.Path(re.search(r"file:(/\S+/savepoint-[-0-9a-f]+)", said)[1])
        assert path.parent.samefile(directory) and (path / "_metadata").exists(), said
        return path

    def await_state(job, state):
        until(f"the job is {state}", lambda: cluster.ask("job", job)["state"] == state)

    first = start()
    number = int(re.search(r"Checkpoint(?:\(\w+\))? (\d+) .*completed", flink("checkpoint", first, "--full"))[1])
    assert 0 < number <= cluster.ask("checkpoints", first)["latest"]["completed"]["id"]
    taken = savepoint_in(flink("savepoint", first, directory))
    assert "disposed" in flink("savepoint", "-d", f"file:{taken}") and not (taken / "_metadata").exists()
    refused = flink("savepoint", "-d", f"file:{taken}", code=1)
    assert taken.name in refused and "RestClientException" in refused, refused
    stopped = savepoint_in(flink("stop", "--savepointPath", directory, first))
    await_state(first, "FINISHED")

    second = start("--fromSavepoint", stopped)
    savepoint_in(flink("cancel", "--withSavepoint", directory, second))
    await_state(second, "CANCELED")
    third = start()
    savepoint_in(flink("stop", "--drain", "--type", "native", "-p", directory, third))
    await_state(third, "FINISHED")

    # The savepoint of a job without slots fails when the job ends. The client reads the reason as a serialised Java exception.
    waiting = cluster.submit(SALES.format(name="waiting").replace("'2'", "'99'"))
    with ThreadPoolExecutor() as pool:
        asking = pool.submit(flink, "savepoint", waiting, directory, code=1)
        until("the savepoint is requested", lambda: cluster.operations(waiting))
        cluster.command("cancel", waiting)
        failed = asking.result()
    assert f"Caused by: java.lang.Exception: {cluster.operations(waiting)[0]['failure']}" in failed, failed

    last = start()
    listed = flink("list", "--all")
    assert f"{last} : listed (RUNNING)" in listed and f"{second} : listed (CANCELED)" in listed, listed
    assert f"Cancelled job {last}" in flink("cancel", last)
    await_state(last, "CANCELED")


def main(binary, pictures, lib, dashboard=None):
    pictures.mkdir(parents=True, exist_ok=True)
    with Cluster(binary, "--coordinators", "1", "--workers", "2") as cluster:
        errors = use_dashboard(cluster, pictures, lib, dashboard) if dashboard else []
        use_command_line(cluster, lib)
        assert not errors, "\n".join(errors)
    print("ok; the pictures are in", pictures)


if __name__ == "__main__":
    main(sys.argv[1], *map(pathlib.Path, sys.argv[2:5]))
