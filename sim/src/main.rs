//! The command `sim`.

use std::process::ExitCode;

/// A simulation makes millions of small, short-lived allocations.
#[cfg(not(target_family = "wasm"))]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    quorate_sim::cli::main()
}
