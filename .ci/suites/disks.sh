# shellcheck shell=bash
# Full disks and a loss of power, on file systems that only root may mount.
# A mount namespace of another suite would keep a file system mounted through the loss of power.
alone=true

prepare() {
    install_packages e2fsprogs
}

slice() {
    if [ "$(id -u)" != 0 ]; then
        skip "full disks and a loss of power" "they need root"
        return
    fi
    step "full disks" ignored_e2e full_disk
    step "loss of power" run_tests holdfast_raft --ignored a_loss_of_power
}
