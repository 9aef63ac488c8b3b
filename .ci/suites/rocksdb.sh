# shellcheck shell=bash
# The optional features: the RocksDB state backend, and the Raft log on RocksDB and on sled.
# seconds: 1800
# covers: worker/src/state coordinator/raft/src/store .ci/rocksdb-library

# With `-p holdfast` the dependencies have the features with which they are compiled already.
packages=(-p holdfast-raft -p holdfast-worker -p holdfast --features rocksdb,sled)
with_rocksdb="$CARGO_TARGET_DIR/holdfast-rocksdb"

# A compiler for RocksDB and the libclang that its bindings are made with. Nothing else of the project needs them.
install_rocksdb_tools() {
    if command -v g++ >/dev/null && compgen -G '/usr/lib/llvm-*/lib/libclang[-.][0-9s]*' >/dev/null; then
        echo "g++ and libclang are there"
        return
    fi
    install_packages g++ libclang-dev
}

build_with_rocksdb() {
    cargo build --locked --release "${packages[@]}" --bin holdfast &&
        cp "$holdfast" "$with_rocksdb" &&
        # Puts the binary without these features back.
        cargo build --locked --release
}

suite() {
    local -x ROCKSDB_LIB_DIR="$CARGO_TARGET_DIR/rocksdb"
    step "RocksDB: tools" install_rocksdb_tools && step "RocksDB: library" .ci/rocksdb-library "$ROCKSDB_LIB_DIR" || return
    step "RocksDB: clippy" cargo clippy --locked --release "${packages[@]}" --all-targets -- -D warnings
    step "RocksDB: tests" cargo test --locked --release --config .cargo/assertions.toml --no-fail-fast "${packages[@]}" \
        --lib --test queries --test random_queries
    step "RocksDB: build" build_with_rocksdb || return
    local store
    for store in rocksdb sled; do
        step "Raft log on $store: drill" "$with_rocksdb" drill leader --runs 3 --set "high-availability.raft.log-store=$store"
    done
    step "RocksDB: large state" named_tests env STATE_BACKEND=rocksdb HOLDFAST_BIN="$with_rocksdb" \
        $TEST_COMMAND --locked --test e2e large_state
    step "RocksDB: harness" prepare_faults || return
    local stateful=(stateful --runs 1 --backends rocksdb --workloads join,aggregates,top-n,sessions)
    step "RocksDB: faults" faults "$with_rocksdb" "${stateful[@]}" --seconds 30
    step "RocksDB: operations under faults" faults "$with_rocksdb" "${stateful[@]}" --seconds 25 --operations
}
