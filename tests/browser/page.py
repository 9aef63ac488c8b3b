#!/usr/bin/env python3
"""Clicks through every view of Holdfast's page on real clusters, and kills their leader and workers meanwhile.

    page.py BINARY PICTURES [SCENARIO…]

Needs Debian's chromium and Python's playwright. Leaves a picture of each view in the folder PICTURES.
"""
import collections
import contextlib
import pathlib
import re
import sys
import time

from harness import SALES, Cluster, chromium, expect, new_page, until

binary, pictures = sys.argv[1], pathlib.Path(sys.argv[2])
MARKUP = "<img src=x id=markup> & <b>so on</b>"


@contextlib.contextmanager
def visit(browser, url, **options):
    """A page that must throw nothing, keep its content security policy, and ask only this machine."""
    page, errors = new_page(browser, **options), []
    page.on("pageerror", lambda error: errors.append(error.stack))
    page.on("console", lambda message: "Content Security Policy" in message.text and errors.append(message.text))
    page.on("request", lambda request: "://127.0.0.1:" in request.url or errors.append(request.url))
    page.goto(url)
    try:
        yield page
    except Exception:
        page.screenshot(path=pictures / "failed.png", full_page=True)
        raise
    finally:
        page.context.close()
        assert not errors, errors


def picture(page, name):
    """Every view that is pictured fits its window and shows no value that went wrong."""
    expect(page.locator("main")).not_to_contain_text(re.compile(r"undefined|NaN|\[object|Loading…"))
    page.screenshot(path=pictures / f"{name}.png", full_page=True)
    assert page.evaluate("document.documentElement.scrollWidth <= innerWidth"), f"{name} is wider than its window"
    assert not page.locator("#markup").count(), f"{name} takes a name for markup"


def link(page, name, within="main"):
    page.locator(within).get_by_role("link", name=name, exact=True).first.click()


def button(page, name):
    page.get_by_role("button", name=name, exact=True).click()


def shows(page, text, within="main"):
    expect(page.locator(within).first).to_contain_text(text)


def run(page, script):
    page.get_by_label("SQL script").fill(script)
    page.keyboard.press("Control+Enter")


def cells(page):
    return page.get_by_role("region", name="Rows").first.get_by_role("cell")


def numbers(last, rate=1_000_000):
    return ("CREATE TABLE numbers (n INT) WITH ('connector' = 'datagen', 'fields.n.kind' = 'sequence', "
            f"'fields.n.start' = '1', 'fields.n.end' = '{last}', 'rows-per-second' = '{rate}');\n")


def drop(page, content):
    carry = "bytes => { const data = new DataTransfer(); data.items.add(new File([new Uint8Array(bytes)], 'job.sql')); return data }"
    page.locator(".editor").dispatch_event("drop", {"dataTransfer": page.evaluate_handle(carry, list(content))})


def run_script(page, cluster):
    """A wrong script shows its line; a dropped one is explained, and started."""
    link(page, "Run SQL", "#bar")
    script = SALES.format(name="sales per shop")
    page.get_by_label("SQL script").fill(script.replace("cents > 100", "price > 100"))
    shows(page, "price > 100", ".line.wrong")
    shows(page, "price", ".notice.bad")
    picture(page, "run-error")
    saved = "-- Umsätze\r\n" + script.replace("\n", "\r\n")
    drop(page, saved.encode("cp1252"))
    shows(page, "job.sql is neither UTF-8 nor UTF-16", ".notice.bad")
    drop(page, saved.encode("utf-16"))
    expect(page.get_by_label("SQL script")).to_have_value("-- Umsätze\n" + script)
    drop(page, script.encode("utf-8-sig"))
    expect(page.get_by_label("SQL script")).to_have_value(script)
    expect(page.locator(".vertex")).to_have_count(2)
    picture(page, "run")
    assert not cluster.ask("jobs")["jobs"], "explaining has started a job"
    button(page, "Run")
    shows(page, "running", ".heading .badge")
    return cluster.ask("jobs")["jobs"][0]["jid"]


