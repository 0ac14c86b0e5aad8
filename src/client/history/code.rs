//! Whether a job has the same code as the job that it repeats.

use std::ffi::OsString;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::{Submission, is_lasting_file};
use crate::api::messages;
use crate::content::hash;
use crate::model::cbor;
use crate::model::files::{Entry, FileHash, Kind};
use crate::model::text::printable_bytes;

/// Hashes of what a job runs.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Fingerprint {
    /// `None` if the job gets no files.
    project: Option<FileHash>,
    /// A script for Slurm, or one from outside of the project, is a part of the command.
    command: Option<FileHash>,
    job_file: Option<FileHash>,
}

impl Submission {
    /// Notes the code of the job. `files` are those of its project, without results. If the job
    /// repeats another one, this returns a sentence that says what has changed.
    pub(crate) fn note_code(&mut self, files: &[&Entry], command: &[OsString]) -> Option<String> {
        let words: Vec<&[u8]> = command.iter().map(|word| word.as_encoded_bytes()).collect();
        let job_file = self.job_file.as_ref().map(Path::new).filter(|path| is_lasting_file(path));
        self.code = Fingerprint {
            project: (!files.is_empty()).then(|| hash_of_files(files)),
            command: Some(hash(&words.join(&0))),
            job_file: job_file.and_then(|path| Some(hash(&std::fs::read(path).ok()?))),
        };
        let old = Self::read(self.repeats.as_ref()?)?;
        Some(self.code.compare(&old, files))
    }
}

impl Fingerprint {
    fn compare(&self, old: &Submission, files: &[&Entry]) -> String {
        let mut changes = Vec::new();
        if self.project != old.code.project {
            let is_newer = |nanos: i64| i128::from(nanos) / 1_000_000 >= i128::from(old.at.0);
            let newer = files.iter().filter(|file| file.modified.is_some_and(is_newer));
            changes.extend(newer.map(|file| printable_bytes(&file.path)));
            if changes.is_empty() {
                changes.push("files were added, removed or replaced".into());
            }
        }
        if self.job_file != old.code.job_file {
            changes.insert(0, "the job file".into());
        }
        if self.command != old.code.command {
            changes.insert(0, "the command or its script".into());
        }
        match (changes.is_empty(), self.project) {
            (false, _) => format!("changed since then: {}", messages::list(changes)),
            (true, Some(_)) => "the code has not changed since then".into(),
            (true, None) => "the command is the same; no files are sent or compared".into(),
        }
    }
}

/// The times of the files do not count.
fn hash_of_files(files: &[&Entry]) -> FileHash {
    let mut bytes = Vec::new();
    for file in files {
        bytes.extend_from_slice(&file.path);
        bytes.push(0);
        match &file.kind {
            Kind::File { hash, executable, .. } => {
                bytes.extend_from_slice(&hash.0);
                bytes.push(u8::from(*executable));
            }
            other => cbor::append(other, &mut bytes),
        }
    }
    hash(&bytes)
}
