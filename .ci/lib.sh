# shellcheck shell=bash
# What .ci/run and the suites share: the environment, steps and their summary, and the installation of tools.

export CARGO_TARGET_DIR="${HOLDFAST_CI_TARGET:-$HOME/.cache/holdfast-ci-target}"
export CARGO_INCREMENTAL=0 CARGO_TERM_COLOR=never CARGO_NET_RETRY=5
unset HOLDFAST_BIN HOLDFAST_REST
# The released binary, which the tests upgrade, rejects variables that it does not know.
export -n HOLDFAST_CI_SUITES HOLDFAST_CI_TARGET
mkdir -p "$CARGO_TARGET_DIR"
log=$(mktemp)
trap 'mv "$log" "$CARGO_TARGET_DIR/ci.log"' EXIT

TEST_COMMAND="cargo test --release --workspace --config .cargo/assertions.toml"
holdfast="$CARGO_TARGET_DIR/release/holdfast"
jepsen="$CARGO_TARGET_DIR/release/jepsen"
sim="$CARGO_TARGET_DIR/release/sim"
results="$CARGO_TARGET_DIR/jepsen-results"

started=$SECONDS
summary=()
failures=0

# step NAME COMMAND... : runs the command, shows its output, and records the result. Fails if the command does.
step() {
    local name="$1" from=$SECONDS verdict=ok
    shift
    printf '\n==== [%4d s] %s: %s\n' "$((SECONDS - started))" "$name" "$*"
    if ! "$@" 2>&1 | tee -a "$log"; then
        verdict=FAILED
        failures=$((failures + 1))
    fi
    printf -- '---- [%4d s] %s: %s after %d s\n' "$((SECONDS - started))" "$name" "$verdict" "$((SECONDS - from))"
    summary+=("$(printf '%-7s %5d s  %s' "$verdict" "$((SECONDS - from))" "$name")")
    [ "$verdict" = ok ]
}

skip() {
    printf '\n==== %s: skipped, %s\n' "$1" "$2"
    summary+=("$(printf '%-7s %5s    %s (%s)' skipped '' "$1" "$2")")
}

# named_tests COMMAND... : runs tests that are chosen by name. Fails if no test has such a name, which cargo takes for success.
named_tests() {
    local out="$CARGO_TARGET_DIR/named-tests.log"
    "$@" 2>&1 | tee "$out" || return 1
    grep -qE '^test result: ok\. [1-9]' "$out" || { echo "no test matches: $*"; return 1; }
}

# ignored_tests NAME OPTION... : the ignored tests with NAME in their names, whose server or privilege is there now.
ignored_tests() {
    local name="$1"
    shift
    named_tests $TEST_COMMAND --locked --no-fail-fast "$@" -- --ignored "$name"
}

as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; else sudo -n "$@"; fi
}

install_packages() {
    dpkg -s "$@" >/dev/null 2>&1 && return
    as_root apt-get update -q &&
        as_root env DEBIAN_FRONTEND=noninteractive apt-get install -q -y --no-install-recommends "$@"
}

# install_python DIR REQUIREMENT... : a Python of its own with these packages.
install_python() {
    local dir="$1"
    shift
    python3 -c 'import ensurepip' 2>/dev/null || install_packages python3-venv || return 1
    python3 -m venv "$dir" && "$dir/bin/pip" install -q "$@"
}

# install_conda DIR PACKAGE=VERSION... : programs from conda-forge, in DIR/bin.
install_conda() {
    local dir="$1"
    shift
    [ "$(cat "$dir/installed" 2>/dev/null)" = "$*" ] && return
    rm -rf "$dir"
    micromamba create -q -y -p "$dir" -c conda-forge "$@" && echo "$*" >"$dir/installed"
}

# with_deployment_tools COMMAND... : runs it with helm, kubectl, docker-compose and a Python that reads YAML.
with_deployment_tools() {
    local tools="$CARGO_TARGET_DIR/deployment-tools"
    install_conda "$tools" kubernetes-helm=4 kubernetes-client=1.34 docker-compose=5 pyyaml && PATH="$tools/bin:$PATH" "$@"
}

install_java() {
    command -v javac >/dev/null && command -v mvn >/dev/null || install_packages default-jdk-headless maven
}

# The programs of the packages tests and jepsen. They come with the tests, so nothing is compiled twice for them.
build_harnesses() {
    $TEST_COMMAND --locked --no-run -q && cargo build --locked --release -q -p holdfast-shim
}

# Network namespaces, and file systems in images.
prepare_faults() {
    if ! { command -v ip && command -v mkfs.ext4 && command -v nsenter; } >/dev/null; then
        install_packages iproute2 e2fsprogs util-linux || return 1
    fi
    rm -rf "$results"
    build_harnesses
}

# faults BINARY COMMAND OPTION... : runs the fault harness on that binary. A violation (exit code 1) fails at once. A run without a
# verdict (2: the harness failed, or no fault took effect) is repeated once.
faults() {
    local -x HOLDFAST_BIN="$1" HOLDFAST_SHIM="$CARGO_TARGET_DIR/release/libholdfast_shim.so"
    local code=0
    "$jepsen" "$2" --dir "$results" "${@:3}" || code=$?
    [ "$code" = 2 ] || return "$code"
    echo "no verdict: retrying once"
    "$jepsen" "$2" --dir "$results" "${@:3}"
}

# run_suite NAME : runs the function `suite` of .ci/suites/NAME.sh, and records the outcome for .ci/select-suites.
run_suite() {
    local from=$SECONDS before=$failures outcome=passed
    # shellcheck source=/dev/null
    . ".ci/suites/$1.sh"
    suite || true
    [ "$failures" = "$before" ] || outcome=failed
    .ci/select-suites record "$1" "$outcome" "$((SECONDS - from))"
}

# Prints every step's result and the failed tests, and exits.
finish() {
    printf '\n==== %d s in all\n' "$((SECONDS - started))"
    printf '%s\n' "${summary[@]}"
    # Once more, for a reader who sees only the end of the output.
    sed -n '/^---- .* stdout ----$/,/^failures:$/p' "$log" | cut -c1-300 | awk '/^---- /{ n = 0 } n++ < 40'
    awk '/^test result:/ { passed += $4; failed += $6; ignored += $8 }
         END { printf "%d passed, %d failed, %d ignored\n", passed, failed, ignored }' "$log"
    exit "$((failures > 0))"
}
