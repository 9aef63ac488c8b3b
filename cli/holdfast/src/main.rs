//! `holdfast`: the one binary.

fn main() -> std::process::ExitCode {
    holdfast::main()
}