def look_at_job(page):
    expect(page.locator(".operator").nth(3)).to_be_visible()
    figures = r"rows/sbusy \d+% · blocked \d+%watermark \d{4}-.*lag \D"
    for operator in page.locator(".operator").all():
        expect(operator).to_contain_text(re.compile(r"[1-9][\d.]*K → [1-9][\d.]*K " + figures))
    page.locator(".operator", has_text="Source: orders").press("Enter")
    expect(page.locator(".line.marked", has_text="CREATE TABLE orders")).to_be_visible()
    page.locator(".operator", has_text="WindowAggregate").press("Enter")
    shows(page, "Subtasks of vertex 1only WindowAggregate")
    expect(page.locator(".line.marked").first).to_be_visible()
    picture(page, "job")
    # A refresh takes neither the focus nor the choice.
    facts = page.locator(".facts").inner_text()
    until("the job is refreshed", lambda: page.locator(".facts").inner_text() != facts)
    expect(page.locator(".operator[aria-pressed=true]")).to_be_focused()
    expect(page.locator(".rate-chart polyline").first).to_have_attribute("points", re.compile(" "))
    width = page.locator(".vertex").first.bounding_box()["width"]
    button(page, "Zoom out")
    until("the graph is smaller", lambda: page.locator(".vertex").first.bounding_box()["width"] < width)
    link(page, "Configuration")
    shows(page, "execution.checkpointing.interval")
    picture(page, "job-configuration")


def run_query(page):
    link(page, "Run SQL", "#bar")
    page.get_by_label("SQL script").fill(f"CREATE TABLE t (n INT) WITH ('connector' = 'datagen');\nSELECT '{MARKUP}' AS `{MARKUP}`, n FROM t LIMIT 3;")
    page.keyboard.press("Control+Enter")
    expect(page.get_by_role("cell", name=MARKUP)).to_have_count(3)
    shows(page, "canceled", ".card .badge")
    picture(page, "run-query")
    page.get_by_label("SQL script").fill("CREATE TABLE t (n INT) WITH ('connector' = 'datagen', 'fields.n.kind' = 'sequence', "
                                         "'fields.n.start' = '1', 'fields.n.end' = '601', 'rows-per-second' = '300');\n"
                                         "SELECT MOD(n, 2) AS odd, COUNT(*) AS numbers FROM t GROUP BY MOD(n, 2);")
    page.keyboard.press("Control+Enter")
    shows(page, "2 rows, updating")
    for count in ("300", "301"):
        expect(page.get_by_role("cell", name=count, exact=True)).to_have_count(1)
    picture(page, "run-updating")
    button(page, "Show changes")
    shows(page, "+U", "tbody")
    use_catalog(page)


def use_catalog(page):
    editor = page.get_by_label("SQL script")
    editor.fill("CREATE CATALOG shop WITH ('type' = 'holdfast');\nUSE CATALOG shop;\nCREATE TABLE parcels (n INT);")
    page.keyboard.press("Control+Enter")
    shows(page, "created the table 'shop.default.parcels'", ".card pre")
    editor.fill("USE CATALOG shop;\nSHOW TABLES;")
    page.keyboard.press("Control+Enter")
    expect(page.get_by_role("cell", name="parcels", exact=True)).to_have_count(1)
    picture(page, "run-catalog")


