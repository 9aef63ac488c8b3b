"""What the tests of the manifests and of the Helm chart share: a namespace of their own, and commands in it."""

import contextlib
import http.client
import json
import os
import re
import secrets
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

NAMESPACE = f"holdfast-test-{secrets.token_hex(3)}"
KUBECTL = [*shlex.split(os.environ.get("KUBECTL", "kubectl")), "--namespace", NAMESPACE]
DEADLINE_S = 180
IS_QUICK = sys.argv[1:] == ["--quick"]
UNBOUND_SINCE = {}
DEPLOY = Path(__file__).resolve().parent.parent


class Failed(Exception):
    pass


def kubectl(*args, stdin=""):
    done = subprocess.run([*KUBECTL, *args], input=stdin, capture_output=True, text=True, timeout=DEADLINE_S)
    if done.returncode:
        raise Failed(f"kubectl {shlex.join(args)}: {done.stderr.strip()}")
    return done.stdout


def holdfast(*args, stdin="", name="holdfast"):
    command = ["exec", "-i", f"{name}-coordinator-0", "--", "holdfast", *args, "--output", "json"]
    return json.loads(kubectl(*command, stdin=stdin))


def until(what, look):
    """Repeats `look` until it gives something."""
    deadline, last_error = time.monotonic() + DEADLINE_S, ""
    while time.monotonic() < deadline:
        try:
            if found := look():
                return found
            last_error = ""
        except (Failed, OSError, http.client.HTTPException) as error:
            last_error = f": {error}"
        time.sleep(1)
    raise Failed(f"waited {DEADLINE_S} s for {what}{last_error}")


def create_namespace() -> None:
    kubectl("create", "namespace", NAMESPACE, "--save-config")


def create_secret(name: str, folder: Path, *command: str) -> None:
    """From the files that this command of Holdfast writes into a folder."""
    built = DEPLOY.parent / "target/release/holdfast"
    binary = os.environ.get("HOLDFAST") or shutil.which(built) or shutil.which("holdfast")
    if not binary:
        raise Failed("no holdfast is there to make keys and certificates: name one in HOLDFAST")
    subprocess.run([binary, *command, folder], check=True, stdout=subprocess.DEVNULL)
    kubectl("create", "secret", "generic", name, f"--from-file={folder}")


def secret_files(name: str) -> dict[str, str]:
    """In base64."""
    return dict(json.loads(kubectl("get", "secret", name, "-o", "json"))["data"])


def schedule_again(pods):
    """The scheduler can miss that a volume was bound just after it looked, and then waits five minutes. A new pod does not."""
    for pod in pods:
        if any("unbound immediate" in condition.get("message", "") for condition in pod["status"].get("conditions", [])):
            if time.monotonic() - UNBOUND_SINCE.setdefault(pod["metadata"]["uid"], time.monotonic()) > 10:
                kubectl("delete", "pod", pod["metadata"]["name"], "--ignore-not-found")


def delete_by_force(pod: str) -> None:
    kubectl("delete", "pod", pod, "--force", "--grace-period=0")


def kill(pod: str) -> None:
    """SIGKILL, if KILL names a command for it. A deletion sends SIGTERM first, even by force."""
    if "KILL" not in os.environ:
        delete_by_force(pod)
        return
    query = "get", "pod", pod, "-o", "jsonpath={.spec.nodeName} {.status.containerStatuses[0].containerID}"
    node, container = kubectl(*query).split()
    subprocess.run([*shlex.split(os.environ["KILL"]), node, container.partition("://")[2]], check=True, timeout=DEADLINE_S)
    until(f"a new container in {pod}", lambda: container not in kubectl(*query))


def edit(path: Path, pattern: str, replacement: str) -> None:
    text, count = re.subn(pattern, replacement, path.read_text())
    if not count:
        raise Failed(f"{path} has no '{pattern}'")
    path.write_text(text)


def set_image(kustomization: Path, variable: str) -> None:
    if variable in os.environ:
        name, _, tag = os.environ[variable].rpartition(":")
        edit(kustomization, "newName: [^}]*", f'newName: "{name}", newTag: "{tag}"')


def main(run, usage, flags=("--quick",)):
    if sys.argv[1:] not in [[], *([flag] for flag in flags)] or ":" not in os.environ.get("IMAGE", ""):
        sys.exit(usage)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    with tempfile.TemporaryDirectory() as work, contextlib.ExitStack() as cleanup:
        cleanup.callback(subprocess.run, [*KUBECTL, "delete", "namespace", NAMESPACE, "--wait=false"])
        try:
            run(Path(work), cleanup)
        except (Failed, subprocess.SubprocessError) as error:
            subprocess.run([*KUBECTL, "get", "pods,pvc", "-o", "wide"])
            subprocess.run([*KUBECTL, "get", "events", "--field-selector=type=Warning"])
            subprocess.run([*KUBECTL, "logs", "--selector=app.kubernetes.io/name", "--prefix", "--tail=20", "--ignore-errors"])
            # Last, because a job's problems say the most, and often only the end of the output is kept.
            with contextlib.suppress(Failed, subprocess.SubprocessError):
                coordinators = kubectl("get", "pods", "--selector=app.kubernetes.io/component=coordinator", "-o", "name").split()
                for pod in coordinators[:1]:
                    subprocess.run([*KUBECTL, "exec", pod, "--", "holdfast", "status"], timeout=DEADLINE_S)
            sys.exit(f"FAILED: {error}")
