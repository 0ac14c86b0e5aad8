//! Turns what `docker save` writes before Docker 25 into an OCI layout.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use digest_io::IoWrapper;
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

const BLOBS: &str = "blobs/sha256";

/// The entry of an image in `manifest.json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Saved {
    config: PathBuf,
    /// Archives without compression. A repeated layer is a link to the first one.
    layers: Vec<PathBuf>,
}

/// Converts an unpacked archive with one image in place.
pub(super) fn convert(folder: &Path) -> io::Result<()> {
    let [saved]: [Saved; 1] = serde_json::from_slice(&fs::read(folder.join("manifest.json"))?)?;
    let old: Vec<_> = fs::read_dir(folder)?.collect::<io::Result<_>>()?;
    fs::create_dir_all(folder.join(BLOBS))?;
    let layers = saved.layers.iter().map(|layer| add_blob(folder, layer, "layer.v1.tar"));
    let layers: Vec<Value> = layers.collect::<io::Result<_>>()?;
    let config = add_blob(folder, &saved.config, "config.v1+json")?;
    let manifest = json!({ "schemaVersion": 2, "config": config, "layers": layers });
    fs::write(folder.join("manifest.json"), manifest.to_string())?;
    let manifest = add_blob(folder, "manifest.json".as_ref(), "manifest.v1+json")?;
    for entry in old {
        fs::remove_file(entry.path()).or_else(|_| fs::remove_dir_all(entry.path()))?;
    }
    fs::write(folder.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#)?;
    let index = json!({ "schemaVersion": 2, "manifests": [manifest] });
    fs::write(folder.join("index.json"), index.to_string())
}

/// Links a file of the archive under its digest, and returns its descriptor.
fn add_blob(folder: &Path, file: &Path, kind: &str) -> io::Result<Value> {
    let file = folder.join(file).canonicalize()?;
    let mut hasher = IoWrapper(Sha256::new());
    let size = io::copy(&mut File::open(&file)?, &mut hasher)?;
    let digest = HEXLOWER.encode(&hasher.0.finalize());
    let blob = folder.join(BLOBS).join(&digest);
    if !blob.exists() {
        fs::hard_link(file, blob)?;
    }
    let kind = format!("application/vnd.oci.image.{kind}");
    Ok(json!({ "mediaType": kind, "digest": format!("sha256:{digest}"), "size": size }))
}
