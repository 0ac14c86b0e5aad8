//! Data: large folders that jobs only read. A node keeps them for the next jobs of the same user,
//! and the controller prefers nodes that have them.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::files::FileHash;

/// Most folders with data of one job.
pub const DATA_MAX: usize = 16;

/// Most folders with data in the report of a node.
pub const DATA_REPORTED_MAX: usize = 16;

/// Longest address of data, in bytes.
pub const ADDRESS_MAX: usize = 8 * 1024;

/// How the address of a folder begins that nodes have themselves.
pub(crate) const ON_NODE: &str = "node:";

/// The folder of a project in which a task finds the repositories of `hf://`, as in their cache.
#[cfg(feature = "daemon")]
pub(crate) const HUB: &str = ".gpuvine-hub";

/// The variable that keeps the libraries of Hugging Face from asking the Hub.
#[cfg(feature = "daemon")]
pub(crate) const HUB_OFFLINE: &str = "HF_HUB_OFFLINE";

/// A model of Hugging Face that a job has got as data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HubModel {
    /// `ORG/NAME`
    pub(crate) name: String,
    /// The file that the node asks the Hub about.
    pub(crate) file: String,
    /// The commit whose files the job has.
    pub(crate) commit: String,
}

/// A folder that a job only reads, as part of its [`TaskSpec`](super::task::TaskSpec).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct JobData {
    /// Names the manifest of what is in it. If it has an address, the hash of that.
    pub manifest: FileHash,
    /// Where the node downloads the only file in it, or `node:` and a folder that the node has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// Where it appears among the files of the job. Their manifest has an empty folder there.
    pub path: ByteBuf,
    /// Whether its small files are in packs. Nodes of earlier versions must not get it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub packed: bool,
}

/// A folder that a new job only reads, as clients of the local API submit it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SubmitData {
    /// The BLAKE3 hash of its manifest, in hexadecimal digits; or of its address.
    pub manifest: String,
    /// The node downloads a file from here (http or https), which is then the only one. Or
    /// `node:` and the absolute path of a folder that the node has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// Where it appears among the files of the job, in base64. They have an empty folder there.
    pub path: String,
    /// How its user has named it.
    pub named: String,
    /// Whether its manifest names packs of small files.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub packed: bool,
}

/// The name of the file at an address. `None` if that cannot be the address of a file.
pub fn name_at(address: &str) -> Option<&str> {
    let rest = address.strip_prefix("https://").or_else(|| address.strip_prefix("http://"))?;
    let (_, path) = rest.split(['?', '#']).next()?.split_once('/')?;
    let name = path.rsplit('/').next()?;
    let is_name = !matches!(name, "" | "." | "..") && name.len() <= 255;
    let is_plain = address.len() <= ADDRESS_MAX && address.bytes().all(|it| it.is_ascii_graphic());
    (is_name && is_plain).then_some(name)
}

/// The path in an address such as `node:/mnt/imagenet`. `None` if it is another kind of address.
pub(crate) fn node_folder(address: &str) -> Option<&str> {
    let is_plain = address.len() <= ADDRESS_MAX && !address.contains(char::is_control);
    address.strip_prefix(ON_NODE).filter(|path| path.starts_with('/') && is_plain)
}

impl JobData {
    /// The folder of the node that this is. Nothing is sent then: the task gets a link to it.
    pub(crate) fn node_folder(&self) -> Option<&str> {
        self.address.as_deref().and_then(node_folder)
    }
}

/// Names data in reports and requests, which all members see: the start of its manifest's hash.
/// That is too short to get the data with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DataId(pub u64);

impl DataId {
    /// Names the results of earlier jobs that are on a node. That node has them without saying so.
    pub(crate) fn of_results_on(node: super::id::NodeId) -> Self {
        FileHash(node.0).into()
    }
}

impl From<FileHash> for DataId {
    fn from(manifest: FileHash) -> Self {
        Self(manifest.0.first_chunk().map_or(0, |start| u64::from_be_bytes(*start)))
    }
}

/// An address without the parts that may be keys: a user with a password, and what follows a `?`.
#[cfg(feature = "daemon")]
pub(crate) fn without_keys(address: &str) -> String {
    let address = address.split(['?', '#']).next().unwrap_or_default();
    let Some((scheme, rest)) = address.split_once("://") else { return address.to_owned() };
    // A password may have a slash, although that makes the address invalid.
    let is_login = |(login, _): &(&str, _)| !login.contains('/') || login.contains(':');
    format!("{scheme}://{}", rest.rsplit_once('@').filter(is_login).map_or(rest, |(_, rest)| rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_of_files_have_a_name() {
        let name = |address| name_at(address);
        assert_eq!(name("https://example.com/sets/a.tar.gz?key=1/2#x"), Some("a.tar.gz"));
        assert_eq!(name("http://127.0.0.1:8000/a"), Some("a"));
        for address in
            ["https://example.com", "https://example.com/", "http://x/..", "http://x/a b"]
        {
            assert_eq!(name(address), None, "{address}");
        }
        for address in ["file:///etc/passwd", "ftp://example.com/a", "-o", "http://x/a\n"] {
            assert_eq!(name(address), None, "{address}");
        }
    }
}
