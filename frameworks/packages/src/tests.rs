//! Tests of options, templates and the built-in packages.
