//! Turns a panic of the code under test into a result.

use std::panic::{AssertUnwindSafe, catch_unwind};

/// Runs `work`. If it panics, returns the message; the panic hook has printed the location.
pub(crate) fn catch<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|panic| {
        let formatted = panic.downcast_ref::<String>().map(String::as_str);
        let message = formatted.or_else(|| panic.downcast_ref::<&str>().copied());
        message.unwrap_or("no message").to_string()
    })
}
