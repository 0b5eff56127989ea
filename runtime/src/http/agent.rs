//! HAProxy's agent check: one line that says how much work a node takes.
//!
//! `up ready 100%` from a member that serves, `drain` from one that leaves or drains: sessions may
//! end and no new ones come. `down` with the reason from one that cannot serve.

use quorate_core::time::Time;

use super::endpoints::{fresh, readiness, require_states};
use crate::published_view::PublishedView;

/// Returns the agent-check line for a view.
pub(super) fn line(now: Time, view: Option<&PublishedView>, state_problems: &[String]) -> String {
    let drains = fresh(now, view).is_ok_and(|it| it.is_leaving || it.is_draining && !it.has_left);
    let state = match drains {
        true => require_states(state_problems).map(|()| "drain"),
        false => readiness(now, view, state_problems).map(|_| "up ready 100%"),
    };
    match state {
        Ok(state) => format!("{state}\n"),
        Err(reason) => format!("down #{}\n", reason.replace('\n', " ")),
    }
}
