//! The differences between platforms. Workers run only on Linux. On macOS and Windows, clients use this crate for job
//! specifications and reports.

#[cfg(target_os = "linux")]
pub(crate) use rustix::net::sockopt::set_tcp_user_timeout;

#[cfg(not(target_os = "linux"))]
pub(crate) fn set_tcp_user_timeout<S>(_socket: &S, _timeout_ms: u32) -> std::io::Result<()> {
    let text = "the workers of a streaming job run only on Linux";
    Err(std::io::Error::new(std::io::ErrorKind::Unsupported, text))
}
