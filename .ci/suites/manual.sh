# shellcheck shell=bash disable=SC2154
# The manual builds, lists every page, and has no broken link.

export PATH="$tools/manual/bin:$PATH"

prepare() {
    install_conda "$tools/manual" mdbook=0.5 lychee=0.23
}

slice() {
    step "the manual and its links" docs/build "$results"
}

soak() {
    slice
}
