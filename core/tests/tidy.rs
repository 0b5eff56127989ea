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
const BANNED: [(&str, &str); 9] = [
    ("HashMap", "its order is not deterministic"),
    ("HashSet", "its order is not deterministic"),
    ("std::time", "time is passed in"),
    ("std::thread::", "the core is single-threaded"),
    ("thread_rng", "randomness is seeded"),
    ("f64", "scores are integers"),
    ("f32", "scores are integers"),
    ("todo!", "nothing is called done before it is"),
    ("#[ignore]", "a test that is not run proves nothing"),
];

fn layer(module: &str) -> Option<usize> {
    LAYERS.iter().position(|modules| modules.contains(&module))
}

/// The modules of this crate that a source text names after `crate::`.
fn imports(source: &str) -> Vec<String> {
    let mut modules = Vec::new();
    for (at, _) in source.match_indices("crate::") {
        let rest = &source[at + "crate::".len()..];
        if let Some(group) = rest.strip_prefix('{') {
            let group = &group[..group.find('}').unwrap_or(group.len())];
            let heads = group
                .split(',')
                .map(|item| item.trim().split("::").next().unwrap_or(""));
            modules.extend(heads.filter(|head| !head.is_empty()).map(str::to_string));
        } else if !rest.starts_with("wire::codec") {
            let end = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            modules.push(rest[..end.unwrap_or(rest.len())].to_string());
        }
    }
    modules
}

fn upward_imports(module: &str, source: &str) -> Vec<String> {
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
    imports(source)
        .into_iter()
        .filter(|name| !allowed(name))
        .collect()
}

/// The text before the tests.
fn without_tests(source: &str) -> &str {
    source
        .find("#[cfg(test)]\nmod tests")
        .map_or(source, |at| &source[..at])
}

fn sources(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).expect("the source directory is readable") {
        let path = entry.expect("the entry is readable").path();
        if path.is_dir() {
            files.extend(sources(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
    files.sort();
    files
}

/// Every source file of the workspace, with its text.
fn workspace() -> Vec<(PathBuf, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let crates = [
        "core",
        "runtime",
        "runtime-tokio",
        "runtime-smol",
        "sim",
        "examples",
        "tests",
    ];
    let files = crates
        .iter()
        .flat_map(|name| sources(&root.join(name).join("src")));
    files
        .map(|path| (path.clone(), fs::read_to_string(&path).expect("text")))
        .collect()
}

fn core_module(path: &Path) -> Option<String> {
    let src = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("..")
        .join("core")
        .join("src");
    let inner = path.strip_prefix(src).ok()?;
    let head = inner.components().next()?.as_os_str().to_str()?;
    Some(head.trim_end_matches(".rs").to_string())
}

#[test]
fn modules_import_only_lower_layers() {
    let mut seen = 0;
    for (path, source) in workspace() {
        let Some(module) = core_module(&path).filter(|module| module != "lib") else {
            continue;
        };
        assert!(layer(&module).is_some(), "{module} is in no layer");
        let upward = upward_imports(&module, &source);
        assert!(upward.is_empty(), "{} imports {upward:?}", path.display());
        seen += 1;
    }
    assert!(seen > 20, "only {seen} files were found");
}

/// The paths in a text that begin within the crate; `use super::{a, b::C};` has two.
fn own_paths(code: &str) -> Vec<String> {
    let in_path = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
    let heads = ["crate::", "super::", "self::"].into_iter();
    let mut paths = Vec::new();
    for (at, _) in heads.flat_map(|head| code.match_indices(head)) {
        if code[..at].ends_with(in_path) {
            continue;
        }
        let rest = code[at..].trim_start_matches(in_path);
        let path = &code[at..code.len() - rest.len()];
        let group = rest.strip_prefix('{').and_then(|it| it.split('}').next());
        let items = group.unwrap_or_default().trim_end_matches([',', '\n']);
        let items = items.split(',').map(str::trim);
        paths.extend(items.map(|item| path.to_owned() + item));
    }
    paths
}

/// The files that a module imports from.
fn imported_files(module: &str, files: &BTreeMap<String, String>) -> BTreeSet<String> {
    let lines = without_tests(&files[module]).lines();
    let code = lines.filter(|line| !line.trim_start().starts_with("//"));
    let mut imported = BTreeSet::new();
    for path in own_paths(&code.collect::<Vec<_>>().join("\n")) {
        let mut names: Vec<&str> = module.split("::").collect();
        for name in path.split("::") {
            match name {
                "crate" => names.clear(),
                "self" => {}
                "super" => drop(names.pop()),
                name => names.push(name),
            }
        }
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
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("../runtime/src");
    let mut files = BTreeMap::new();
    for path in sources(&src) {
        let module = path.strip_prefix(&src).expect("inside").with_extension("");
        let module = module.to_string_lossy().replace(MAIN_SEPARATOR, "::");
        files.insert(module, fs::read_to_string(&path).expect("text"));
    }
    assert_eq!(import_cycles(&files), BTreeMap::new());
}

#[test]
fn lines_are_short() {
    for (path, source) in workspace() {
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
    let files = places.map(|it| root.join(it));
    let files = files.iter().flat_map(|directory| sources(directory));
    let sources: Vec<String> = files
        .map(|path| fs::read_to_string(&path).expect("text"))
        .collect();
    assert!(listed.len() > 30, "only {} scenarios", listed.len());
    for name in listed {
        let test = format!("fn {name}(");
        let exists = sources.iter().any(|source| source.contains(&test));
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
    for (path, source) in workspace() {
        if core_module(&path).is_none() {
            continue;
        }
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
    assert_eq!(without_tests("a\n#[cfg(test)]\nmod tests {}"), "a\n");
}
