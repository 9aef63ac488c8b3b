# shellcheck shell=bash
# The web page in Chromium, on clusters whose leader and workers are killed; then Flink's own dashboard and command line.
# seconds: 450
# covers: coordinator/web coordinator/src/api rest/src tests/browser

install_flink() {
    [ -d "$1/lib" ] && return
    mkdir -p "$1" && "$2" -m pip download -q --no-deps --no-binary :all: -d "$1" apache-flink-libraries==2.3.0 &&
        tar xzf "$1"/*.tar.gz -C "$1" --strip-components=2 --wildcards '*/deps/lib' && rm "$1"/*.tar.gz
}

suite() {
    local dir="$CARGO_TARGET_DIR/browser"
    local python="$dir/python/bin/python"
    step "browser: Chromium" install_packages chromium fonts-dejavu-core fonts-inter &&
        step "browser: driver" install_python "$dir/python" 'playwright==1.*' || return
    step "browser: the page" "$python" -B tests/browser/page.py "$holdfast" "$dir/pictures"
    step "browser: Java" install_java && step "browser: Flink's jars" install_flink "$dir/flink" "$python" || return
    step "browser: Flink's clients" "$python" -B tests/browser/flink.py "$holdfast" "$dir/pictures" "$dir/flink/lib" \
        tests/browser/dashboard.py
}