def failovers(browser):
    with Cluster(binary) as cluster, visit(browser, f"http://{cluster.leader()['rest']}/") as page:
        shows(page, "No problems")
        shows(page, re.compile(r"Coordinator \dsince \d\d:"), ".figures")
        job = run_script(page, cluster)
        look_at_job(page)

        link(page, "Failovers")
        cluster.await_checkpoint(job)
        worker = cluster.worker_of(job)
        cluster.kill(worker)
        shows(page, re.compile("noticed.*placed.*restored.*running.*caught up.*Output gap.*Rows reprocessed"), ".event.restart")
        cluster.await_checkpoint(job)

        # The page came from the leader, and goes on without it. The next leader tells of the restart before its time.
        leader = cluster.leader()
        cluster.kill(leader)
        shows(page, re.compile(f"coordinator {leader['id']} was gone.*noticed.*elected.*Output gap.*Tasks restarted0"), ".event.leader-change")
        shows(page, "Rows reprocessed", ".event.restart")
        cluster.kill(cluster.worker_of(job))
        expect(page.locator(".event.restart", has_text="caught up")).to_have_count(2)
        cluster.await_checkpoint(job)
        picture(page, "job-failovers")
        assert "rows reprocessed" in cluster.command("job", job, "--timeline")

        link(page, "Checkpoints")
        shows(page, "completed", "tbody")
        picture(page, "job-checkpoints")
        link(page, "Exceptions")
        shows(page, "worker-", ".exceptions")
        picture(page, "job-exceptions")
        link(page, "Failovers", "#bar")
        shows(page, f"Worker '{worker['resource_id']}' was lost")
        page.get_by_label("Show").select_option(job)
        expect(page.locator(".event.leader-change")).to_have_count(0)
        expect(page.locator(".event.restart")).to_have_count(2)
        page.get_by_label("Show").select_option("")
        picture(page, "failovers")

        cluster.submit(SALES.format(name=MARKUP))
        link(page, "Cluster", "#bar")
        shows(page, f"Coordinator {leader['id']} is not responding")
        shows(page, f"Job '{MARKUP}' waits for slots")
        picture(page, "cluster")
        page.get_by_role("link", name=re.compile("^worker-")).click()
        shows(page, "INFO", ".log")
        picture(page, "log")
        small_and_dark(browser, cluster, job)

        link(page, "Jobs", "#bar")
        picture(page, "jobs")
        for name in (MARKUP, "sales per shop"):
            link(page, "Jobs", "#bar")
            link(page, name)
            button(page, "Cancel")
            shows(page, name, "dialog")
            # The harmless answer is the one that Enter gives.
            page.keyboard.press("Enter")
            expect(page.locator("dialog")).to_have_count(0)
            assert not any(job["name"] == name and job["state"].startswith("CANCEL") for job in cluster.ask("jobs")["jobs"])
            button(page, "Cancel")
            picture(page, "cancel")
            button(page, "Cancel job")
            shows(page, "canceled", ".heading .badge")
        run_query(page)

        link(page, "Cluster", "#bar")
        cluster.kill(cluster.leader())
        shows(page, "There is no leader")
        shows(page, "LeaderNone", ".figures")
        shows(page, "sales per shop")
        picture(page, "no-leader")
        cluster.kill(cluster.coordinators()[0])
        shows(page, "No coordinator is responding", "#banner")


def lifecycle(browser):
    """The page rescales a job, shows the report of its update, and stops it with a savepoint."""
    with Cluster(binary, "--coordinators", "1", "--workers", "2") as cluster:
        script = SALES.format(name="sales")
        job = cluster.submit(script)
        cluster.await_checkpoint(job)
        url = f"http://{cluster.leader()['rest']}/#/jobs/{job}"
        with visit(browser, url) as page:
            def rescale(parallelism):
                button(page, "Rescale")
                page.get_by_label("Parallelism").fill(str(parallelism))
                picture(page, "rescale")
                button(page, "Rescale job")

            rescale(9)
            shows(page, re.compile("rejected.*slots"), "dialog")
            button(page, "Close")
            rescale(4)
            shows(page, re.compile("Rescalecompleted.*Parallelism 2 to 4"), "tbody")
            assert cluster.ask("job", job)["parallelism"] == 4
            cluster.await_checkpoint(job)

            (cluster.dir / "new.sql").write_text(script.replace("COUNT(*)", "MAX(CAST(cents AS BIGINT))").replace("'1 s'", "'2 s'"))
            cluster.command("update", "sales", "new.sql", "--allow-non-restored-state")
            shows(page, re.compile("Report of the update.*kept.*starts empty.*dropped.*interval.*→"), ".report")
            button(page, "Savepoint")
            picture(page, "savepoint")
            button(page, "Take savepoint")
            shows(page, re.compile("Savepointcompleted.*/savepoint-"), "tbody")
            picture(page, "job-operations")

            link(page, "Failovers")
            shows(page, re.compile("Rescale from 2 to 4.*checkpoint.*switched.*placed.*running.*Output gap.*reprocessed0"), ".event.rescale")
            shows(page, re.compile("checkpoint.*switched.*running.*confirmed"), ".event.update")
            expect(page.locator(".event.restart")).to_have_count(0)
            picture(page, "job-changes")
            with visit(browser, f"{url}/operations", viewport={"width": 375, "height": 740}, is_mobile=True) as phone:
                shows(phone, "Report of the update")
                picture(phone, "phone-operations")

            button(page, "Stop")
            page.get_by_label("Directory").fill(str(cluster.dir / "last"))
            picture(page, "stop")
            button(page, "Stop job")
            shows(page, "finished", ".heading .badge")
            assert list(cluster.dir.glob("last/savepoint-*/_metadata"))
            expect(page.get_by_role("button", name="Rescale", exact=True)).to_have_count(0)


