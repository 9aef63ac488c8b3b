# shellcheck shell=bash
# The image and the manifests on a real Kubernetes of three nodes. It needs root and control groups of version 1.
# seconds: 600
# covers: deploy/kubernetes deploy/kubernetes-s3 deploy/kubernetes-zookeeper deploy/package common/src/config/kubernetes.rs .ci/kubernetes*

suite() {
    if [ ! -d /sys/fs/cgroup/memory ]; then
        skip "Kubernetes" "this machine has no control groups of version 1"
        return
    fi
    step "Kubernetes: tools" install_packages iproute2 binutils || return
    step "Kubernetes: faults" .ci/kubernetes "$holdfast" "$CARGO_TARGET_DIR/kube"
}
