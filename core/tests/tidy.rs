//! The rules of the code base as a test: layers, import cycles, line length, banned words.
//!
//! The rules on imports and words are functions of a text, tested by `every_rule_can_fail`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{MAIN_SEPARATOR, Path, PathBuf};

/// The layers, lowest first. A module imports from lower layers and from its own directory. Modules
/// of layers 0 and 4 may also import from their own layer, and every module may import
/// `wire::codec`.
const LAYERS: [&[&str]; 7] = [
    &[
        "time",
        "id",
        "id_map",
        "level",
        "metric",
        "seed",
        "fixed",
        "histogram",
        "payload",
        "error",
        "quorum",
        "voters",
        "mutant",
        "sum",
        "fingerprint",
        "retransmit",
        "settings",
    ],
    &["membership", "gossip", "raft", "control", "transport"],
    &["cluster"],
    &[
        "health",
        "placement",
        "balance",
        "replicated",
        "transaction",
        "sessions",
    ],
    &["wire", "durable", "metrics", "notice"],
    &["node"],
    &["recording", "lib"],
];

const LINE_CHARS_MAX: usize = 100;

/// Words that must not appear in the code of `core`, and why.
const BANNED: [(&str, &str); 8] = [
    ("HashMap", "its order is not deterministic"),
    ("HashSet", "its order is not deterministic"),
    ("std::time", "time is passed in"),
    ("std::thread::", "the core is single-threaded"),
    ("thread_rng", "randomness is seeded"),
    ("f64", "scores are integers"),
    ("f32", "scores are integers"),
    ("todo!", "nothing is called done before it is"),
];

fn layer(module: &str) -> Option<usize> {
    LAYERS.iter().position(|modules| modules.contains(&module))
}

/// The modules of the core that a file imports against the layers. `path` is like `raft::log`.
fn upward_imports(path: &str, source: &str) -> Vec<String> {
    let module = path.split("::").next().unwrap_or(path);
    let own = layer(module);
    let sideways = matches!(own, Some(0 | 4));
    let allowed = |name: &str| {
        let theirs = layer(name);
        // The only import within layer 1: gossip reads the member list instead of copying it.
        let reads_members = (module, name) == ("gossip", "membership");
        name == module
            || reads_members
            || theirs.is_some() && (theirs < own || sideways && theirs == own)
    };
    // In the tests at the end of a file, `super` is that file.
    let (code, tests) = source.split_at(without_tests(source).len());
    let imported = [
        own_paths(path, code),
        own_paths(&format!("{path}::tests"), tests),
    ];
    let imported = imported.into_iter().flatten();
    imported
        .filter(|names| !names.starts_with(&["wire".into(), "codec".into()]))
        .filter_map(|names| names.into_iter().next())
        .filter(|name| !allowed(name))
        .collect()
}

/// The text before the tests at the end of a file. A declaration `mod tests;` does not end it.
fn without_tests(source: &str) -> &str {
    let opens_module = |line: &str| line.contains("mod ") && line.ends_with('{');
    let mut starts = source.match_indices("#[cfg(test)]\n").map(|(at, _)| at);
    let tests = starts.find(|at| source[*at..].lines().nth(1).is_some_and(opens_module));
    &source[..tests.unwrap_or(source.len())]
}

