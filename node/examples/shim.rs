//! The shim as a standalone binary for tests: `shim shim ARGUMENT...`. The second `shim` stands for
//! the subcommand of `minik8s shim`, and is skipped.

fn main() -> std::process::ExitCode {
    runtime::shim::main(std::env::args_os().skip(2))
}
