# shellcheck shell=bash disable=SC2154
# The queries of TPC-H and TPC-DS give DuckDB's rows, and their joins have keys.

# DuckDB has the version of the newest duckdb-extension-tpch, because an extension loads in no other.
prepare() {
    local requirements
    mapfile -t requirements <tests/tpc/requirements.txt
    install_python "$tools/tpc" "${requirements[@]}"
}

tpc() { TMPDIR="$results" "$tools/tpc/bin/python" -B tests/tpc/run.py "$holdfast" "$@"; }

# Queries whose joins are rewritten, and the one that has no key.
slice() {
    step "tpc: some queries" tpc --scale 0.01 h2 h7 h8 h9 h19 ds13 ds18 ds41 ds64 ds65 ds77
    step "tpc: the benchmark" "$bench" tpch --duckdb "$tools/tpc/bin/python" --scale 0.01 --only "$(in_turn 1 9 15)" \
        --binary "$holdfast" --rounds 1 --work "$results/work"
}

soak() { step "tpc: all queries" tpc --scale 0.1; }
