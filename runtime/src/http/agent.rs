//! HAProxy's agent check: one line that says how much work a node takes.
//!
//! `up ready 100%` from a member that serves, `drain` from one that leaves or drains: sessions may
//! end and no new ones come. `down` with the reason from one that cannot serve.

use quorate_core::time::Time;

use super::endpoints::readiness;
use crate::published_view::PublishedView;

/// Returns the agent-check line for a view.
pub(super) fn line(now: Time, view: Option<&PublishedView>, state_problems: &[String]) -> String {
    match view {
        Some(view) if view.is_leaving || view.is_draining => "drain\n".to_owned(),
        view => match readiness(now, view, state_problems) {
            Ok(_) => "up ready 100%\n".to_owned(),
            Err(reason) => format!("down #{}\n", reason.replace('\n', " ")),
        },
    }
}
