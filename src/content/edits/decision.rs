//! Decides what an edit may do to the file of a job. This module does no I/O.

use crate::model::edits::Version;

/// What the job has at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Present {
    Nothing,
    Folder,
    /// The file or link that the task was given.
    Unchanged,
    /// Something that the job has written, with its [`Version::content`] if that is known.
    Written(Option<Version>),
}

/// The versions of one path. `None` means that nothing is there.
#[derive(Clone, Copy, Debug)]
pub(super) struct Facts {
    /// What the user's machine has.
    pub(super) offered: Option<Version>,
    /// Whether that is a result of this job which has arrived there.
    pub(super) is_returned: bool,
    pub(super) common: Option<Version>,
    pub(super) given: Option<Version>,
    /// The user's version that was refused last. The user may have copied it into the job since.
    pub(super) refused: Option<Version>,
    pub(super) present: Present,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// The job gets the offered version.
    Apply,
    /// The offered version is no edit. It only becomes the common version.
    Record,
    /// The job keeps what it has written, and the user is told.
    Keep,
}

impl Facts {
    pub(super) fn decide(&self) -> Decision {
        let Self { offered, is_returned, common, given, refused, present } = *self;
        // The result of an earlier job arrives on the user's machine after this job has got it.
        let is_inherited = common.is_none() && offered == given;
        // Once an edit has replaced a result, only the user can have brought that result back.
        let is_returned = is_returned && present != Present::Unchanged;
        if offered == common || is_returned || is_inherited {
            return Decision::Record;
        }
        let has = |version: Option<Version>| {
            version.is_some_and(|it| present == Present::Written(Some(it.content())))
        };
        match (present, offered) {
            (Present::Unchanged, _) if offered == given => Decision::Record,
            // An earlier job has written it, and the user has not had that version.
            (Present::Unchanged, _) if common != given => Decision::Keep,
            (Present::Nothing | Present::Unchanged, _) => Decision::Apply,
            (Present::Folder, Some(Version::Folder)) => Decision::Record,
            // Only an empty folder can be removed.
            (Present::Folder, _) if given == Some(Version::Folder) => Decision::Apply,
            (Present::Folder, None) => Decision::Record,
            (Present::Written(_), Some(_)) if has(common) => Decision::Apply,
            (Present::Written(_), Some(_)) if has(offered) => Decision::Record,
            (Present::Written(_), Some(_)) if has(refused) => Decision::Apply,
            (Present::Folder | Present::Written(_), _) => Decision::Keep,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::files::FileHash;

    #[test]
    fn no_edit_destroys_a_version_that_only_the_job_has() {
        let file = |byte| Some(Version::File(FileHash([byte; 32]), 0));
        let versions = [None, Some(Version::Folder), file(1), file(2), file(3)];
        let mut replaced = 0;
        for case in 0..versions.len().pow(5) {
            let digit = |place| versions[case / versions.len().pow(place) % versions.len()];
            let [offered, common, given, refused, written] = [0, 1, 2, 3, 4].map(digit);
            let present = Present::Written(written);
            let facts = Facts { offered, is_returned: false, common, given, refused, present };
            if facts.decide() == Decision::Apply {
                replaced += 1;
                let user_has_had_it = written.is_some() && [common, refused].contains(&written);
                assert!(user_has_had_it && offered.is_some(), "{facts:?}");
            }
            assert_eq!(Facts { is_returned: true, ..facts }.decide(), Decision::Record);
        }
        assert!(replaced > 0);
    }
}
