//! URLs of the web UI.

use std::net::IpAddr;

/// Returns the URL of a master's web UI. With a login code, opening the URL also logs the browser in.
pub(crate) fn address(master: &str, code: Option<&str>) -> String {
    let Some(code) = code else {
        return format!("http://{master}/ui/");
    };
    let host = proffer_proto::internal::address::host(master);
    let address = host.parse::<IpAddr>();
    let is_local = host == "localhost" || address.is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified());
    // Use TLS for remote hosts, where the code could be intercepted.
    let scheme = if is_local { "http" } else { "https" };
    format!("{scheme}://{master}/ui/login?code={code}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_urls_of_remote_hosts_use_https() {
        for (master, code, expected) in [
            ("n1:5050", None, "http://n1:5050/ui/"),
            ("127.0.0.1:5050", Some("x"), "http://127.0.0.1:5050/ui/login?code=x"),
            ("[::1]:5050", Some("x"), "http://[::1]:5050/ui/login?code=x"),
            ("n1:5050", Some("x"), "https://n1:5050/ui/login?code=x"),
            ("10.0.0.1:5050", Some("x"), "https://10.0.0.1:5050/ui/login?code=x"),
        ] {
            assert_eq!(address(master, code), expected);
        }
    }
}
