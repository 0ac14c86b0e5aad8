//! Writes the output of several processes, so that their lines do not mix.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::path::Path;

use tokio::io::AsyncWriteExt as _;

use crate::model::stream::Output;

/// Most bytes of a line that wait for its end.
const LINE_MAX: usize = 64 * 1024;

pub(super) struct Printer {
    files: [tokio::fs::File; 2],
    /// The number of digits in a label, if lines get one.
    pub(super) label: Option<usize>,
    pub(super) waits_for_lines: bool,
    /// The beginning of the line that each output of each process is writing.
    begun: BTreeMap<(u32, usize), Vec<u8>>,
}

impl Printer {
    /// Writes to these files in `folder`, or else to the outputs of this process.
    pub(super) fn new(
        files: &[Option<String>; 2],
        folder: &Path,
        appends: bool,
    ) -> Result<Self, String> {
        let open = |at: usize| {
            let file = match &files[at] {
                Some(name) => open(&folder.join(name), appends),
                None if at == 0 => io::stdout().as_fd().try_clone_to_owned().map(File::from),
                None => io::stderr().as_fd().try_clone_to_owned().map(File::from),
            };
            let name = files[at].as_deref().unwrap_or("the output");
            file.map(tokio::fs::File::from_std)
                .map_err(|error| format!("cannot write {name}: {error}"))
        };
        Ok(Self {
            files: [open(0)?, open(1)?],
            label: None,
            waits_for_lines: true,
            begun: BTreeMap::new(),
        })
    }

    /// The digits of a label in a step with so many processes.
    pub(super) fn label_width(processes: usize) -> usize {
        processes.saturating_sub(1).to_string().len()
    }

    pub(super) async fn print(
        &mut self,
        task: u32,
        output: Output,
        bytes: &[u8],
    ) -> io::Result<()> {
        let (at, has_label) = (output as usize, self.label.is_some());
        let begun = self.begun.entry((task, at)).or_default();
        begun.extend_from_slice(bytes);
        // A progress bar never ends its line.
        let is_end = |byte: &u8| *byte == b'\n' || *byte == b'\r' && !has_label;
        let whole = match self.waits_for_lines && begun.len() <= LINE_MAX {
            true => begun.iter().rposition(is_end).map_or(0, |last| last + 1),
            false => begun.len(),
        };
        let lines: Vec<u8> = begun.drain(..whole).collect();
        self.write(task, at, lines).await
    }

    /// Writes what a process has left without the end of its line.
    pub(super) async fn finish(&mut self, task: u32) -> io::Result<()> {
        for at in [0, 1] {
            let rest = self.begun.remove(&(task, at)).unwrap_or_default();
            self.write(task, at, rest).await?;
        }
        Ok(())
    }

    async fn write(&mut self, task: u32, at: usize, mut lines: Vec<u8>) -> io::Result<()> {
        if let Some(width) = self.label {
            let label = format!("{task:width$}: ");
            let labelled = |line: &[u8]| {
                [label.as_bytes(), line.strip_suffix(b"\n").unwrap_or(line), b"\n"].concat()
            };
            lines = lines.split_inclusive(|byte| *byte == b'\n').flat_map(labelled).collect();
        }
        if lines.is_empty() {
            return Ok(());
        }
        let file = &mut self.files[at];
        let written = async { file.write_all(&lines).await.and(file.flush().await) }.await;
        written.map_err(|it| io::Error::new(it.kind(), format!("cannot write the output: {it}")))
    }
}

/// Opens a file for output. It is always written at its end, because others may share it.
pub(super) fn open(path: &Path, appends: bool) -> io::Result<File> {
    if !appends {
        File::create(path)?;
    }
    File::options().create(true).append(true).open(path)
}
