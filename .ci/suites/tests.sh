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

tests_as_root() {
    if [ "$(id -u)" = 0 ]; then
        step "tests: other users of the machine" ignored_e2e closed::
        step "tests: machines that join, and their ports" ignored_e2e machines::
    else
        skip "tests: other users, and machines that join" "they need root"
    fi
}

slice() {
    ordinary_tests
    tests_as_root
    step "tests: a faulty worker or coordinator" e2e_in_turns 5 "${of_faulty_members[@]}"
}

soak() {
    CRASH_MATRIX_WHOLE=1 ordinary_tests
    tests_as_root
    step "tests: faulty workers and coordinators" ignored_e2e "${of_faulty_members[@]}"
}
