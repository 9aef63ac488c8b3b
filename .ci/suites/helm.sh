# shellcheck shell=bash
# The Helm chart and its jobs on a real Kubernetes of one node. It needs root and control groups of version 1.
# seconds: 300
# covers: deploy/helm deploy/kubernetes/harness.py cli/src/commands/lifecycle/apply.rs .ci/kubernetes*

suite() {
    if [ ! -d /sys/fs/cgroup/memory ]; then
        skip "Helm" "this machine has no control groups of version 1"
        return
    fi
    local -x KUBE_NODES=1 KUBE_TEST_SECONDS=900
    step "Helm: tools" install_packages iproute2 binutils || return
    step "Helm: releases" with_deployment_tools .ci/kubernetes "$holdfast" "$CARGO_TARGET_DIR/kube" deploy/helm/test
}
