# shellcheck shell=bash disable=SC2154
# The application master on a real YARN, whose jars come from Maven Central.

if ! .ci/isolated --check; then
    slice() { skip yarn "it needs root or user namespaces"; }
    return
fi

prepare() {
    rm -rf "$tools"/yarn/run-*
    step "yarn: tools" install_packages iproute2 && step "yarn: Java" install_java &&
        step "yarn: HDFS" install_hdfs && step "yarn: KDC" install_kdc &&
        step "yarn: jars and unit tests" deploy/yarn/test --prepare "$holdfast" "$tools/yarn"
}

# trial OPTION... : the test, with its own ports and processes.
trial() {
    .ci/isolated deploy/yarn/test "$@" "$holdfast" "$tools/yarn"
}

slice() {
    case $(in_turn plain secured) in
    plain) step "yarn: kills" trial --quick ;;
    secured) step "yarn: kills with Kerberos and HDFS" trial --quick --secured "$bin/test-hdfs" ;;
    esac
}

soak() {
    step "yarn: all faults" trial
    step "yarn: Kerberos and HDFS" trial --secured "$bin/test-hdfs"
}
