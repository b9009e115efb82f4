//! The differences between platforms. Workers run only on Linux. On macOS and Windows, clients use this crate for job
//! specifications and reports.

#[cfg(target_os = "linux")]
pub(crate) use rustix::net::sockopt::set_tcp_user_timeout;

#[cfg(not(target_os = "linux"))]
pub(crate) fn set_tcp_user_timeout<S>(_socket: &S, _timeout_ms: u32) -> std::io::Result<()> {
    let text = "the workers of a streaming job run only on Linux";
    Err(std::io::Error::new(std::io::ErrorKind::Unsupported, text))
}

/// Returns true if a path is on a file system that several hosts can mount.
#[cfg(target_os = "linux")]
pub(crate) fn is_on_network_file_system(path: &std::path::Path) -> bool {
    // The magic numbers of NFS, CIFS, SMB2, CephFS, Lustre, GPFS, GFS2 and OCFS2.
    const TYPES: [u32; 8] = [
        0x6969,
        0xff53_4d42,
        0xfe53_4d42,
        0x00c3_6400,
        0x0bd0_0bd0,
        0x4750_4653,
        0x0116_1970,
        0x7461_636f,
    ];
    rustix::fs::statfs(path).is_ok_and(|statistics| TYPES.contains(&(statistics.f_type as u32)))
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn is_on_network_file_system(_path: &std::path::Path) -> bool {
    false
}

/// Waits for SIGTERM. If it cannot be handled, it terminates the process as usual.
pub(crate) async fn terminated() {
    #[cfg(unix)]
    if let Ok(mut signals) = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())
        && signals.recv().await.is_some()
    {
        return;
    }
    std::future::pending().await
}