/// The Rust files below a directory of the repository, each with its text.
fn sources(directory: impl AsRef<Path>) -> Vec<(PathBuf, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut files = Vec::new();
    for entry in fs::read_dir(root.join(&directory)).expect("the directory is readable") {
        let name = entry.expect("the entry is readable").file_name();
        let path = directory.as_ref().join(&name);
        if root.join(&path).is_dir() && name != "target" {
            files.extend(sources(path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(root.join(&path)).expect("text");
            files.push((path, text));
        }
    }
    files.sort();
    files
}

/// Every Rust file of the repository.
fn all_sources() -> Vec<(PathBuf, String)> {
    let crates = [
        "benches",
        "core",
        "examples",
        "fuzz",
        "runtime",
        "runtime-smol",
        "runtime-tokio",
        "sim",
        "tests",
    ];
    crates.iter().flat_map(sources).collect()
}

/// The text of each module below a crate's `src`, by its path: `raft`, `raft::log`.
fn modules(src: &str) -> BTreeMap<String, String> {
    let named = sources(src).into_iter().map(|(file, text)| {
        let path = file.strip_prefix(src).expect("inside").with_extension("");
        let path = path.to_string_lossy().replace(MAIN_SEPARATOR, "::");
        (path.trim_end_matches("::mod").to_owned(), text)
    });
    named.collect()
}

#[test]
fn modules_import_only_lower_layers() {
    let mut modules = modules("core/src");
    modules.remove("lib");
    let seen = modules.len();
    assert!(seen > 20, "only {seen} files were found");
    for (path, source) in modules {
        let module = path.split("::").next().unwrap_or(&path);
        assert!(layer(module).is_some(), "{module} is in no layer");
        let upward = upward_imports(&path, &source);
        assert!(upward.is_empty(), "{path} imports {upward:?}");
    }
}

fn is_in_path(c: char) -> bool {
    c.is_alphanumeric() || c == '_' || c == ':'
}

/// The paths within the crate that the code of `module` names, each from the crate's root.
fn own_paths(module: &str, code: &str) -> Vec<Vec<String>> {
    let heads = ["crate::", "super::", "self::"].into_iter();
    let mut paths = Vec::new();
    for (at, _) in heads.flat_map(|head| code.match_indices(head)) {
        if !code[..at].ends_with(is_in_path) {
            expand("", &code[at..], &mut paths);
        }
    }
    let resolve = |path: String| {
        let mut names: Vec<String> = module.split("::").map(str::to_owned).collect();
        for name in path.split("::") {
            match name {
                "crate" => names.clear(),
                "self" => {}
                "super" => drop(names.pop()),
                name => names.push(name.to_owned()),
            }
        }
        names
    };
    paths.into_iter().map(resolve).collect()
}

/// Adds the paths of the tree that `code` begins with: `a::{b, c::{D, E}}` has three. Returns the
/// rest of the code.
fn expand<'a>(prefix: &str, code: &'a str, paths: &mut Vec<String>) -> &'a str {
    let rest = code.trim_start_matches(is_in_path);
    let path = prefix.to_owned() + &code[..code.len() - rest.len()];
    let Some(mut rest) = rest.strip_prefix('{').filter(|_| path.ends_with("::")) else {
        paths.push(path);
        return rest;
    };
    loop {
        rest = rest.trim_start_matches([',', ' ', '\n']);
        if rest.is_empty() || rest.starts_with('}') {
            return rest.strip_prefix('}').unwrap_or(rest);
        }
        rest = expand(&path, rest, paths).trim_start_matches(|c| !matches!(c, ',' | '}'));
    }
}

/// The files that a module imports from.
fn imported_files(module: &str, files: &BTreeMap<String, String>) -> BTreeSet<String> {
    let lines = without_tests(&files[module]).lines();
    let code = lines.filter(|line| !line.trim_start().starts_with("//"));
    let mut imported = BTreeSet::new();
    for mut names in own_paths(module, &code.collect::<Vec<_>>().join("\n")) {
        while !names.is_empty() && !files.contains_key(&names.join("::")) {
            names.pop();
        }
        imported.insert(names.join("::"));
    }
    imported.remove(module);
    imported
}

/// The files in import cycles, each with its imports among those files.
fn import_cycles(files: &BTreeMap<String, String>) -> BTreeMap<String, BTreeSet<String>> {
    let imports = |module: &String| (module.clone(), imported_files(module, files));
    let mut left: BTreeMap<_, _> = files.keys().map(imports).collect();
    loop {
        let before = left.clone();
        left.retain(|module, imported| {
            imported.retain(|it| before.contains_key(it));
            !imported.is_empty() && before.values().any(|it| it.contains(module))
        });
        if left.len() == before.len() {
            return left;
        }
    }
}

#[test]
fn files_of_the_runtime_import_each_other_without_cycles() {
    assert_eq!(import_cycles(&modules("runtime/src")), BTreeMap::new());
}

