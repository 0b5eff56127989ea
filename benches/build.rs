//! Says that `protoc` is missing, before the build script of raft-rs panics about it.

use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=PROTOC");
    let program = std::env::var("PROTOC").unwrap_or_else(|_| "protoc".to_string());
    let version = Command::new(&program).arg("--version").output();
    if !version.is_ok_and(|it| it.stdout.starts_with(b"libprotoc 3.")) {
        println!(
            "cargo::error=raft-rs, a peer of the benchmarks, needs version 3 of `{program}`. \
             Install it (Debian and Ubuntu: `apt install protobuf-compiler`), or set PROTOC to its \
             path."
        );
    }
}
