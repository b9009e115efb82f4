//! Recent unauthenticated callers, which an operator needs to know before requiring authentication.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use proffer_proto::access::UnknownCaller;
use proffer_units::unix_time;

/// How long a caller is reported after its last call.
const RETENTION_MS: i64 = 24 * 60 * 60 * 1000;
const CALLERS_MAX: usize = 1000;

/// The time of the last call, by API and client address. Schedulers are not recorded, because the master's state
/// machine already tracks them by framework name.
#[derive(Debug, Clone, Default)]
pub struct UnauthenticatedCallers(Arc<Mutex<BTreeMap<(&'static str, IpAddr), i64>>>);

impl UnauthenticatedCallers {
    /// Records a call.
    pub fn record(&self, api: &'static str, address: IpAddr) {
        let now = now_ms();
        let mut callers = self.0.lock();
        if callers.len() >= CALLERS_MAX
            && !callers.contains_key(&(api, address))
            && let Some((&oldest, _)) = callers.iter().min_by_key(|(_, last)| **last)
        {
            callers.remove(&oldest);
        }
        callers.insert((api, address), now);
    }

    /// Lists the callers of the last 24 hours.
    pub fn list(&self) -> Vec<UnknownCaller> {
        let since = now_ms() - RETENTION_MS;
        let callers = self.0.lock();
        let recent = callers.iter().filter(|(_, last)| **last > since);
        recent
            .map(|((api, address), last)| UnknownCaller {
                name: (*api).to_owned(),
                address: Some(address.to_string()),
                last_ms: *last,
                connected: false,
            })
            .collect()
    }
}

fn now_ms() -> i64 {
    unix_time::milliseconds(unix_time::now())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callers_are_deduplicated_and_limited_in_number() {
        let callers = UnauthenticatedCallers::default();
        for number in 0..2 * CALLERS_MAX as u32 {
            callers.record("calls of State", IpAddr::from((1000 + number).to_be_bytes()));
        }
        assert_eq!(callers.list().len(), CALLERS_MAX);
        let callers = UnauthenticatedCallers::default();
        let address = IpAddr::from([10, 0, 0, 1]);
        callers.record("calls of State", address);
        callers.record("calls of State", address);
        let list = callers.list();
        assert!(list.len() == 1 && list[0].address() == "10.0.0.1", "{list:?}");
    }
}
