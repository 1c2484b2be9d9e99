//! The `quorate` command.

use quorate_runtime::io::allocator::Allocator;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> std::process::ExitCode {
    quorate_cli::main()
}