def ordered_results(page):
    batch = "SET 'execution.runtime-mode' = 'batch';\nSET 'parallelism.default' = '2';\n"
    run(page, batch + numbers(3000) + "SELECT n FROM numbers ORDER BY n DESC LIMIT 5;")
    expect(cells(page)).to_have_text(["3000", "2999", "2998", "2997", "2996"])
    shows(page, "finished", ".card .badge")

    run(page, batch + numbers(3000) + "SELECT n FROM numbers ORDER BY n;")
    shows(page, "3,000 rowsfinished", ".card")
    expect(cells(page)).to_have_text([str(n) for n in range(1, 11)])
    button(page, "Last")
    expect(cells(page)).to_have_text([str(n) for n in range(2991, 3001)])
    expect(page.locator(".card .notice")).to_have_count(0)
    picture(page, "run-ordered")

    run(page, batch + numbers(150_000) + "SELECT n FROM numbers ORDER BY n DESC;")
    shows(page, "only the first 100,000 rows", ".card .notice")
    expect(cells(page).first).to_have_text("150000")
    button(page, "Last")
    expect(cells(page).last).to_have_text("50001")
    shows(page, re.compile("canceled|finished"), ".card .badge")


def other_results(page, cluster):
    tables = "CREATE TABLE t (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '20');\n" \
             "CREATE TABLE nowhere (n INT) WITH ('connector' = 'blackhole');\n"
    run(page, tables + "EXPLAIN SELECT n + 1 FROM t;")
    shows(page, "Source: t", ".card > pre")
    run(page, tables + "DESCRIBE t;")
    expect(page.get_by_role("region", name="Result").get_by_role("cell").nth(1)).to_have_text("INT")
    assert all(job["state"] in ("FINISHED", "CANCELED") for job in cluster.jobs())

    run(page, tables + "INSERT INTO nowhere SELECT n FROM t;\nSELECT n FROM t;\nSELECT -n FROM t;\nSHOW JOBS;")
    expect(page.get_by_role("region", name="Rows")).to_have_count(2)
    shows(page, "nowhere", "[aria-label=Result]")
    shows(page, "running", "[aria-label=Jobs]")
    linked = {target.get_attribute("href") for target in page.locator("main a[href^='#/jobs/']").all()}
    running = {job["jid"] for job in cluster.jobs() if job["state"] == "RUNNING"}
    assert len(running) == 3 and linked == {f"#/jobs/{job}" for job in running}, linked
    picture(page, "run-several")
    return tables


