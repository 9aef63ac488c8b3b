# shellcheck shell=bash
# The Debian package, installed and used in a clean root. It packs the quick profile: `dist` takes too long here.
# seconds: 200
# covers: local/src deploy/package deploy/licence-notices deploy/unlink-missing deploy/test-package deploy/debian deploy/systemd examples

test_package() {
    local made packages
    made=$(deploy/package --only deb,tar --out "$CARGO_TARGET_DIR/packages" "$holdfast") || return
    mapfile -t packages <<<"$made"
    deploy/test-package "${packages[@]}"
}

suite() {
    step "package: tools" install_packages mmdebstrap systemd iproute2 binutils || return
    step "package: test" test_package
}
