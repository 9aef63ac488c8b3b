"""Checks that neither a feature of Holdfast nor its tests change the features of a third-party crate.

Cargo would compile that crate again, and every crate that depends on it.
"""

import subprocess
import sys

FEATURES = ["iceberg", "rocksdb", "sled", "inject"]


def crates(*selection: str) -> set[str]:
    """The third-party crates of a build, with their features."""
    command = ["cargo", "tree", "--locked", "--prefix=none", "--format={p} [{f}]", *selection]
    lines = subprocess.check_output(command, text=True).splitlines()
    return {line.removesuffix(" (*)") for line in lines if line and " (/" not in line}


def main() -> int:
    default = crates()
    selections = [f"--features={feature}" for feature in FEATURES] + ["--workspace"]
    changed = [(selection, crate) for selection in selections for crate in sorted(default - crates(selection))]
    for selection, crate in changed:
        print(f"{selection} changes the features of {crate}: enable them for every build, in common/runtime/Cargo.toml")
    print(f"{len(default)} crates, {len(changed)} changes")
    return 1 if changed or not default else 0


if __name__ == "__main__":
    sys.exit(main())
