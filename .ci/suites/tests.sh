# shellcheck shell=bash
# The README's second command, with every feature: unit, property, query and end-to-end tests. Some of them measure time.
alone=true

of_faulty_members=(blocklist:: slow_coordinators::)

# Cargo starts each test program through this runner, which leaves out the end-to-end tests and yields the cores to them.
# shellcheck disable=SC2016
all_but_e2e='target."cfg(all())".runner = ["sh", "-c", "case $0 in */e2e-*) ;; *) exec nice -n 5 \"$0\" \"$@\" ;; esac"]'

cargo_test() {
    env -u HOLDFAST_BIN cargo test "${test_options[@]}" "${all_features[@]}" --no-fail-fast "$@"
}

# Cargo runs its test programs one after another. The end-to-end tests mostly wait, so the others run beside them.
ordinary_tests() {
    step "tests: all but end to end" cargo_test --config "$all_but_e2e" >"$results/others.log" &
    step "tests: end to end" cargo_test --test e2e
    wait
    cat "$results/others.log"
}

other_users() {
    if [ "$(id -u)" = 0 ]; then
        step "tests: other users of the machine" ignored_e2e closed::
    else
        skip "tests: other users of the machine" "it needs root"
    fi
}

slice() {
    ordinary_tests
    other_users
    step "tests: a faulty worker or coordinator" e2e_in_turns 5 "${of_faulty_members[@]}"
}

soak() {
    CRASH_MATRIX_WHOLE=1 ordinary_tests
    other_users
    step "tests: faulty workers and coordinators" ignored_e2e "${of_faulty_members[@]}"
}
