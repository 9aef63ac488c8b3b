# shellcheck shell=bash disable=SC2154
# The application master on a real YARN, whose jars come from Maven Central.

if ! .ci/isolated --check; then
    slice() { skip yarn "it needs root or user namespaces"; }
    return
fi

prepare() {
    rm -rf "$tools"/yarn/run-*
    step "yarn: tools" install_packages iproute2 && step "yarn: Java" install_java &&
        step "yarn: jars and unit tests" deploy/yarn/test --prepare "$holdfast" "$tools/yarn"
}

slice() { step "yarn: kills" .ci/isolated deploy/yarn/test --quick "$holdfast" "$tools/yarn"; }

soak() { step "yarn: all faults" .ci/isolated deploy/yarn/test "$holdfast" "$tools/yarn"; }
