//! The `sampan` binary.

fn main() -> std::process::ExitCode {
    sampan::main()
}
