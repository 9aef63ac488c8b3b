#!/usr/bin/env python3
"""Opens every page of Flink's own dashboard over Holdfast's REST, and lists and cancels jobs with Flink's command line.

    flink.py BINARY PICTURES FLINK_LIB DASHBOARD_PY

FLINK_LIB is the folder with flink-dist-*.jar. DASHBOARD_PY serves that jar's pages in front of another REST API.
"""
import json
import pathlib
import re
import socket
import subprocess
import sys
import urllib.request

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
    troubles = []
    page.on("response", lambda answer: answer.status >= 400 and troubles.append(f"{answer.status} {answer.url}"))
    for name, (path, text, *clicks) in pages.items():
        if path:
            page.goto(f"{url}/#/{path}")
        try:
            for click in clicks:
                page.click(click)
            expect(page.locator("body")).to_contain_text(re.compile(text, re.S))
            assert "undefined" not in page.locator("body").inner_text()
        except Exception as error:
            troubles.append(f"{name}: {str(error)[:200]}")
        # Graphs and charts are drawn a moment after their text is there.
        page.wait_for_timeout(700)
        page.screenshot(path=pictures / f"flink-{name}.png", animations="disabled")
    return troubles


def main(binary, pictures, lib, dashboard):
    pictures.mkdir(parents=True, exist_ok=True)
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    with Cluster(binary, "--coordinators", "1", "--workers", "2") as cluster, chromium() as browser:
        rest, url = cluster.leader()["rest"], f"http://127.0.0.1:{port}"
        state = lambda job: cluster.ask("job", job)["state"]

        def flink(*words):
            java = ["java", "-Xmx256m", "-XX:TieredStopAtLevel=1", "-cp", f"{lib}/*", "org.apache.flink.client.cli.CliFrontend"]
            command = ["env", f"FLINK_CONF_DIR={cluster.dir}", *java, words[0], "-m", rest, *words[1:]]
            return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, timeout=180).stdout

        # Only the last ten checkpoints have details, as in Flink: the one that is clicked must stay among them.
        job = cluster.submit(SALES.format(name="sales").replace("'1 s'", "'15 s'"))
        server = subprocess.Popen([sys.executable, dashboard, next(lib.glob("flink-dist-*.jar")), f"http://{rest}", str(port)], stdout=subprocess.DEVNULL)
        try:
            cluster.await_checkpoint(job)
            cluster.kill(cluster.worker_of(job))
            cluster.await_checkpoint(job)
            until("the dashboard is served", lambda: socket.socket().connect_ex(("127.0.0.1", port)) == 0)
            page = new_page(browser, viewport={"width": 1500, "height": 950})
            troubles = look_at_dashboard(page, url, pictures)
            page.goto(f"{url}/#/job/running/{job}/overview")
            page.get_by_text("Cancel Job").click()
            page.get_by_role("button", name="Yes").click()
            until("the dashboard cancels the job", lambda: state(job) == "CANCELED")
            page.goto(f"{url}/#/job/completed/{job}/overview")
            expect(page.locator("body")).to_contain_text(re.compile(r"WindowAggregate.*CANCELED.*\d [KM]B", re.S))
            page.screenshot(path=pictures / "flink-completed.png")
        finally:
            server.kill()

        job = cluster.submit(SALES.format(name="listed"))
        cluster.await_checkpoint(job)
        listed = flink("list", "--all")
        assert f"{job} : listed (RUNNING)" in listed and "sales (CANCELED)" in listed, listed
        assert f"Cancelled job {job}" in flink("cancel", job)
        until("the command line cancels the job", lambda: state(job) == "CANCELED")
        assert not troubles, "\n".join(troubles)
    print("ok; the pictures are in", pictures)


if __name__ == "__main__":
    main(sys.argv[1], *map(pathlib.Path, sys.argv[2:5]))
