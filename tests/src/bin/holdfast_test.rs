//! The binary under test: `holdfast` with the features and assertions of the test build. Cargo builds it before the end-to-end
//! tests. It has a name of its own, so that it never replaces the binary that users and benchmarks run.

fn main() -> std::process::ExitCode {
    holdfast::main()
}
