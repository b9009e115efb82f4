//! The versioned file format of manifests. A manifest is the index of a snapshot. The file records the version of the
//! SQL planner, because state can be restored only into a plan of the same version.
//!
//! | format | JSON | state of |
//! |---|---|---|
//! | 1 | the fields of a [`Manifest`] | planner version 1 |
//! | 2 | `planner_version` and `manifest` | later versions |
//!
//! A release that knows only format 1 does not check the planner version, so it would restore state that does not fit
//! its plan. Format 2 therefore puts the text "this snapshot needs a newer release" into the numeric field `attempt`.
//! The old release fails to parse that field, and shows the text in its error.
//!
//! Both formats may begin with a [`checksum`].

use serde::Deserialize;
use serde_json::json;

use super::checksum;
use super::manifest::Manifest;
use crate::expr::compat::PlanVersion;

#[derive(Deserialize)]
struct Versioned {
    planner_version: Option<u32>,
    manifest: Option<Manifest>,
}

pub(super) fn encode(manifest: &Manifest, version: PlanVersion) -> Vec<u8> {
    let encoded = match version {
        PlanVersion::V1 => serde_json::to_vec(manifest),
        _ => serde_json::to_vec(&json!({
            "attempt": "this snapshot needs a newer release",
            "planner_version": version.number(),
            "manifest": manifest,
        })),
    };
    checksum::add(encoded.expect("a manifest serializes to JSON"))
}

pub(super) fn decode(bytes: &[u8]) -> Result<(Manifest, PlanVersion), String> {
    let bytes = &checksum::verify(bytes)?;
    let invalid = |error: serde_json::Error| error.to_string();
    let versioned: Versioned = serde_json::from_slice(bytes).map_err(invalid)?;
    let (Some(number), Some(manifest)) = (versioned.planner_version, versioned.manifest) else {
        return Ok((serde_json::from_slice(bytes).map_err(invalid)?, PlanVersion::V1));
    };
    let version = PlanVersion::from_number(number);
    let version = version.ok_or_else(|| {
        format!("the manifest was written with planner version {number}, which needs a newer release")
    })?;
    Ok((manifest, version))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORMAT_1: &str = include_str!("../../tests/fixtures/state/manifest-1.json");
    const FORMAT_2: &str = include_str!("../../tests/fixtures/state/manifest-2.json");

    #[test]
    fn recorded_manifests_are_read_and_written_alike() {
        for (text, version) in [(FORMAT_1, PlanVersion::V1), (FORMAT_2, PlanVersion::V2)] {
            let (manifest, read) = decode(text.as_bytes()).unwrap();
            assert_eq!(
                (read, &*manifest.path(), manifest.bytes()),
                (version, "job/attempt-1/3.json", 48)
            );
            let value = |bytes: &[u8]| serde_json::from_slice::<serde_json::Value>(bytes).unwrap();
            // An older release sees the same fields, and one that it ignores.
            let mut written = value(&encode(&manifest, version));
            assert!(written.as_object_mut().unwrap().remove("checksum").is_some());
            assert_eq!(written, value(text.as_bytes()));
        }
    }

    #[test]
    fn a_recorded_manifest_with_a_checksum_is_read_also_by_the_parser_of_older_releases() {
        let text = include_str!("../../tests/fixtures/state/manifest-checksum.json");
        let (manifest, _) = decode(FORMAT_1.as_bytes()).unwrap();
        assert_eq!(String::from_utf8(encode(&manifest, PlanVersion::V1)).unwrap(), text);
        assert_eq!(serde_json::from_str::<Manifest>(text).unwrap(), manifest);
        assert_eq!(decode(text.as_bytes()).unwrap(), (manifest, PlanVersion::V1));
    }

    #[test]
    fn every_flipped_bit_and_every_truncation_is_detected() {
        let (manifest, _) = decode(FORMAT_1.as_bytes()).unwrap();
        for version in [PlanVersion::V1, PlanVersion::V2, PlanVersion::CURRENT] {
            let bytes = encode(&manifest, version);
            assert_eq!(decode(&bytes).unwrap(), (manifest.clone(), version));
            for bit in 0..bytes.len() * 8 {
                let mut damaged = bytes.clone();
                damaged[bit / 8] ^= 1 << (bit % 8);
                assert!(decode(&damaged).is_err(), "{}", String::from_utf8_lossy(&damaged));
                assert!(decode(&bytes[..bit / 8]).is_err());
            }
        }
    }

    #[test]
    fn a_release_rejects_the_state_of_a_later_planner() {
        let older = serde_json::from_str::<Manifest>(FORMAT_2).unwrap_err().to_string();
        let this = decode(
            FORMAT_2
                .replace(r#""planner_version":2"#, r#""planner_version":9"#)
                .as_bytes(),
        );
        for error in [older, this.unwrap_err()] {
            assert!(error.contains("needs a newer release"), "{error}");
        }
    }
}
