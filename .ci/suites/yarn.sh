# shellcheck shell=bash
# The application master on a real YARN, whose jars come from Maven Central.
# seconds: 700
# covers: deploy/yarn common/src/config/yarn.rs cli/src/server

suite() {
    step "YARN: Java" install_java || return
    rm -rf "$CARGO_TARGET_DIR"/yarn/run-*
    step "YARN: faults" timeout --kill-after=20 690 deploy/yarn/test "$holdfast" "$CARGO_TARGET_DIR/yarn"
}
