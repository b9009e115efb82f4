//! Files that follow the directory: the configuration of a proxy, or whatever else a template makes.
//!
//! [`Template`] makes a text of what `GET /v1/discovery` says; [`Output`] puts it in its place, checks it before it
//! counts, and tells who reads it. A text that is the same changes nothing and runs nothing. By its [`Workers`] a proxy shows whether it
//! has taken a new configuration. [`Renderer`] joins them, and keeps one service's labels from stopping the updates of the others.

mod claims;
mod listener;
mod output;
mod renderer;
mod template;
mod workers;

pub use output::{Installed, Output, OutputError};
pub use renderer::{RenderError, Renderer};
pub use template::{BUILT_IN, Made, Template, TemplateError};
pub use workers::Workers;
