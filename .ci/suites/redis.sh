# shellcheck shell=bash
# The Redis sink on Debian's redis-server, on loopback: alone, as a cluster and behind a sentinel.
# seconds: 90
# covers: connectors/src/redis tests/tests/e2e/redis.rs tests/src/redis.rs

suite() {
    step "Redis: server" install_packages redis-server || return
    step "Redis: tables" ignored_tests redis:: --test e2e
}
