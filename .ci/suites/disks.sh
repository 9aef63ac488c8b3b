# shellcheck shell=bash
# Full disks and a loss of power, on file systems that only root may mount.
# A mount namespace of another suite would keep a file system mounted through the loss of power.
alone=true

prepare() {
    install_packages e2fsprogs
}

if [ "$(id -u)" != 0 ]; then
    slice() { skip "full disks and a loss of power" "they need root"; }
    return
fi

full_disks() { step "full disks" ignored_e2e full_disk; }
loss_of_power() { step "loss of power" run_tests holdfast_raft --ignored a_loss_of_power; }

slice() {
    "$(in_turn full_disks loss_of_power)"
}

soak() {
    full_disks
    loss_of_power
}
