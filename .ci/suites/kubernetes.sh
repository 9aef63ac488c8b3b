# shellcheck shell=bash disable=SC2154
# The image, the manifests and the Helm chart on a real Kubernetes.
# The image has the binary of the suite `readme`, because deploy/package refuses a binary with crash points.

export KUBE_DIR="$tools/kube" TMPDIR="$results" PYTHONDONTWRITEBYTECODE=1
export HOLDFAST="$holdfast_release" IMAGE=holdfast:test S3_IMAGE=minio:test
cluster=.ci/kubernetes
export KUBECTL="$cluster kubectl" HELM="$cluster connect helm" KILL="$cluster kill-container"
export CRASH="sh -c '$cluster crash \$0 && $cluster start'"

if [ "$(id -u)" != 0 ] || [ ! -d /sys/fs/cgroup/memory ]; then
    slice() { skip kubernetes "it needs root and control groups of version 1"; }
    return
fi

prepare() {
    step "kubernetes: tools" install_packages iproute2 binutils nftables &&
        step "kubernetes: Helm" with_deployment_tools true &&
        step "kubernetes: servers" $cluster setup &&
        step "kubernetes: MinIO" install_conda "$KUBE_DIR/s3" minio-server=2025.01.20 &&
        step "kubernetes: MinIO's image" $cluster load-image -t $S3_IMAGE "$KUBE_DIR/s3/bin/minio"
}

start_cluster() {
    local image
    $cluster reset &&
        image=$(deploy/package --only image --runners none --image $IMAGE --out "$results" "$holdfast_release") &&
        $cluster load-image -t $IMAGE "$image" && $cluster start
}

slice() {
    trap 'trap "" TERM; $cluster reset' EXIT
    step "kubernetes: start" start_cluster || return
    step "kubernetes: chart" with_deployment_tools deploy/helm/test --quick >"$results/chart.log" &
    step "kubernetes: manifests" deploy/kubernetes/test --quick
    wait
    cat "$results/chart.log"
}

# From release 0.5.0, with its own chart.
upgrade() {
    local commit=2c6ca23 released="$tools/released" name=holdfast:0.5.0 image
    tests/released/binary $commit "$released" &&
        image=$(deploy/package --only image --runners none --image $name --out "$results" "$released/holdfast-$commit/holdfast") &&
        $cluster load-image -t $name "$image" &&
        git archive $commit deploy/helm/holdfast | tar -x -C "$results" &&
        RELEASED_CHART="$results/deploy/helm/holdfast" with_deployment_tools deploy/helm/test --upgrade
}

soak() {
    trap 'trap "" TERM; $cluster reset' EXIT
    KUBE_NODES=1 step "kubernetes: one node" start_cluster && step "kubernetes: chart" with_deployment_tools deploy/helm/test
    step "kubernetes: three nodes" start_cluster || return
    step "kubernetes: manifests" deploy/kubernetes/test
    step "kubernetes: upgrade" upgrade
}
