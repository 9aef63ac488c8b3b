# shellcheck shell=bash disable=SC2154
# Snapshot storage, files and Iceberg tables on real stores: HDFS, Azurite and MinIO. The suite `yarn` has a secured YARN.
. .ci/faults.sh
export RUST_TEST_THREADS=3

prepare() {
    prepare_faults && install_hdfs && install_azurite && install_minio && install_kdc
}

slice() {
    # One program, so that the tests share the servers.
    step "platforms: conformance and files" ignored_e2e _conforms config_check_names_ files_on_stores:: destroyed_uploads::
    case $(in_turn hdfs azure clusters) in
    # One fault, since on a slow machine it can last until the run ends.
    hdfs) step "platforms: faults of HDFS" faults platform --store hdfs --faults storage-failover ;;
    azure) step "platforms: faults of Azure" faults platform --store azure --faults storage-errors,storage-expired ;;
    clusters) step "platforms: clusters" ignored_e2e stores::a_cluster_runs stores::hdfs_is_used ;;
    esac
}

soak() {
    local seed=$((turn * 100)) store workloads
    step "platforms: all tests" ignored_e2e stores::
    step "platforms: broken resources and DataNodes" faults resources --hdfs --seed "$seed" --runs 2
    for store in hdfs azure; do
        for workloads in eos,catalogue bank,files; do
            step "platforms: $workloads on $store" faults platform --store "$store" --workloads "$workloads" \
                --seed "$((seed += 10))" --runs 3 --rounds 2
        done
    done
}
