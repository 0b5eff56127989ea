//! The Rust code in the README and in `docs/` compiles.
//!
//! The pages show fragments. `docs/fragments.rs` has each of them with the surroundings that it
//! needs, and the test here finds every block of every page in that file.

use std::fs;
use std::path::{Path, PathBuf};

#[path = "docs/fragments.rs"]
mod fragments;

#[test]
fn readme_contains_the_node_example() {
    let readme = include_str!("../../README.md");
    let program = format!("```rust,no_run\n{}```\n", include_str!("../src/node.rs"));
    assert!(
        readme.contains(&program),
        "copy examples/src/node.rs to README.md"
    );
}

#[test]
fn every_rust_block_of_the_docs_is_compiled() {
    let compiled = tokens(include_str!("docs/fragments.rs"));
    let mut count = 0;
    for page in pages(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs")) {
        let text = fs::read_to_string(&page).expect("a readable page");
        for rest in text.split("```rust").skip(1) {
            let (_, rest) = rest.split_once('\n').expect("an opening fence");
            let (block, _) = rest.split_once("```").expect("a closing fence");
            assert!(
                contains(&compiled, &tokens(block)),
                "copy this block of {} to examples/tests/docs/fragments.rs:\n{block}",
                page.display()
            );
            count += 1;
        }
    }
    assert!(count > 0, "no block was found");
}

fn pages(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(pages(&path));
        } else if path.extension().is_some_and(|it| it == "md") {
            found.push(path);
        }
    }
    found
}

/// The code without what the formatter may change: line comments, white space, commas and braces.
fn tokens(code: &str) -> String {
    let lines = code.lines().filter_map(|line| line.split("//").next());
    let all = lines.flat_map(str::chars);
    all.filter(|it| !it.is_whitespace() && !",{}".contains(*it))
        .collect()
}

/// Whether `block` occurs in `code`. A `…` in it stands for any code.
fn contains(code: &str, block: &str) -> bool {
    let after = |rest: &'_ str, piece: &str| rest.find(piece).map(|at| at + piece.len());
    let mut pieces = block.split('…');
    let end = pieces.try_fold(0, |from, piece| Some(from + after(&code[from..], piece)?));
    end.is_some()
}