def scripts(browser):
    """The page shows all that the command line prints of a script, and keeps the script."""
    with Cluster(binary, "--coordinators", "1", "--workers", "1", "--slots", "4") as cluster, \
            visit(browser, f"http://{cluster.leader()['rest']}/#/run") as page:
        ordered_results(page)
        tables = other_results(page, cluster)

        mistake = tables + "SELECT price FROM t;"
        page.get_by_label("SQL script").fill(mistake)
        button(page, "Run")
        expect(page.locator(".mistake .notice")).to_be_in_viewport(ratio=1)
        page.screenshot(path=pictures / "run-mistake.png")
        page.reload()
        expect(page.get_by_label("SQL script")).to_have_value(mistake)

        page.get_by_label("SQL script").fill("SET 'parallelism.defualt' = '2';\n" + tables + "INSERT INTO nowhere SELECT -n FROM t;")
        warning = page.locator(".notice.warn", has_text="parallelism.defualt")
        expect(warning).to_have_count(1)
        button(page, "Run")
        shows(page, "Submitted jobs")
        expect(warning).to_be_in_viewport()

        run(page, "SET 'parallelism.default' = '9';\n" + tables + "INSERT INTO nowhere SELECT n + 1 FROM t;\nSELECT n FROM t;")
        for title in ("Submitted jobs", "Rows"):
            card = page.locator(".card", has=page.get_by_role("heading", name=title, exact=True))
            expect(card).to_contain_text("waits for slots: it needs 9")
        picture(page, "run-warnings")


def restarts(browser):
    """A worker dies between two checkpoints of queries, and stays dead. No client shows a stale or a repeated row."""
    def table_of(changes):
        rows = collections.Counter()
        for change in changes:
            rows[change[3:]] += 1 if change[0] == "+" else -1
        return {row: copies for row, copies in rows.items() if copies}

    with Cluster(binary, "--coordinators", "1", "--workers", "2", "--slots", "6") as cluster:
        cluster.add_input("1.csv", "a\nb\nc\n")
        words = "SET 'execution.checkpointing.interval' = '1 h';\nSET 'parallelism.default' = '2';\n" + cluster.words()
        counting = words + "SELECT word, COUNT(*) FROM words GROUP BY word;"
        with visit(browser, f"http://{cluster.leader()['rest']}/#/run") as page, \
                cluster.query("counts", counting) as counts, cluster.query("all", words + "SELECT word FROM words;") as printed:
            def all_show(times):
                rows = page.get_by_role("region", name="Rows").locator("tbody tr")
                until(f"the page counts {times}", lambda: sorted(rows.all_text_contents()) == [f"{word}{times}" for word in "abc"])
                until(f"the client counts {times}", lambda: table_of(counts()) == {f"{word} {times}": 1 for word in "abc"})
                until(f"the client has each word {times} times", lambda: table_of(printed()) == dict.fromkeys("abc", times))

            run(page, counting)
            all_show(1)
            jobs = [job["jid"] for job in cluster.jobs()]
            for job in jobs:
                cluster.checkpoint(job)
            cluster.add_input("2.csv", "a\nb\nc\n")
            all_show(2)

            worker = cluster.worker_of(jobs[0])
            cluster.kill(worker)
            shows(page, "has restarted from its last checkpoint", ".card .notice")
            for job in jobs:
                until("the job has read the second file again",
                      lambda: (details := cluster.ask("job", job))["restarts"] and details["records-in"] == 6)
            cluster.add_input("3.csv", "a\nb\nc\n")
            until("the jobs have read the third file", lambda: all(cluster.ask("job", job)["records-in"] == 9 for job in jobs))
            for job in jobs:
                # It completes only when the client has all rows before it.
                cluster.checkpoint(job)
            all_show(3)
            picture(page, "run-restarted")

            link(page, "Cluster", "#bar")
            lost = f"{worker['resource_id']} is lost"
            shows(page, lost, ".problems")
            assert lost in cluster.command("status")
            picture(page, "worker-lost")


