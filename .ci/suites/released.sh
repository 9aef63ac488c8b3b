# shellcheck shell=bash disable=SC2154
# What the releases have stored and promised (tests/released), and upgrades of their clusters.
# The archives run some 130 jobs, which need both cores.
alone=true

export RELEASED_DIR="$tools/released" RUST_TEST_THREADS=3

provide_binaries() {
    basename -s .interface tests/released/*.interface | xargs -I COMMIT tests/released/binary COMMIT "$RELEASED_DIR"
}

prepare() {
    step "released: tools" install_packages iproute2 xz-utils postgresql openssl &&
        step "released: Kafka" install_kafka &&
        step "released: Kafka's client" install_python "$tools/kafka/python" 'confluent-kafka[avro,schemaregistry]==2.*' &&
        step "released: binaries" provide_binaries
}

# open_archives WAY COMMIT... : one after the other. Fails if none was opened that way.
open_archives() {
    WAYS=$1 .ci/isolated tests/released/open.sh "$holdfast" "${@:2}" | grep .
}

# check_stored COMMIT... : opens these archives also without a command. The large ones, from 0.3.0 on, are opened one at a
# time. With more on two slow cores, a generator can end before its job's first checkpoint.
check_stored() {
    if ! .ci/isolated --check; then
        skip "released: archives, plans and interfaces" "they need root or user namespaces"
        return
    fi
    # Alone, because its shortest generator ends 30 s after the start, and all its jobs need a checkpoint by then.
    step "released: the later archive of 0.1.0" open_archives newest c9aec77
    {
        step "released: archives from 0.3.0 on" open_archives newest 2a39e18 2bc2c7e 2c6ca23
        step "released: recovery from backups" open_archives recover 2bc2c7e 2c6ca23
        step "released: archives without a command" open_archives floor "$@"
    } &
    step "released: the first archive of 0.1.0" open_archives newest 01c8cf5
    step "released: plan rules" .ci/isolated python3 -Bu tests/released/plans.py "$holdfast" "$RELEASED_DIR"
    step "released: interfaces" .ci/isolated tests/released/interface.py "$holdfast"
    wait
}

check_upgrades() {
    step "released: upgrades" run_tests e2e --ignored upgrade:: --skip upgrade::servers:: --skip upgrade::keys::
    if [ "$(id -u)" = 0 ]; then
        step "released: an open cluster gets its key" ignored_e2e upgrade::keys::
    else
        skip "released: an open cluster gets its key" "it needs root"
    fi
    # Only here, because the first release refuses to start with these variables.
    HOLDFAST_KAFKA_LIBS="$tools/kafka/libs" HOLDFAST_PYTHON="$tools/kafka/python/bin/python" \
        step "released: upgrades with servers" run_tests e2e --ignored upgrade::servers::
}

archives=(01c8cf5 c9aec77 2a39e18 2bc2c7e 2c6ca23)

slice() {
    check_stored "$(in_turn "${archives[@]}")"
    check_upgrades
}

soak() {
    check_stored "${archives[@]}"
    check_upgrades
}
