//! Replays the recording of one boot to its end.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use quorate_core::node::Event;
use quorate_core::recording::{Replay, ReplayError, Start, Tail};
use quorate_core::time::Time;

use super::clock::Alignment;
use super::{ImportError, RecordedBoot};
use crate::record::Step;
use crate::span::Span;
use crate::{formatting, panics};

/// A step this far past the node's deadline shows that the process was paused.
const PAUSE_MIN: Duration = Duration::from_millis(500);

/// A boot with all its replayed steps.
#[derive(Clone, Debug)]
pub(super) struct ReplayedBoot {
    /// Its entry in the import's result. `clock::align` sets its place on the timeline.
    pub(super) info: RecordedBoot,
    pub(super) start: Start,
    pub(super) unix_ns: Option<u64>,
    pub(super) steps: Vec<Step>,
    /// The length of each pause, by the index of the step that ends it.
    pub(super) pauses: BTreeMap<usize, Span>,
}

impl ReplayedBoot {
    pub(super) fn read(file: &Path) -> Result<ReplayedBoot, ImportError> {
        let bytes = std::fs::read(file).map_err(|error| ImportError::Unreadable {
            path: file.to_owned(),
            error,
        })?;
        let broken = |error, instead| ImportError::Replay {
            file: file.to_owned(),
            error,
            instead,
        };
        let mut replay = Replay::open(&bytes).map_err(|error| broken(error, None))?;
        let (mut steps, mut pauses) = (Vec::new(), BTreeMap::new());
        let replayed = panics::catch(|| {
            loop {
                let deadline = replay.node().deadline();
                match replay.step() {
                    Ok(Some(step)) => steps.push(Step {
                        now: step.now,
                        event: step.event.clone(),
                        due: deadline
                            .filter(|_| matches!(step.event, Event::Tick))
                            .map(|deadline| deadline.why),
                        actions: step.actions.to_vec(),
                    }),
                    Ok(None) => return Ok(()),
                    Err(error) => {
                        let instead = describe_divergence(&replay, &error);
                        return Err(broken(error, instead));
                    }
                }
                if let ([.., before, step], Some(deadline)) = (&steps[..], deadline)
                    && step.now.since(deadline.at.max(before.now)) >= PAUSE_MIN
                {
                    let length = Span::from_ms((step.now.0 - before.now.0) / 1_000_000);
                    pauses.insert(steps.len() - 1, length);
                }
            }
        });
        let panic = match replayed {
            Ok(ended) => ended.map(|()| None)?,
            Err(message) => {
                let panic = describe_panic(&replay, &message);
                let diverged = |error| broken(error, Some(format!("\n    {panic}")));
                // Only a panic within a step can be compared with the recording.
                if (replay.last()).is_some_and(|it| it.number > steps.len() as u64) {
                    replay.end_after_panic().map_err(diverged)?;
                }
                Some(panic)
            }
        };
        let info = RecordedBoot {
            file: file.to_owned(),
            boot: replay.node().view().me(),
            made_by: replay.made_by().to_string(),
            steps: steps.len() as u64,
            fingerprint: replay.fingerprint(),
            tail: replay.tail().unwrap_or(Tail::Cut { torn: 0 }),
            runs_on: false,
            panic,
            place: Alignment::default(),
        };
        Ok(ReplayedBoot {
            info,
            start: replay.start().clone(),
            unix_ns: replay.unix_ns(),
            steps,
            pauses,
        })
    }

    /// The time of its last step, by its own clock.
    pub(super) fn end(&self) -> Time {
        self.steps.last().map_or(self.start.now, |step| step.now)
    }
}

/// Describes the step at which the replayed node panicked.
fn describe_panic(replay: &Replay<'_>, message: &str) -> String {
    let step = replay.last().map(|step| {
        let event = formatting::event(step.event, None, None);
        format!(" at step {} ({event})", step.number)
    });
    format!("the node panics{}: {message}", step.unwrap_or_default())
}

/// Describes the step at which a replay diverged: its event, and the actions it now produces.
fn describe_divergence(replay: &Replay<'_>, error: &ReplayError) -> Option<String> {
    let ReplayError::Diverged { .. } = error else {
        return None;
    };
    let step = replay.last()?;
    let mut text = format!("\n    event: {}", formatting::event(step.event, None, None));
    for action in formatting::actions(step.actions) {
        text += &format!("\n    replayed action: {action}");
    }
    Some(text)
}
