# shellcheck shell=bash
# The README's second command, with every feature: unit, property, query and end-to-end tests. Some of them measure time.
alone=true

slice() {
    step "tests" env -u HOLDFAST_BIN cargo test "${test_options[@]}" "${all_features[@]}" --no-fail-fast
}

soak() {
    CRASH_MATRIX_WHOLE=1 slice
    step "tests: faulty workers and coordinators" ignored_e2e blocklist:: slow_coordinators::
}
