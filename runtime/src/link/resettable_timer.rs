//! A timer whose deadline can move.
//!
//! A deadline that moves later keeps its running timer. On some runtimes, setting a new timer for
//! each read costs more than handling the read.

use std::future::{Future, pending};
use std::pin::Pin;

use quorate_core::time::Time;

use crate::runtime::Runtime;

/// A runtime timer that is replaced only when it fires or the deadline moves earlier.
pub(crate) struct ResettableTimer<'a, S: Runtime> {
    runtime: &'a S,
    timer: Option<(Time, Timer<'a>)>,
}

type Timer<'a> = Pin<Box<dyn Future<Output = ()> + Send + 'a>>;

impl<'a, S: Runtime> ResettableTimer<'a, S> {
    pub(crate) fn new(runtime: &'a S) -> ResettableTimer<'a, S> {
        ResettableTimer {
            runtime,
            timer: None,
        }
    }

    /// Completes when `deadline` is past; without one, never. Cancel-safe.
    pub(crate) async fn until(&mut self, deadline: Option<Time>) {
        let Some(deadline) = deadline else {
            return pending().await;
        };
        loop {
            match &mut self.timer {
                Some((at, timer)) if *at <= deadline => {
                    timer.await;
                    self.timer = None;
                    if deadline <= self.runtime.now() {
                        return;
                    }
                }
                Some(_) | None => {
                    let timer = Box::pin(self.runtime.sleep_until(deadline));
                    self.timer = Some((deadline, timer));
                }
            }
        }
    }
}