#[test]
fn no_test_is_ignored() {
    for (path, source) in all_sources() {
        let ignores = |line: &str| line.contains(concat!("#[", "ignore"));
        assert!(!source.lines().any(ignores), "{}", path.display());
    }
}

#[test]
fn lines_are_short() {
    for (path, source) in all_sources() {
        let path = path.display();
        for (number, line) in source.lines().enumerate() {
            let chars = line.chars().count();
            assert!(
                chars <= LINE_CHARS_MAX,
                "{path}:{} has {chars} characters",
                number + 1
            );
        }
    }
}

#[test]
fn every_listed_test_exists() {
    let root = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("..");
    let page = fs::read_to_string(root.join("docs/test-scenarios.md")).expect("it is there");
    let rows = page.lines().filter(|line| line.starts_with("| "));
    let quoted = rows.flat_map(|row| row.split('`').skip(1).step_by(2));
    // Names of tests are sentences; checkers, files and commands are not.
    let listed: Vec<&str> = quoted.filter(|it| it.matches('_').count() >= 3).collect();
    let places = [
        "core/src/balance",
        "core/src/raft/tests",
        "core/tests",
        "tests/tests",
        "sim/tests",
    ];
    let files: Vec<_> = places.iter().flat_map(sources).collect();
    assert!(listed.len() > 30, "only {} scenarios", listed.len());
    for name in listed {
        let test = format!("fn {name}(");
        let exists = files.iter().any(|(_, source)| source.contains(&test));
        assert!(exists, "the listed test {name} does not exist");
    }
}

#[test]
fn every_page_is_in_the_book() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs");
    let summary = fs::read_to_string(docs.join("SUMMARY.md")).expect("it is there");
    for directory in ["", "benchmarks/", "decisions/"] {
        for page in fs::read_dir(docs.join(directory)).expect("a directory") {
            let name = page.expect("a file").file_name();
            let name = name.to_str().expect("ASCII");
            let is_page = name.ends_with(".md") && name != "SUMMARY.md";
            let is_listed = summary.contains(&format!("({directory}{name})"));
            assert!(!is_page || is_listed, "{directory}{name} is in no chapter");
        }
    }
}

#[test]
fn core_has_no_banned_words() {
    for (path, source) in sources("core/src") {
        let found = banned(without_tests(&source));
        assert!(found.is_empty(), "{}: {found:?}", path.display());
    }
}

fn banned(code: &str) -> Vec<&'static str> {
    let lines = || {
        code.lines()
            .filter(|line| !line.trim_start().starts_with("//"))
    };
    let occurs = |word: &str| lines().any(|line| line.contains(word));
    BANNED
        .iter()
        .filter(|(word, _)| occurs(word))
        .map(|(word, _)| *word)
        .collect()
}

#[test]
fn every_rule_can_fail() {
    let upward = "use crate::node::Node;\nuse crate::{id::Term, raft};\nuse crate::wire::codec;";
    assert_eq!(upward_imports("raft", upward), ["node"]);
    assert_eq!(
        upward_imports("membership", upward),
        ["node", "raft"],
        "sideways is no better"
    );
    assert_eq!(upward_imports("recording", upward), Vec::<String>::new());
    let hidden = "use super::super::node::Node;\nuse crate::{id::{Term, Lsn as L}, wire::Message};";
    assert_eq!(upward_imports("raft::log", hidden), ["wire", "node"]);
    let (a, b) = ("use crate::{\n    b::B,\n    d,\n};", "super::a::c::f()");
    let cycles = |c: &str| {
        let files = [("a", a), ("b", b), ("a::c", c)];
        import_cycles(&files.map(|(name, text)| (name.into(), text.into())).into())
    };
    assert_eq!(cycles("use super::A;").len(), 3);
    assert!(cycles("// use super::A;").is_empty());
    assert_eq!(
        banned("let x: f64 = 1;\n// a HashMap in a comment is fine"),
        ["f64"]
    );
    assert_eq!(without_tests("a\n#[cfg(test)]\nmod tests {\n}"), "a\n");
    assert!(without_tests("#[cfg(test)]\nmod tests;\nb").ends_with('b'));
}
