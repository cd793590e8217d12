//! The `granary` binary: all roles, the client commands and the demo.

fn main() -> std::process::ExitCode {
    granary_cli::main()
}
