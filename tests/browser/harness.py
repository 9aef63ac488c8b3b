"""What the browser tests share: a cluster of `holdfast up`, and Debian's Chromium."""
import contextlib
import json
import os
import pathlib
import shutil
import signal
import subprocess
import tempfile
import time
import urllib.request

from playwright.sync_api import expect, sync_playwright

# Only a failing test waits this long.
TIMEOUT_S = 60
expect.set_options(timeout=TIMEOUT_S * 1000)

SALES = """SET 'pipeline.name' = '{name}';
SET 'parallelism.default' = '2';
SET 'execution.checkpointing.interval' = '1 s';

CREATE TABLE orders (
  shop  INT,
  cents INT,
  ts    TIMESTAMP(3),
  WATERMARK FOR ts AS ts
) WITH (
  'connector' = 'datagen',
  'rows-per-second' = '5000',
  'fields.shop.min' = '1', 'fields.shop.max' = '200',
  'fields.cents.min' = '0', 'fields.cents.max' = '9999'
);

CREATE TABLE sales (shop INT, orders BIGINT, cents BIGINT)
WITH ('connector' = 'filesystem', 'path' = 'sales', 'format' = 'csv');

INSERT INTO sales
SELECT shop, COUNT(*), SUM(CAST(cents AS BIGINT))
FROM TABLE(TUMBLE(TABLE orders, DESCRIPTOR(ts), INTERVAL '0.1' SECOND))
WHERE cents > 100
GROUP BY window_start, window_end, shop;
"""


def until(what, probe):
    """Polls `probe` and returns its first true result."""
    deadline = time.monotonic() + TIMEOUT_S
    while not (found := probe()):
        assert time.monotonic() < deadline, f"in {TIMEOUT_S} s it did not happen that {what}"
        time.sleep(0.1)
    return found


class Cluster:
    """Processes that die stay dead."""

    def __init__(self, binary, *flags, settings=""):
        self.binary, self.flags, self.settings = os.path.abspath(binary), flags, settings

    def __enter__(self):
        self.dir = pathlib.Path(tempfile.mkdtemp(prefix="holdfast-browser-"))
        # A browser on two cores can starve a worker for longer than the default allows.
        timeouts = "heartbeat.timeout: 10 s\nhigh-availability.raft.profile: relaxed\n"
        (self.dir / "config.yaml").write_text(timeouts + "taskmanager.load-balance.mode: SLOTS\n" + self.settings)
        self.command("up", "--detach", "--no-restart", "--config", "config.yaml", *self.flags)
        self.processes = json.loads((self.dir / "holdfast-data/cluster.json").read_text())["processes"]
        return self

    def __exit__(self, error, *_):
        self.command("down")
        if error:
            subprocess.run(["tail", "-n", "20", *self.dir.glob("holdfast-data/log/*")], stdin=subprocess.DEVNULL)
        shutil.rmtree(self.dir)

    def command(self, *words):
        return subprocess.run([self.binary, *words], cwd=self.dir, check=True, stdout=subprocess.PIPE, text=True, timeout=180).stdout

    def ask(self, *words):
        return json.loads(self.command(*words, "--output", "json"))

    def coordinators(self):
        return [process for process in self.processes if process["role"] == "coordinator"]

    def leader(self):
        leader = until("a coordinator leads", lambda: self.ask("status")["leader"])
        return next(process for process in self.coordinators() if process["id"] == leader)

    def worker_of(self, job):
        name = self.ask("job", job)["vertices"][0]["subtasks"][0]["taskmanager-id"]
        return next(process for process in self.processes if process.get("resource_id") == name)

    def kill(self, process):
        os.kill(process["pid"], signal.SIGKILL)
        self.processes.remove(process)

    def submit(self, script):
        request = urllib.request.Request(f"http://{self.leader()['rest']}/jobs", script.encode(), {"Content-Type": "text/plain"})
        with urllib.request.urlopen(request, timeout=TIMEOUT_S) as answer:
            return json.load(answer)["jobid"]

    def jobs(self):
        """All jobs, also queries."""
        with urllib.request.urlopen(f"http://{self.leader()['rest']}/jobs/overview", timeout=TIMEOUT_S) as answer:
            return json.load(answer)["jobs"]

    def operations(self, job):
        with urllib.request.urlopen(f"http://{self.leader()['rest']}/jobs/{job}/operations", timeout=TIMEOUT_S) as answer:
            return json.load(answer)["operations"]

    def checkpoint(self, job):
        """Takes one checkpoint of a job whose interval is long."""
        before = self.ask("checkpoints", job)["counts"]["completed"]
        url, headers = f"http://{self.leader()['rest']}/jobs/{job}/checkpoints", {"Content-Type": "application/json"}
        urllib.request.urlopen(urllib.request.Request(url, b"{}", headers), timeout=TIMEOUT_S).close()
        until("the checkpoint completes", lambda: self.ask("checkpoints", job)["counts"]["completed"] > before)

    def add_input(self, name, text):
        """A file of the table `words`, which no job sees half written."""
        (self.dir / "words").mkdir(exist_ok=True)
        (self.dir / "staged").write_text(text)
        (self.dir / "staged").rename(self.dir / "words" / name)

    def words(self):
        """The definition of a table that monitors those files."""
        return (f"CREATE TABLE words (word STRING) WITH ('connector' = 'filesystem', 'format' = 'csv', "
                f"'path' = '{self.dir}/words', 'source.monitor-interval' = '100 ms');\n")

    @contextlib.contextmanager
    def query(self, name, script):
        """Runs `holdfast sql`. Yields a function that returns the changes printed so far, such as `+I a 1`."""
        (self.dir / f"{name}.sql").write_text(script)
        printed = self.dir / f"{name}.json"

        def changes():
            lines = map(json.loads, printed.read_text().split("\n")[1:-1])
            return [" ".join([line["kind"], *line["fields"]]) for line in lines]

        words = [self.binary, "sql", "--output", "json", "-f", f"{name}.sql"]
        with printed.open("w") as output, subprocess.Popen(words, cwd=self.dir, stdout=output) as client:
            try:
                yield changes
            finally:
                client.send_signal(signal.SIGINT)

    def await_checkpoint(self, job):
        completed = lambda: self.ask("checkpoints", job)["counts"]["completed"]
        before = completed()
        until("a checkpoint completes", lambda: completed() > before)


@contextlib.contextmanager
def chromium():
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=shutil.which("chromium"), args=["--disable-gpu"])


def new_page(browser, **options):
    page = browser.new_context(**{"viewport": {"width": 1280, "height": 860}, **options}).new_page()
    page.set_default_timeout(TIMEOUT_S * 1000)
    return page