def states(browser):
    """A job's rows are those of all its attempts, and a blocked job is called so."""
    with Cluster(binary, "--coordinators", "1", "--workers", "1", "--slots", "4") as cluster:
        cluster.add_input("1.csv", "1\n2\n3\n4\n5\n")
        job = cluster.submit(f"SET 'pipeline.name' = 'even';\nSET 'parallelism.default' = '2';\n{cluster.words()}"
                             "CREATE TABLE nowhere (n INT) WITH ('connector' = 'blackhole');\n"
                             "INSERT INTO nowhere SELECT CAST(word AS INT) FROM words WHERE MOD(CAST(word AS INT), 2) = 0;")
        cluster.submit(SALES.format(name="sales").replace("default' = '2'", "default' = '1'"))
        with visit(browser, f"http://{cluster.leader()['rest']}/#/jobs/{job}") as page:
            def counts(rows_in, rows_out):
                expect(page.locator(".facts li", has_text="rows in")).to_have_text(f"{rows_in} rows in")
                expect(page.locator(".facts li", has_text=" out")).to_have_text(f"{rows_out} out")
                details = cluster.ask("job", job)
                assert (details["records-in"], details["records-out"]) == (rows_in, rows_out)

            counts(5, 2)
            for parallelism, text, expected in ((1, "6\n7\n8\n", (8, 4)), (3, "10\n", (9, 5))):
                cluster.command("rescale", job, "-p", str(parallelism))
                cluster.add_input(f"after-{parallelism}.csv", text)
                counts(*expected)

            cluster.add_input("wrong.csv", "2S00\n")
            shows(page, "blocked", ".heading .badge")
            picture(page, "job-blocked")
            link(page, "Jobs", "#bar")
            expect(page.locator("tbody tr")).to_have_count(2)
            page.get_by_label("Filter jobs").fill("blocked")
            expect(page.locator("tbody tr")).to_have_text([re.compile("^evenblocked")])
            picture(page, "jobs-blocked")


def small_and_dark(browser, cluster, job):
    url = f"http://{cluster.leader()['rest']}/"
    phone = {"viewport": {"width": 375, "height": 740}, "is_mobile": True, "has_touch": True}
    views = {"cluster": ("", ".figures"), "job": (f"jobs/{job}", ".vertex"), "checkpoints": (f"jobs/{job}/checkpoints", ".chart"),
             "failovers": ("timeline", ".event"), "run": ("run", ".editor")}
    for kind, options in (("phone", phone), ("dark", {"color_scheme": "dark"})):
        with visit(browser, url, **options) as page:
            for name, (path, part) in views.items():
                page.goto(f"{url}#/{path}")
                expect(page.locator(part).first).to_be_visible()
                picture(page, f"{kind}-{name}")
            button(page, "Light theme" if kind == "dark" else "Dark theme")
            page.reload()
            expect(page.locator("html")).to_have_attribute("data-theme", "light" if kind == "dark" else "dark")


def large(browser):
    """A real job of 1,000 tasks. Its 10,000 checkpoints are made up: they would take minutes."""
    tables = "".join(f"CREATE TABLE s{n} (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '{n + 100}');\n"
                     f"CREATE TABLE t{n} (n INT) WITH ('connector' = 'blackhole');\n" for n in range(10))
    inserts = "".join(f"INSERT INTO t{n} SELECT n FROM s{n};\n" for n in range(10))
    script = f"SET 'parallelism.default' = '100';\nSET 'execution.checkpointing.interval' = '1 min';\n{tables}EXECUTE STATEMENT SET BEGIN\n{inserts}END;"
    now = int(time.time() * 1000)
    history = [{"id": n, "trigger_timestamp": now - (10_000 - n) * 1000, "end_to_end_duration": 20 + n * 7919 % 61 + (n % 2500 == 0) * 300,
                "state_size": 4096 * n, "failure_message": "storage is full" if n % 3000 == 0 else None} for n in range(1, 10_001)]

    def stays_small(page, name):
        draw = "() => { const start = performance.now(); dispatchEvent(new Event('redraw')); document.body.offsetHeight; return performance.now() - start }"
        elements = page.locator("*").count()
        print(f"  {name}: {elements} elements, drawn again in {sorted(page.evaluate(draw) for _ in range(9))[4]:.1f} ms (median of 9)")
        assert elements < 2000
        picture(page, name)

    with Cluster(binary, "--coordinators", "1", "--workers", "1", "--slots", "100") as cluster:
        job = cluster.submit(script)
        with visit(browser, f"http://{cluster.leader()['rest']}/#/jobs/{job}") as page:
            shows(page, "1,000 tasks")
            shows(page, "running", ".heading .badge")
            button(page, "Next")
            shows(page, "17–32 of 100")
            stays_small(page, "large-job")
            page.route("**/checkpoints/history?after=0", lambda route: route.fulfill(json={"history": history}))
            link(page, "Checkpoints")
            shows(page, "of 10,000")
            button(page, "Duration")
            shows(page, "ms", "tbody tr")
            assert int(page.locator("tbody td").first.inner_text().replace(",", "")) % 2500 == 0
            stays_small(page, "large-checkpoints")


