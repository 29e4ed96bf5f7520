//! The `notifier` program.

fn main() -> anyhow::Result<std::process::ExitCode> {
    notifier::main()
}
