# shellcheck shell=bash
# The README's first command, whose rows are compared with an independent computation, and its drills.
compiles=true

first_command=(cargo run --release -- up --job examples/flights.sql)
example_job=(--job examples/delays.sql --input examples/data/three-days)
partition_drill=(drill partition "${example_job[@]}" --runs 1)
failover_drill=(drill "leader,worker" "${example_job[@]}" --runs 3)

readme_names_the_commands() {
    grep -F -- "${first_command[*]}" README.md && grep -F -- "cargo test ${test_options[*]}" README.md &&
        grep -F -- "cargo run --release -- ${partition_drill[*]}" README.md &&
        grep -F -- "cargo run --release -- ${failover_drill[*]}" README.md
}

build() {
    rm -f "$holdfast_release" && mkdir -p "$bin/release" &&
        cargo build --locked --release && ln "$tools/release/holdfast" "$holdfast_release"
}

run_first_command() {
    timeout --foreground --kill-after=30 300 "${first_command[@]}" && "$bin/check-flights"
}

# What users time on their own cluster: nothing may be lost or duplicated, and a leader's death restarts nothing.
# The slow cases fail by themselves if the cluster does not cope.
drill() {
    "$holdfast_release" "${failover_drill[@]}" && "$holdfast_release" "${partition_drill[@]}" &&
        "$holdfast_release" drill leader --runs 1 --output json | tee "$results/drill.json" &&
        grep -q '"tasks_restarted": *0\b' "$results/drill.json" &&
        "$holdfast_release" drill "$1" --runs 1 --report "$results/drill.html" && [ -s "$results/drill.html" ]
}

# run_commands CASE : the README's commands, and this case of the drill.
run_commands() {
    unset HOLDFAST_BIN
    step "README: commands" readme_names_the_commands
    step "README: build" build && step "README: first command" run_first_command && step "README: drill" drill "$1"
}

slice() {
    run_commands "$(in_turn leader-graceful pause-leader follower worker worker-graceful worker-silent machine storage-outage \
        rescale update blip slow-disk slow-network slow-worker partition-minority partition-majority partition-bridge \
        partition-one-way partition-workers)"
}

soak() {
    run_commands all
}
