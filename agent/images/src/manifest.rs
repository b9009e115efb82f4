//! Docker and OCI manifests and multi-platform indexes (image-spec, `manifest.md` and `image-index.md`).

use std::collections::BTreeMap;

use serde::Deserialize;

/// The size limit of a manifest and of an image configuration.
pub(crate) const BYTES_MAX: usize = 4 << 20;
/// Overlayfs supports 500 layers. Two are kept in reserve for layers that are not part of the image.
const LAYERS_MAX: usize = 498;

/// The `Accept` header for manifests.
pub(crate) const ACCEPTED_MEDIA_TYPES: &str = "application/vnd.oci.image.index.v1+json, \
                                   application/vnd.docker.distribution.manifest.list.v2+json, \
                                   application/vnd.oci.image.manifest.v1+json, \
                                   application/vnd.docker.distribution.manifest.v2+json";

/// An OCI content descriptor.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Descriptor {
    pub(crate) media_type: String,
    pub(crate) digest: String,
    pub(crate) size: u64,
    pub(crate) urls: Vec<String>,
    platform: Option<Platform>,
    pub(crate) annotations: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct Platform {
    os: String,
    architecture: String,
    variant: Option<String>,
}

/// The manifest of one platform.
#[derive(Debug)]
pub(crate) struct Manifest {
    pub(crate) config: Descriptor,
    /// Lowest first.
    pub(crate) layers: Vec<Descriptor>,
}

#[derive(Debug)]
pub(crate) enum Document {
    Manifest(Manifest),
    Index(Vec<Descriptor>),
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct RawManifest {
    schema_version: u32,
    manifests: Option<Vec<Descriptor>>,
    config: Option<Descriptor>,
    layers: Option<Vec<Descriptor>>,
}

impl Document {
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, String> {
        let raw: RawManifest = serde_json::from_slice(bytes).map_err(|error| format!("invalid manifest: {error}"))?;
        if raw.schema_version == 1 {
            return Err("Docker manifest schema 1 is not supported; push the image again with a current client".into());
        }
        if let Some(manifests) = raw.manifests {
            return Ok(Document::Index(manifests));
        }
        let (Some(config), Some(layers)) = (raw.config, raw.layers) else {
            return Err("the manifest lacks `config` or `layers`".into());
        };
        let is_image = ["docker.container.image", "oci.image.config"]
            .iter()
            .any(|kind| config.media_type.contains(kind));
        let non_layer = layers.iter().find(|layer| !is_layer(&layer.media_type));
        if let Some(kind) = (!is_image).then_some(&config).or(non_layer) {
            return Err(format!("not a container image: media type {}", kind.media_type));
        }
        if layers.is_empty() || layers.len() > LAYERS_MAX {
            return Err(format!(
                "the image has {} layers; 1 to {LAYERS_MAX} are supported",
                layers.len()
            ));
        }
        Ok(Document::Manifest(Manifest { config, layers }))
    }
}

fn is_layer(kind: &str) -> bool {
    kind.is_empty() || kind.contains("rootfs") || kind.contains("image.layer")
}

/// Selects the index entry for this machine's platform.
pub(crate) fn select_platform(manifests: &[Descriptor]) -> Result<&Descriptor, String> {
    let native = architecture();
    let platforms = manifests
        .iter()
        .filter_map(|entry| Some((entry, entry.platform.as_ref()?)));
    // Attestations have the platform `unknown`.
    let platforms: Vec<_> = platforms.filter(|(_, platform)| platform.os != "unknown").collect();
    let compatible = platforms.iter().filter(|(_, platform)| {
        platform.os == "linux"
            && platform.architecture == native
            && is_supported_variant(native, platform.variant.as_deref())
    });
    // For arm choose the newest supported variant; otherwise the baseline, which every CPU runs.
    let best = match native {
        "arm" => compatible.max_by_key(|(_, platform)| platform.variant.clone()),
        _ => compatible.min_by_key(|(_, platform)| platform.variant.clone()),
    };
    match (best, manifests) {
        (Some((entry, _)), _) => Ok(entry),
        // A single entry without a platform.
        (None, [only]) if only.platform.is_none() => Ok(only),
        _ => {
            let available: Vec<_> = platforms
                .iter()
                .map(|(_, platform)| format!("{}/{}", platform.os, platform.architecture))
                .collect();
            Err(format!(
                "the image is built for {}, not for linux/{native}",
                available.join(", ")
            ))
        }
    }
}

fn is_supported_variant(architecture: &str, variant: Option<&str>) -> bool {
    match (architecture, variant) {
        ("arm", Some(variant)) => variant <= "v7",
        _ => true,
    }
}

/// Returns the OCI name of this machine's architecture.
pub fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "x86" => "386",
        "powerpc64" => "ppc64le",
        "loongarch64" => "loong64",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn index(entries: &[&str]) -> Vec<Descriptor> {
        let entry = |(at, platform): (usize, &&str)| {
            let parts: Vec<_> = platform.split('/').collect();
            Descriptor {
                size: at as u64,
                platform: Some(Platform {
                    os: parts[0].into(),
                    architecture: parts[1].into(),
                    variant: parts.get(2).map(|variant| (*variant).to_owned()),
                }),
                ..Descriptor::default()
            }
        };
        entries.iter().enumerate().map(entry).collect()
    }

    #[test]
    fn an_index_has_one_entry_for_this_machine() {
        let native = format!("linux/{}", architecture());
        let entries = index(&["windows/amd64", "linux/s390x", "unknown/unknown", &native, &native]);
        assert_eq!(select_platform(&entries).unwrap().size, 3);
        let error = select_platform(&index(&["linux/mips", "unknown/unknown", "windows/amd64"])).unwrap_err();
        assert_eq!(
            error,
            format!("the image is built for linux/mips, windows/amd64, not for {native}")
        );
    }

    #[test]
    fn a_non_image_manifest_is_rejected_with_its_media_type() {
        let config = r#""config": {"mediaType": "application/vnd.oci.image.config.v1+json"}"#;
        let layers = |count: usize| format!("[{}]", vec!["{}"; count].join(","));
        for (text, says) in [
            ("{", "invalid manifest"),
            ("{}", "lacks `config`"),
            (r#"{"schemaVersion": 1, "fsLayers": []}"#, "schema 1"),
            (
                r#"{"config": {"mediaType": "application/vnd.cncf.helm.config.v1+json"}, "layers": [{}]}"#,
                "not a container image: media type application/vnd.cncf.helm",
            ),
            (&format!("{{{config}, \"layers\": []}}"), "has 0 layers"),
            (&format!("{{{config}, \"layers\": {}}}", layers(501)), "has 501 layers"),
        ] {
            let error = Document::parse(text.as_bytes()).unwrap_err();
            assert!(error.contains(says), "{text}: {error}");
        }
        let text = format!("{{{config}, \"layers\": {}}}", layers(498));
        assert!(Document::parse(text.as_bytes()).is_ok());
    }
}
