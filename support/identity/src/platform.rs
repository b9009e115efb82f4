//! The well-known paths that this platform has. On Windows any user may create `\etc` or `\var`, so files there are not
//! trusted.

/// True if a master can run on this machine, and so leave its administrator token.
pub(crate) const HAS_MASTERS: bool = cfg!(target_os = "linux");
/// True if the system's CA certificates are in a file below `/etc`.
pub(crate) const HAS_CA_BUNDLE: bool = cfg!(unix);
