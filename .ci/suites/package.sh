# shellcheck shell=bash
# The Debian package, installed and used in a clean root, and the image with the Compose file.
# It packs the quick profile: `dist` takes too long here.
# seconds: 250
# covers: local/src deploy/package deploy/licence-notices deploy/unlink-missing deploy/test-package deploy/debian deploy/systemd deploy/compose examples

test_package() {
    local made packages
    made=$(deploy/package --only deb,tar --out "$CARGO_TARGET_DIR/packages" "$holdfast") || return
    mapfile -t packages <<<"$made"
    deploy/test-package "${packages[@]}"
}

test_compose() {
    local image
    image=$(deploy/package --only image --out "$CARGO_TARGET_DIR/packages" "$holdfast") &&
        with_deployment_tools deploy/compose/test "$image"
}

suite() {
    step "package: tools" install_packages mmdebstrap systemd iproute2 binutils || return
    step "package: test" test_package
    step "package: Compose" test_compose
}
