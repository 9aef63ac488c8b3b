"""Tests of .ci/select-suites, in a repository of their own."""
import os
import pathlib
import subprocess
import tempfile
import unittest

SELECT = pathlib.Path(__file__).resolve().with_name("select-suites")


class SelectSuites(unittest.TestCase):
    def setUp(self) -> None:
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.root = pathlib.Path(directory.name, "clone")
        self.environment = {**os.environ, "CARGO_TARGET_DIR": f"{directory.name}/target", "CI_BASE": "HEAD~1"}
        (self.root / ".ci/suites").mkdir(parents=True)
        self.run_program("git", "init", "-q")
        for name, seconds in [("kafka", 30), ("jdbc", 20), ("yarn", 10)]:
            (self.root / f".ci/suites/{name}.sh").write_text(f"# seconds: {seconds}\n# covers: {name}.rs\n")
        self.commit("kafka.rs", "jdbc.rs", "yarn.rs")

    def run_program(self, *command: object) -> str:
        return subprocess.run(command, cwd=self.root, env=self.environment, check=True, capture_output=True, text=True).stdout

    def commit(self, *files: str) -> None:
        for name in files:
            with open(self.root / name, "a") as file:
                file.write("line\n")
        self.run_program("git", "add", ".")
        self.run_program("git", "-c", "user.name=test", "-c", "user.email=test@example.com", "commit", "-qm", "change")

    def listed(self, *names: str) -> list[str]:
        return self.run_program(SELECT, "list", *names).splitlines()

    def record(self, outcome: str, *names: str) -> None:
        for name in names:
            self.run_program(SELECT, "record", name, outcome, "1")

    def test_changed_suites_come_first_and_the_shortest_of_them(self) -> None:
        self.commit("kafka.rs", "jdbc.rs")
        self.assertEqual(self.listed(), ["jdbc 20 changed", "kafka 30 changed", "yarn 10 unchanged"])

    def test_without_a_base_the_commits_of_the_last_hours_are_one_change(self) -> None:
        self.environment["CI_BASE"] = ""
        for time, name in [("08:00", "yarn.rs"), ("14:00", "kafka.rs"), ("15:00", "README.md")]:
            self.environment["GIT_COMMITTER_DATE"] = f"2030-01-01T{time}:00Z"
            self.commit(name)
        self.assertEqual([line for line in self.listed() if line.endswith(" changed")], ["kafka 30 changed"])

    def test_a_change_counts_until_its_suite_has_passed(self) -> None:
        self.record("passed", "yarn", "jdbc", "kafka")
        self.commit("kafka.rs")
        self.commit("README.md")
        self.assertEqual(self.listed()[0], "kafka 30 changed")
        self.record("failed", "kafka")
        self.assertEqual(self.listed()[0], "kafka 30 changed")
        self.record("passed", "kafka")
        self.assertEqual(self.listed(), ["yarn 10 unchanged", "jdbc 20 unchanged", "kafka 30 unchanged"])

    def test_suites_take_turns_without_records(self) -> None:
        firsts = set()
        for _ in range(3):
            self.commit("README.md")
            firsts.add(self.listed()[0].split()[0])
        self.assertEqual(firsts, {"kafka", "jdbc", "yarn"})

    def test_names_override_the_selection(self) -> None:
        self.assertEqual(self.listed("yarn kafka"), ["yarn 10 requested", "kafka 30 requested"])
        self.assertEqual(self.listed("none"), [])
        self.assertRaises(subprocess.CalledProcessError, self.listed, "kafak")

    def test_a_path_that_was_moved_is_an_error(self) -> None:
        self.run_program("git", "mv", "kafka.rs", "broker.rs")
        self.assertRaises(subprocess.CalledProcessError, self.listed)


if __name__ == "__main__":
    unittest.main()
