# shellcheck shell=bash disable=SC2154
# Seeded bugs that the simulators, the fault harness and `drill --job` must catch, and crash points.
. .ci/faults.sh

prepare() {
    step "seeded bugs: tools" prepare_faults
}

simulators() {
    step "seeded bugs: core simulation" "$sim" --jobs 1 --core --mutants
    step "seeded bugs: full-stack simulation" "$sim" --jobs 1 --mutants
    step "seeded bugs: ZooKeeper's clients in simulation" "$sim" --jobs 1 --zookeeper --mutants
    step "seeded bugs: lasting slowness in simulation" "$sim" --jobs 1 --slow --mutants
}

# The bugs that lose or repeat rows when a worker is lost.
row_bugs=(source-offset-behind source-offset-ahead state-lost-on-restore timer-lost-on-restore wrong-checkpoint)

# drill_verdict OPTION... : prints the verdict of a drill of an example, as a user would run it.
drill_verdict() {
    isolated "$holdfast" drill worker --job examples/delays.sql --input examples/data/three-days --output json \
        --scratch "$results" --report "$results/drill-${HOLDFAST_BUG:-control}.html" "$@" | jq -r .verdict
}

# drill_finds BUG : a bug shows only if a kill comes at a suitable moment, so the drill gets up to three seeds.
drill_finds() {
    local seed verdict
    # The run without faults has the bug too. If that changed its rows, any cluster would be wrong.
    HOLDFAST_BUG="$1" "$holdfast" test examples/delays.sql examples/tests/delays || return
    for seed in 1 2 3; do
        verdict=$(HOLDFAST_BUG="$1" drill_verdict --runs 3 --seed "$turn$seed")
        echo "seed $turn$seed: $verdict"
        [ "$verdict" != wrong ] || return 0
    done
    return 1
}

drill_is_exact() {
    [ "$(drill_verdict --runs 3 --seed "${turn}1")" = exact ]
}

# The cases in turn need no luck with the timing of a fault.
slice() {
    simulators
    step "seeded bugs: fault harness" faults mutants --no-control \
        "$(in_turn no-dedup ack-before-fsync stale-read zookeeper-write-overtakes-read)" \
        "$(in_turn source-offset-behind update-loses-state rescale-loses-key-group no-blocklist)"
    step "seeded bugs: drill" drill_finds "$(in_turn "${row_bugs[@]}")"
    step "crash points" faults sweep --actions abort \
        "$(in_turn raft.append.flushed leader.completed leader.switch)" \
        "$(in_turn worker.upload.after worker.prepare.after state.delta)"
}

soak() {
    simulators
    step "seeded bugs: fault harness" faults mutants
    local bug workloads action
    step "seeded bugs: drill without a bug" drill_is_exact
    for bug in "${row_bugs[@]}"; do
        step "seeded bugs: drill finds $bug" drill_finds "$bug"
    done
    for workloads in "$queries" "$ordered_queries"; do
        step "seeded bugs: $workloads" stateful hashmap "$workloads" --seconds 15 --bug state-lost-on-restore
        step "crash points: $workloads" stateful hashmap "$workloads" --seconds 25 --standby --burst 1 \
            --faults kill-loading,kill-compacting,damage-loading,lag-standby
    done
    for action in abort power delay error; do
        step "crash points: $action" faults sweep --actions "$action"
    done
}
