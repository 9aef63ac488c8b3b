"""Checks that neither a feature of Holdfast nor its tests change the features of a third-party crate.

Cargo would compile that crate again, and every crate that depends on it.
"""

import subprocess
import sys

FEATURES = ["iceberg", "rocksdb", "sled", "inject"]


def crates(*selection: str) -> set[str]:
    """The third-party crates of a build with their features. Cargo resolves those for build scripts and macros separately."""
    command = ["cargo", "tree", "--locked", "--charset=ascii", "--format={p} [{f}]", *selection]
    found = set()
    host_depth = None
    for line in subprocess.check_output(command, text=True).splitlines():
        text = line.lstrip("|`- ").removesuffix(" (*)")
        depth = line.find(text)
        if host_depth is not None and depth <= host_depth:
            host_depth = None
        if host_depth is None and (text == "[build-dependencies]" or "(proc-macro)" in text):
            host_depth = depth
        if " v" in text and " (/" not in text:
            found.add(text if host_depth is None else f"{text} at build time")
    return found


def main() -> int:
    default = crates()
    selections = [f"--features={feature}" for feature in FEATURES] + ["--workspace"]
    changed = [(selection, crate) for selection in selections for crate in sorted(default - crates(selection))]
    for selection, crate in changed:
        print(f"{selection} changes the features of {crate}: enable them for every build, in runtime/Cargo.toml")
    print(f"{len(default)} crates, {len(changed)} changes")
    return 1 if changed or not default else 0


if __name__ == "__main__":
    sys.exit(main())
