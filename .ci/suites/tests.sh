# shellcheck shell=bash
# The README's second command, with every feature: unit, property, query and end-to-end tests. Some of them measure time.
alone=true

# What users time on their own cluster: nothing may be lost or duplicated, and a leader's death restarts nothing.
drill() {
    "$holdfast" drill leader --runs 5 --output json | tee "$results/drill.json" &&
        grep -q '"tasks_restarted": *0\b' "$results/drill.json" &&
        "$holdfast" drill all --runs 1 --report "$results/drill.html" && [ -s "$results/drill.html" ]
}

slice() {
    step "tests" env -u HOLDFAST_BIN cargo test "${test_options[@]}" "${all_features[@]}" --no-fail-fast
    step "drill" drill
}
