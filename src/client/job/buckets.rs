//! Refuses the URLs of buckets, which would otherwise be taken for odd names of local paths.

use super::JobOptions;
use crate::client::Error;
use crate::model::data::without_keys;
use crate::model::text::printable;

/// The kinds of URL that `--data` takes.
const DATA_SCHEMES: [&str; 3] = ["hf", "http", "https"];

const FOR_INPUT: &str = "copy the bucket to this machine first, for example with `rclone sync \
                         --checksum REMOTE:BUCKET/DIR ../DIR`, and then use --data ../DIR";

const FOR_OUTPUT: &str = "name a path in the project; a second job can upload it: gpuvine submit \
                          --after JOB --gpus 0 -- rclone copy PATH REMOTE:BUCKET/PATH";

const FOR_LOG: &str = "name a local file, and upload it after `gpuvine wait`, for example with \
                       `rclone copy`";

impl JobOptions {
    pub(super) fn check_has_no_bucket(&self) -> Result<(), Error> {
        for path in self.data.iter().map(|path| path.to_string_lossy()) {
            if !scheme(&path).is_some_and(|scheme| DATA_SCHEMES.contains(&scheme)) {
                refuse_url("--data", &path, FOR_INPUT)?;
            }
        }

        let outputs = [
            ("--out", self.out.as_slice(), FOR_OUTPUT),
            ("--out-shared", self.out_shared.as_slice(), FOR_OUTPUT),
            ("--output", self.files.output.as_slice(), FOR_LOG),
            ("--error", self.files.error.as_slice(), FOR_LOG),
        ];
        for (option, paths, hint) in outputs {
            paths.iter().try_for_each(|path| refuse_url(option, path, hint))?;
        }
        Ok(())
    }
}

/// Refuses a URL as the place on this machine to which a command downloads files.
pub(crate) fn check_destination(path: &std::path::Path) -> Result<(), Error> {
    let hint = "download to a local directory, and upload that, for example with `rclone copy`";
    refuse_url("the destination", &path.to_string_lossy(), hint)
}

fn refuse_url(option: &str, path: &str, hint: &str) -> Result<(), Error> {
    let Some(scheme) = scheme(path) else { return Ok(()) };
    let url = printable(&without_keys(path));
    Err(Error::usage(format!("{option} {url} cannot be a URL with {scheme}://")).hint(hint))
}

fn scheme(path: &str) -> Option<&str> {
    let (scheme, _) = path.split_once("://")?;
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || letter == '+';
    (!scheme.is_empty() && scheme.chars().all(is_allowed)).then_some(scheme)
}
