//! Renders a run as a space-time diagram in a single HTML file.
//!
//! ```text
//! Record ── build_model ──► ViewModel ── render ──► one file, no network, no fonts
//! ```
//!
//! * I1: the page is made from the record alone, of a simulated run or of real nodes.
//! * I2: the page's size is bounded: what is left out is counted, and the page says so.
//! * I3: no text of a plan becomes markup.
//!
//! There is deliberately no server and no pre-rendered image. The page draws itself from its
//! embedded data, so that it can zoom.

mod build_model;
mod page;
mod view_model;

pub use build_model::build_model;
pub use page::{Caption, Page, Window, render};
pub use view_model::{Cut, Delivery, Event, Lane, ProcessState, Sent, State, ViewModel};
