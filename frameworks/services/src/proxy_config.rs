//! Generation of proxy configurations and other files from the discovery directory.
//!
//! [`Template`] renders the response of `GET /v1/discovery`, which lists services and their instance addresses.
//! [`Output`] validates the result, installs it and reloads the proxy; it skips these steps if the result is unchanged.
//! [`Workers`] detects whether the proxy has loaded the new configuration. [`Renderer`] combines them, and keeps one
//! service's bad labels from blocking the updates of the others.

mod claims;
mod listener;
mod output;
mod reload_check;
mod renderer;
mod template;

pub(crate) use claims::is_hostname;
pub(crate) use listener::parse as parse_listener;
pub use output::{Installed, Output, OutputError};
pub use reload_check::Workers;
pub use renderer::{RenderError, Renderer};
pub use template::{BUILT_IN, Rendered, Template, TemplateError};
