# shellcheck shell=bash
# The README's second command, with every feature: unit, property, query and end-to-end tests. Some of them measure time.
alone=true

of_faulty_members=(blocklist:: slow_coordinators::)

ordinary_tests() {
    step "tests" env -u HOLDFAST_BIN cargo test "${test_options[@]}" "${all_features[@]}" --no-fail-fast
}

slice() {
    ordinary_tests
    step "tests: a faulty worker or coordinator" e2e_in_turns 5 "${of_faulty_members[@]}"
}

soak() {
    CRASH_MATRIX_WHOLE=1 ordinary_tests
    step "tests: faulty workers and coordinators" ignored_e2e "${of_faulty_members[@]}"
}