def stays_without_dialog(page):
    for _ in range(2):
        page.wait_for_event("response", lambda response: response.url.endswith("/v1/cluster"))
    assert not page.locator("dialog").count(), "a refresh has opened a dialog"


def locked(browser):
    """The token is asked for once, and a stronger one only when it is needed."""
    with Cluster(binary, "--secure", "--coordinators", "1", "--workers", "1", settings="web.cancel.enable: false\nweb.rescale.enable: false\n") as cluster:
        token = lambda name: (cluster.dir / f"holdfast-data/conf/certificates/{name}.token").read_text().strip()

        def log_in(token):
            page.get_by_label("Token", exact=True).fill(token)
            page.keyboard.press("Enter")

        address = cluster.leader()["rest"].removeprefix("https://")
        # The cluster has made its own authority.
        with visit(browser, f"https://{address}/", ignore_https_errors=True) as page:
            log_in("wrong")
            shows(page, "Invalid token", "dialog")
            page.screenshot(path=pictures / "token.png")
            log_in(token("look"))
            shows(page, "No problems")
            page.reload()
            link(page, "Run SQL", "#bar")
            page.get_by_label("SQL script").fill(SALES.format(name="locked"))
            button(page, "Run")
            shows(page, "read-only", "dialog")
            log_in("mistyped")
            shows(page, "Invalid token", "dialog")
            button(page, "Not now")
            shows(page, "This token is read-only", ".mistake")
            stays_without_dialog(page)
            expect(page.locator("#banner")).to_be_empty()
            expect(page.locator(".account .badge")).to_have_text("read-only")
            picture(page, "read-only")
            button(page, "Run")
            log_in(token("change"))
            shows(page, "running", ".heading .badge")
            expect(page.locator(".account .badge")).to_have_text("admin")
            expect(page.get_by_role("button", name=re.compile("Cancel|Rescale|Stop"))).to_have_count(0)
            button(page, "Savepoint")
            button(page, "Take savepoint")
            shows(page, "Savepointcompleted", "tbody")

            button(page, "Log out")
            shows(page, "needs a token", "dialog")
            assert page.evaluate("sessionStorage.length") == 0, "the token or the draft has stayed"
            page.keyboard.press("Escape")
            shows(page, "Log in", ".account")
            stays_without_dialog(page)
            button(page, "Log in")
            log_in(token("look"))
            shows(page, "Savepointcompleted", "tbody")

    with Cluster(binary, "--coordinators", "1", "--workers", "0", settings="web.submit.enable: false\n") as cluster:
        with visit(browser, f"http://{cluster.leader()['rest']}/#/run") as page:
            shows(page, "web.submit.enable: false")
            expect(page.get_by_role("link", name="Run SQL")).to_have_count(0)


pictures.mkdir(parents=True, exist_ok=True)
with chromium() as browser:
    for scenario in (failovers, lifecycle, scripts, restarts, states, large, locked):
        if scenario.__name__ in sys.argv[3:] or not sys.argv[3:]:
            print(scenario.__name__, flush=True)
            scenario(browser)
print("ok; the pictures are in", pictures)
