//! Parsing and formatting of fault domains as `region/zone`.

use crate::Rejection;
use crate::v1::DomainInfo;
use crate::v1::domain_info::FaultDomain;
use crate::v1::domain_info::fault_domain::{RegionInfo, ZoneInfo};

/// Parses `region/zone`.
///
/// # Errors
/// The text is not two names, or a name is empty, too long, or contains white space or a control character.
pub fn parse(text: &str) -> Result<DomainInfo, Rejection> {
    let is_name = |name: &&str| {
        let is_forbidden = |c: char| c == '/' || c.is_whitespace() || c.is_control();
        !name.is_empty() && name.len() <= 255 && !name.contains(is_forbidden)
    };
    let names = text.split_once('/');
    let names = names.filter(|(region, zone)| is_name(region) && is_name(zone));
    let Some((region, zone)) = names else {
        let accepted = "a region and a zone, such as eu-west/a, each a name of up to 255 bytes without white space";
        return Err(Rejection::new("", format!("is {text:?}"), accepted));
    };
    Ok(DomainInfo {
        fault_domain: Some(FaultDomain {
            region: RegionInfo {
                name: region.to_owned(),
            },
            zone: ZoneInfo { name: zone.to_owned() },
        }),
    })
}

/// Returns the region, if set.
pub fn region(domain: &DomainInfo) -> Option<&str> {
    Some(&domain.fault_domain.as_ref()?.region.name)
}

/// Returns the zone, if set.
pub fn zone(domain: &DomainInfo) -> Option<&str> {
    Some(&domain.fault_domain.as_ref()?.zone.name)
}

/// Formats a domain as `region/zone`, or as an empty string if it is unset.
pub fn show(domain: &DomainInfo) -> String {
    match (region(domain), zone(domain)) {
        (Some(region), Some(zone)) => format!("{region}/{zone}"),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_domain_is_a_region_and_a_zone() {
        let domain = parse("eu-west/a").expect("two names");
        assert_eq!((region(&domain), zone(&domain)), (Some("eu-west"), Some("a")));
        assert_eq!(show(&domain), "eu-west/a");
        for invalid in ["", "eu", "eu/", "/a", "eu/a/b", "e u/a"] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }
}
