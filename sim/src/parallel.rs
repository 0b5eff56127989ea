//! A pool of worker threads for independent runs.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Condvar, Mutex};

/// The most jobs per thread that have started and are not reported yet. This bounds the results
/// that wait in memory for a slow job before them.
const WINDOW: usize = 256;

/// The number of threads that this machine runs at once.
pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// What the threads share.
struct Pool<I, R, F> {
    /// `None` once `on_result` has returned false.
    jobs: Option<I>,
    started: usize,
    reported: usize,
    /// Results that wait for an earlier job, by the number of their job.
    early: BTreeMap<usize, std::thread::Result<R>>,
    on_result: F,
}

/// Runs the jobs on this many threads, the calling one included, and passes each result to
/// `on_result` until that returns false.
///
/// It gets the results in the order of their jobs, so what it sees does not depend on the threads.
/// If a job panics, it gets all results before that job, and then the pool panics.
pub(crate) fn in_parallel<J, R: Send>(
    threads: usize,
    jobs: impl Iterator<Item = J> + Send,
    run: impl Fn(J) -> R + Sync,
    on_result: impl FnMut(R) -> bool + Send,
) {
    let pool = Mutex::new(Pool {
        jobs: Some(jobs),
        started: 0,
        reported: 0,
        early: BTreeMap::new(),
        on_result,
    });
    let (job_ended, window) = (Condvar::new(), WINDOW.saturating_mul(threads.max(1)));
    // A panic under the lock poisons it, which ends the other threads.
    let run_next = || {
        let (number, job) = {
            let is_full =
                |it: &mut Pool<_, _, _>| it.jobs.is_some() && it.started - it.reported == window;
            let mut pool = job_ended.wait_while(pool.lock().ok()?, is_full).ok()?;
            let next = (pool.started, pool.jobs.as_mut()?.next()?);
            pool.started += 1;
            next
        };
        let result = catch_unwind(AssertUnwindSafe(|| run(job)));
        let pool = &mut *pool.lock().ok()?;
        job_ended.notify_all();
        pool.early.insert(number, result);
        while let Some(result) = pool.early.remove(&pool.reported) {
            if !(pool.on_result)(result.unwrap_or_else(|panic| resume_unwind(panic))) {
                // `reported` stays, so no later result is passed on.
                pool.jobs = None;
                break;
            }
            pool.reported += 1;
        }
        Some(())
    };
    let work = || while run_next().is_some() {};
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

    #[test]
    fn job_that_panics_ends_the_pool_after_the_results_before_it() {
        let mut results = Vec::new();
        let run = |job| Some(job).filter(|it| *it != 7).unwrap();
        let on_result = |result| {
            results.push(result);
            true
        };
        let pool = AssertUnwindSafe(|| in_parallel(4, 0..u64::MAX, run, on_result));
        assert!(catch_unwind(pool).is_err());
        assert_eq!(results, Vec::from_iter(0..7));
    }
}
