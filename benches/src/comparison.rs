//! Runs contenders in interleaved rounds and turns their measurements into figures.

use std::fmt;
use std::time::Duration;

use serde::Serialize;

/// One figure: our result and theirs, from one run.
#[derive(Clone, Debug, Serialize)]
pub struct Figure {
    pub bench: &'static str,
    pub case: String,
    /// The unit of `ours` and `theirs`.
    pub unit: &'static str,
    /// The median of ours.
    pub ours: f64,
    /// The name of the contender that ours is compared with.
    pub peer: &'static str,
    /// The median of theirs.
    pub theirs: f64,
    /// Above 1: ours is better. The median over the rounds of each round's own ratio.
    pub ratio: f64,
    /// The lowest and the highest ratio of a round.
    pub spread: (f64, f64),
    /// The goal, if there is one.
    pub goal: Option<Goal>,
    /// Whether the goal is met, if there is one.
    pub is_met: Option<bool>,
}

/// The goal of a figure.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Goal {
    /// Our value is at least this.
    AtLeast(f64),
    /// Our value is at most this.
    AtMost(f64),
    /// The ratio is at least this.
    Ratio(f64),
    /// (published value, percent): theirs is within that tolerance, which validates the simulator.
    TheirsNear(f64, f64),
}

impl fmt::Display for Goal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Goal::AtLeast(least) => write!(f, "≥ {least}"),
            Goal::AtMost(most) => write!(f, "≤ {most}"),
            Goal::Ratio(least) => write!(f, "ratio ≥ {least}"),
            Goal::TheirsNear(value, percent) => write!(f, "theirs {value} ± {percent} %"),
        }
    }
}

impl Figure {
    /// Sets the goal of the figure.
    pub fn with_goal(mut self, goal: Goal) -> Figure {
        let is_met = match goal {
            Goal::AtLeast(least) => self.ours >= least,
            Goal::AtMost(most) => self.ours <= most,
            Goal::Ratio(least) => self.ratio >= least,
            Goal::TheirsNear(value, percent) => {
                (self.theirs - value).abs() <= value * percent / 100.0
            }
        };
        (self.goal, self.is_met) = (Some(goal), Some(is_met));
        self
    }

    /// Prints it, as a row or as one JSON object.
    ///
    /// # Errors
    /// Never, for this type.
    pub fn print(&self, json: bool) -> serde_json::Result<()> {
        if json {
            println!("{}", serde_json::to_string(self)?);
        } else {
            let (low, high) = self.spread;
            let goal = match (&self.goal, self.is_met) {
                (Some(goal), Some(true)) => format!("   goal {goal}: met"),
                (Some(goal), _) => format!("   goal {goal}: MISSED"),
                (None, _) => String::new(),
            };
            let Figure {
                bench, case, unit, ..
            } = self;
            println!(
                "{bench} {case:<28} ours {:>12} {unit}   {} {:>12} {unit}   \
                 ratio {:.2} [{low:.2}..{high:.2}]{goal}",
                format_value(self.ours),
                self.peer,
                format_value(self.theirs),
                self.ratio,
            );
        }
        Ok(())
    }
}

/// Alternates both for `rounds` rounds and compares their rates. One run does `work` units.
pub fn compare(
    (bench, case, peer): (&'static str, String, &'static str),
    work: u64,
    rounds: u32,
    mut ours: impl FnMut() -> Duration,
    mut theirs: impl FnMut() -> Duration,
) -> Figure {
    let rate = |took: Duration| work as f64 / took.as_secs_f64();
    let (mut us, mut them, mut ratios) = (Vec::new(), Vec::new(), Vec::new());
    for round in 0..=rounds {
        // The order alternates, and the first round only warms up.
        let (a, b) = if round % 2 == 0 {
            let a = rate(ours());
            (a, rate(theirs()))
        } else {
            let b = rate(theirs());
            (rate(ours()), b)
        };
        if round > 0 {
            us.push(a);
            them.push(b);
            ratios.push(a / b);
        }
    }
    let (ours, theirs, ratio) = (median(&mut us), median(&mut them), median(&mut ratios));
    let spread = (ratios[0], ratios[ratios.len() - 1]);
    Figure {
        bench,
        case,
        unit: "1/s",
        ours,
        peer,
        theirs,
        ratio,
        spread,
        goal: None,
        is_met: None,
    }
}

/// A figure from pairs (ours, theirs), each of which comes from the same seed or seeds.
pub struct Paired {
    bench: &'static str,
    case: String,
    unit: &'static str,
    peer: &'static str,
}

impl Paired {
    /// Names the figure; one of the `*_is_better` methods supplies its values.
    pub fn new(
        bench: &'static str,
        case: String,
        unit: &'static str,
        peer: &'static str,
    ) -> Paired {
        Paired {
            bench,
            case,
            unit,
            peer,
        }
    }

