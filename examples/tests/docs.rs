//! The README shows the program that `tests/paths/first-evening` runs.

#[test]
fn readme_shows_the_program_of_the_first_evening() {
    let readme = include_str!("../../README.md");
    let program = format!("```rust,no_run\n{}```\n", include_str!("../src/node.rs"));
    assert!(
        readme.contains(&program),
        "copy examples/src/node.rs to README.md"
    );
}
