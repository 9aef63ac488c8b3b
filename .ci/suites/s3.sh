# shellcheck shell=bash
# Checkpoints and output on a real S3 server: the Python package moto, on loopback.
# seconds: 150
# covers: storage connectors/src/filesystem worker/src/snapshots tests/tests/e2e/s3.rs

suite() {
    local -x HOLDFAST_S3_SERVER="$CARGO_TARGET_DIR/moto/bin/moto_server"
    [ -x "$HOLDFAST_S3_SERVER" ] || step "S3: server" install_python "$CARGO_TARGET_DIR/moto" 'moto[server]==5.*' || return
    step "S3: tests" ignored_tests s3_ --test e2e
}