    /// Compares values of which less is better.
    pub fn less_is_better(self, pairs: &[(f64, f64)]) -> Figure {
        self.by(pairs, |(ours, theirs)| theirs / ours)
    }

    /// Compares counts of which fewer are better. Adds one to both before dividing, as they may be
    /// 0.
    pub fn fewer_is_better(self, pairs: &[(f64, f64)]) -> Figure {
        self.by(pairs, |(ours, theirs)| (theirs + 1.0) / (ours + 1.0))
    }

    /// Like `fewer_is_better`, for counts of which more are better.
    pub fn more_is_better(self, pairs: &[(f64, f64)]) -> Figure {
        self.by(pairs, |(ours, theirs)| (ours + 1.0) / (theirs + 1.0))
    }

    fn by(self, pairs: &[(f64, f64)], ratio: impl Fn(&(f64, f64)) -> f64) -> Figure {
        let mut ours: Vec<f64> = pairs.iter().map(|pair| pair.0).collect();
        let mut theirs: Vec<f64> = pairs.iter().map(|pair| pair.1).collect();
        let mut ratios: Vec<f64> = pairs.iter().map(ratio).collect();
        let ratio = median(&mut ratios);
        Figure {
            bench: self.bench,
            case: self.case,
            unit: self.unit,
            ours: median(&mut ours),
            peer: self.peer,
            theirs: median(&mut theirs),
            ratio,
            spread: (ratios[0], ratios[ratios.len() - 1]),
            goal: None,
            is_met: None,
        }
    }
}

/// One of the implementations that a benchmark compares.
pub struct Contender<'a> {
    /// Its name in the figures.
    pub name: &'static str,
    /// Runs once and returns one value per measure.
    pub run: Box<dyn FnMut() -> Vec<f64> + 'a>,
}

/// A measured quantity.
#[derive(Clone, Copy, Debug)]
pub struct Measure {
    /// The suffix appended to the name of the case.
    pub what: &'static str,
    pub unit: &'static str,
    /// Whether more is better.
    pub is_more_better: bool,
}

/// The measurements: per contender and round, one value per measure.
pub struct Results {
    names: Vec<&'static str>,
    samples: Vec<Vec<Vec<f64>>>,
}

/// Runs each contender once per round, in rotating order. An extra first round only warms up.
pub fn run_interleaved(rounds: u32, mut contenders: Vec<Contender<'_>>) -> Results {
    let count = contenders.len();
    let mut samples: Vec<Vec<Vec<f64>>> = vec![Vec::new(); count];
    for round in 0..=rounds as usize {
        for turn in 0..count {
            let index = (round + turn) % count;
            let values = (contenders[index].run)();
            if round > 0 {
                samples[index].push(values);
            }
        }
    }
    let names = contenders.iter().map(|contender| contender.name).collect();
    Results { names, samples }
}

impl Results {
    /// Compares the first contender with each of the others, by each measure.
    pub fn compare_with_all(&self, bench: &'static str, case: &str, by: &[Measure]) -> Vec<Figure> {
        let others = 1..self.names.len();
        let figures = others.flat_map(|other| self.compare(bench, case, by, (0, other)));
        figures.collect()
    }

    /// Compares two contenders by each measure.
    pub fn compare(
        &self,
        bench: &'static str,
        case: &str,
        by: &[Measure],
        (us, them): (usize, usize),
    ) -> Vec<Figure> {
        let mut figures = Vec::new();
        for (at, measure) in by.iter().enumerate() {
            let column = |nth: usize| -> Vec<f64> {
                self.samples[nth].iter().map(|values| values[at]).collect()
            };
            let (mut ours, mut theirs) = (column(us), column(them));
            let ratio = |(a, b): (&f64, &f64)| if measure.is_more_better { a / b } else { b / a };
            let mut ratios: Vec<f64> = ours.iter().zip(&theirs).map(ratio).collect();
            let ratio = median(&mut ratios);
            figures.push(Figure {
                bench,
                case: format!("{case}{}", measure.what),
                unit: measure.unit,
                ours: median(&mut ours),
                peer: self.names[them],
                theirs: median(&mut theirs),
                ratio,
                spread: (ratios[0], ratios[ratios.len() - 1]),
                goal: None,
                is_met: None,
            });
        }
        figures
    }
}

/// Formats values below 100 with two decimals, and larger ones with none.
fn format_value(value: f64) -> String {
    let decimals = if value < 100.0 { 2 } else { 0 };
    format!("{value:.decimals$}")
}

/// Sorts `values` and returns the median.
pub fn median(values: &mut [f64]) -> f64 {
    quantile(values, 500)
}

/// Sorts `values` and returns the quantile at `permille` (990 is p99), or NaN if there are none.
pub fn quantile(values: &mut [f64], permille: usize) -> f64 {
    values.sort_by(f64::total_cmp);
    let at = (values.len() * permille / 1000).min(values.len().saturating_sub(1));
    values.get(at).copied().unwrap_or(f64::NAN)
}

/// The arithmetic mean.
pub fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}
