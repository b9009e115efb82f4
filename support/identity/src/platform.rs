//! Constants that say whether this platform has the well-known Unix paths of tokens and CA certificates. On Windows any
//! user may create `\etc` or `\var`, so files there are not trusted.

/// True if a master can run on this platform, so that its administrator token file may exist.
pub(crate) const HAS_MASTERS: bool = cfg!(target_os = "linux");
/// True if the system's CA certificates are in a file below `/etc`.
pub(crate) const HAS_CA_BUNDLE: bool = cfg!(unix);
