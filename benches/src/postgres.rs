//! Compares PostgreSQL under `quorate-postgres` with Patroni at its fastest settings. Runs the
//! script `tests/external/postgres` for both at the same time. Needs root and Debian.

use std::process::{Command, Stdio};

use serde::Deserialize;

use crate::comparison::{Figure, Goal, Paired};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/external/postgres");
/// The faults, each with the goal for the time until writes resume, in milliseconds.
const FAULTS: [(&str, Option<f64>); 6] = [
    ("crash", Some(1_500.0)),
    ("postgres", Some(2_000.0)),
    ("switchover", Some(500.0)),
    ("freeze", None),
    ("isolate", None),
    // Last, because Patroni does not always recover from it.
    ("hang", None),
];

/// One JSON line of the script's output: the result of one fault, or of the noise phase.
#[derive(Deserialize)]
struct ScriptRow {
    #[serde(default)]
    fault: String,
    #[serde(default)]
    gap_ms: f64,
    failovers: Option<f64>,
}

/// Injects each fault `rounds` times, then runs `minutes` of noise.
pub fn run(rounds: u32, minutes: u32, only: &str, mut show: impl FnMut(Figure)) {
    let faults: Vec<_> = FAULTS.iter().filter(|(it, _)| it.contains(only)).collect();
    let names: Vec<_> = faults.iter().map(|(name, _)| *name).collect();
    let run_script = |system: &str, settings: &str| {
        let mut script = Command::new(SCRIPT);
        script.args(["--json", "--system", system, "--settings", settings]);
        script.args(["--faults", &names.join(","), "--runs", &rounds.to_string()]);
        script.args(["--noise", &minutes.to_string(), "--frozen", "45"]);
        let output = script.stderr(Stdio::inherit()).output();
        let output = output.expect("it runs");
        // Patroni may lose rows or fail to recover; its gaps up to then still count.
        assert!(
            output.status.success() || system != "quorate",
            "our run failed"
        );
        let lines = String::from_utf8_lossy(&output.stdout).into_owned();
        let rows = lines.lines().filter(|line| line.starts_with('{'));
        let rows = rows.map(|row| serde_json::from_str(row).expect("a row"));
        rows.collect::<Vec<ScriptRow>>()
    };
    let (ours, theirs) = std::thread::scope(|scope| {
        let theirs = scope.spawn(|| run_script("patroni", "20,1,3"));
        (run_script("quorate", ""), theirs.join().expect("it played"))
    });
    let paired = |case: &str, unit, of: &dyn Fn(&ScriptRow) -> Option<f64>| {
        let (ours, theirs) = (ours.iter().filter_map(of), theirs.iter().filter_map(of));
        let pairs: Vec<_> = ours.zip(theirs).collect();
        let case = format!("{case}, {} runs", pairs.len());
        let figure = Paired::new("postgres", case, unit, "Patroni");
        (!pairs.is_empty()).then(|| figure.fewer_is_better(&pairs))
    };
    for (name, goal) in faults {
        let gap = |row: &ScriptRow| (row.fault == *name).then_some(row.gap_ms);
        if let Some(figure) = paired(name, "ms", &gap) {
            show(match goal {
                Some(goal) => figure.with_goal(Goal::AtMost(*goal)),
                None => figure,
            });
        }
    }
    let noise = format!("failovers in {minutes} minutes of noise");
    if let Some(figure) = paired(&noise, "", &|row| row.failovers) {
        show(figure.with_goal(Goal::Ratio(1.0)));
    }
}
