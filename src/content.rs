//! The files that travel with jobs: where their contents are stored, and how they get from one
//! machine to another.
//!
//! A job names a manifest by its hash, and the manifest names the content of each file. So a
//! content is stored and sent once, whichever jobs and folders it is in. The end that needs files
//! asks ([`Fetch`]), the end that has them answers ([`Serve`]). `gpuvine run` answers its daemon
//! from the user's folder, and a home answers executors from its [`Store`], in the same way.

mod appendix;
mod begun;
mod carried;
mod checked;
pub(crate) mod checkpoint;
mod checksums;
mod chunks;
mod clones;
mod collect;
mod copy;
mod destination;
mod downloads;
pub(crate) mod edits;
mod fetch;
mod hashing;
mod incoming;
mod inherit;
mod link;
mod listing;
mod overlay;
mod pack;
mod parallel;
mod private_folders;
pub(crate) mod ranks;
mod recent;
mod selection;
mod sender;
mod serve;
pub(crate) mod sqlite;
mod store;
mod sweep;
#[cfg(test)]
mod tests;
mod unpack;
mod user_links;
mod verify;
mod whole;

use bytesize::ByteSize;

pub(crate) use self::appendix::{Appendix, RankReport};
pub(crate) use self::carried::Latest;
pub(crate) use self::checksums::Checksums;
pub(crate) use self::collect::{CollectError, LEFT_OUT_MAX, NOT_A_FILE, Source};
pub(crate) use self::copy::{CopyError, CopyOwner, with_results};
pub(crate) use self::destination::{Destination, Difference, Guard, Receipt};
pub(crate) use self::downloads::{DownloadedCopy, FileVersion};
pub(crate) use self::fetch::{Fetch, FetchError, ask, found, in_time, while_wanted};
pub(crate) use self::hashing::hash_start;
pub(crate) use self::inherit::{Clash, Inherited, Merge};
pub(crate) use self::listing::Listing;
pub(crate) use self::overlay::{Overlay, later_edits};
pub(crate) use self::pack::{INDEX_MAX, ITEMS_MAX, Index, Item, PACK, Packed, packed_bytes};
pub(crate) use self::parallel::{map_each, map_parallel};
pub(crate) use self::private_folders::PrivateFolders;
pub(crate) use self::selection::{DUCKDB_LOG, Selection, side_files};
pub(crate) use self::serve::{Contents, Open, Opened, Request, Serve, opener};
pub(crate) use self::store::Store;
pub(crate) use self::user_links::{may_follow, may_write};
pub(crate) use self::whole::{Writers, has_writer};
use crate::model::files::FileHash;
pub(crate) use crate::model::files::hash_file;
use crate::model::time::Duration;
use crate::wire::stream::{Duplex, TaskStream, impatient};

/// How long the other end of a transfer may take nothing, or say nothing when it is its turn. A
/// dead connection is noticed earlier.
const SILENT_MAX: Duration = Duration::from_mins(1);

/// A stream for files, which fails if the other end takes nothing any more.
pub(crate) fn stream(stream: impl Duplex + 'static) -> TaskStream {
    impatient(stream, SILENT_MAX)
}

/// How fast a transfer is and how long it may still take, for people. Empty at its beginning.
pub(crate) fn rate_and_rest(done: u64, left: u64, time: Duration) -> String {
    let rate = (done as f64 / time.as_secs_f64().max(0.001)) as u64;
    let Some(secs) = left.checked_div(rate) else { return String::new() };
    let rest = Duration::from_secs(if secs < 120 { secs + 1 } else { secs / 60 * 60 });
    let (rate, rest) = (ByteSize(rate).display().si(), humantime::format_duration(rest));
    format!(", {rate}/s, about {rest} left")
}

/// The hash of a content that is in memory.
pub(crate) fn hash(content: &[u8]) -> FileHash {
    FileHash(blake3::hash(content).into())
}
