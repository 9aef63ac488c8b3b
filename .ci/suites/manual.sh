# shellcheck shell=bash disable=SC2154
# The manual and the book for contributors build, list every page, and have no broken link.

export PATH="$tools/manual/bin:$PATH"

prepare() {
    install_conda "$tools/manual" mdbook=0.5 lychee=0.23
}

slice() {
    step "both books and their links" docs/build "$results"
}

soak() {
    slice
}
