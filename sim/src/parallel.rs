//! A pool of worker threads for independent runs.

use std::sync::Mutex;

/// The number of threads that this machine runs at once.
pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Runs the jobs on this many threads, the calling one included, and passes each result to
/// `on_result`. No further job starts once `on_result` returns false.
///
/// Jobs start in order, but their results arrive in any order. Every job that starts also delivers
/// its result. So if job 5 stops the pool, `on_result` still gets the results of jobs 0 to 4.
pub(crate) fn in_parallel<J, R>(
    threads: usize,
    jobs: impl Iterator<Item = J> + Send,
    run: impl Fn(J) -> R + Sync,
    on_result: impl FnMut(R) -> bool + Send,
) {
    let shared = Mutex::new((Some(jobs), on_result));
    let next_job = || shared.lock().ok()?.0.as_mut()?.next();
    let work = || {
        while let Some(job) = next_job() {
            let result = run(job);
            let Ok(mut shared) = shared.lock() else {
                return;
            };
            let (jobs, on_result) = &mut *shared;
            if !on_result(result) {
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
    fn all_jobs_before_the_one_that_stops_the_pool_deliver_their_results() {
        for threads in [0, 1, 4] {
            let mut results = Vec::new();
            let on_result = |result| {
                results.push(result);
                result < 50
            };
            in_parallel(threads, 0..u64::MAX, |job| job, on_result);
            results.sort_unstable();
            assert!(results.len() > 50);
            assert!(results.iter().copied().eq(0..results.len() as u64));
        }
    }
}
