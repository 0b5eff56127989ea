//! A pool of worker threads for independent runs.

use std::collections::BTreeMap;
use std::sync::Mutex;

/// The number of threads that this machine runs at once.
pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Runs the jobs on this many threads, the calling one included, and passes each result to
/// `on_result` until that returns false.
///
/// It gets the results in the order of their jobs, so what it sees does not depend on the threads.
pub(crate) fn in_parallel<J, R: Send>(
    threads: usize,
    jobs: impl Iterator<Item = J> + Send,
    run: impl Fn(J) -> R + Sync,
    mut on_result: impl FnMut(R) -> bool + Send,
) {
    let (mut early, mut next) = (BTreeMap::new(), 0);
    let in_order = move |number, result| {
        early.insert(number, result);
        while let Some(result) = early.remove(&next) {
            if !on_result(result) {
                // `next` stays, so no later result is passed on.
                return false;
            }
            next += 1;
        }
        true
    };
    let shared = Mutex::new((Some(jobs.enumerate()), in_order));
    let next_job = || shared.lock().ok()?.0.as_mut()?.next();
    let work = || {
        while let Some((number, job)) = next_job() {
            let result = run(job);
            let Ok(mut shared) = shared.lock() else {
                return;
            };
            let (jobs, in_order) = &mut *shared;
            if !in_order(number, result) {
                *jobs = None;
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 1..threads {
            scope.spawn(work);
        }
        work();
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_arrive_in_order_and_end_with_the_one_that_stops_the_pool() {
        // Job 0 ends only after job 60 has begun, so the other threads overtake it.
        let overtaken = std::sync::Barrier::new(2);
        let run = |job| {
            if job == 0 || job == 60 {
                overtaken.wait();
            }
            job
        };
        let mut results = Vec::new();
        in_parallel(4, 0..u64::MAX, run, |result| {
            results.push(result);
            result < 50
        });
        assert_eq!(results, Vec::from_iter(0..=50));
    }
}
