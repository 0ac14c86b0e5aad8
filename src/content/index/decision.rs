//! Decides from contents whether a job's version of a path takes the place of the user's. Does no
//! I/O.

use crate::model::files::FileHash;

/// Which job had the last common version of a path, seen from the job whose result arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::content) enum Writer {
    Same,
    /// This job has started with the results of that job.
    Earlier,
    /// That job has started with the results of this job.
    Later,
    Unrelated,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::content) enum Decision {
    Replace,
    /// A later job has changed or deleted the result.
    Skip,
    KeepBoth,
}

/// `local` is the user's content, if there is a file. `given` has the contents that the job has
/// started with, and `common` the last common content.
pub(in crate::content) fn decide(
    local: Option<FileHash>,
    given: &[FileHash],
    common: Option<(Option<FileHash>, Writer)>,
) -> Decision {
    match (local, common) {
        (_, Some((_, Writer::Later))) => Decision::Skip,
        (None, _) => Decision::Replace,
        (Some(local), _) if given.contains(&local) => Decision::Replace,
        (_, Some((common, Writer::Same | Writer::Earlier))) if local == common => Decision::Replace,
        _ => Decision::KeepBoth,
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::{KeepBoth, Replace, Skip};
    use super::Writer::{Earlier, Later, Same, Unrelated};
    use super::*;

    #[test]
    fn only_a_content_that_the_job_has_seen_is_replaced() {
        let [given, delivered, edited] = [1, 2, 3].map(|byte| Some(FileHash([byte; 32])));
        for (local, common, expected) in [
            (None, None, Replace),
            (given, None, Replace),
            (given, Some((delivered, Unrelated)), Replace),
            (delivered, Some((delivered, Same)), Replace),
            (delivered, Some((delivered, Earlier)), Replace),
            (delivered, Some((delivered, Unrelated)), KeepBoth),
            (delivered, None, KeepBoth),
            (edited, Some((delivered, Same)), KeepBoth),
            (delivered, Some((delivered, Later)), Skip),
            (None, Some((None, Later)), Skip),
        ] {
            assert_eq!(decide(local, given.as_slice(), common), expected, "{local:?} {common:?}");
        }
    }
}
