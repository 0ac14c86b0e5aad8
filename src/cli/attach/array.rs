//! Writes the output of an array to files, while its elements run.
//!
//! The daemon says which elements have output. Each is then followed like a job of its own. Short
//! elements share a task. When it has ended, one request reads the output of all, because a request
//! for each would take about as long as the element.

use std::collections::{HashSet, VecDeque};
use std::path::{Path, PathBuf};

use futures::stream::{FuturesUnordered, unfold};
use futures::{Stream, StreamExt as _, TryStreamExt as _};

use crate::api::attach::{self, Frame};
use crate::api::client::{Attached, Client, FOLLOW_AGAIN, FOLLOWED_FOR, RESTARTS_WITHIN};
use crate::api::{Code, ElementsWithOutput, JobView};
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Printer;
use crate::cli::run::output_files::{CommonFiles, OutputFiles};
use crate::cli::run::session::Session;
use crate::client::job::output::OutputOptions;
use crate::clock;
use crate::model::array::Array;
use crate::model::stream::{Offsets, Output};
use crate::signals::Signals;

/// Most elements that are followed at the same time. Each needs a stream of the daemon.
const AT_ONCE: usize = 32;

/// Elements that have written more bytes together are read one by one.
const JOINED_MAX: u64 = 1 << 20;

/// Elements to follow, and how much each has written. Several of them have ended in one task.
type Run = Vec<(u32, Offsets)>;

/// Follows an array.
pub(super) struct Follower {
    pub(super) array: JobView,
    pub(super) files: OutputOptions,
    /// Whether nobody reads the messages.
    pub(super) is_background: bool,
}

impl Follower {
    /// Returns when the array has ended and all of its output is in the files.
    pub(super) async fn run(
        &self,
        home: &Client,
        folder: Option<PathBuf>,
        printer: &Printer,
        mut signals: Signals,
    ) -> Result<Exit, Failure> {
        // The output of an element must not be mixed with that of another one.
        let common = (!self.files.are_for_each_element()).then(CommonFiles::default);
        let at_once = if common.is_some() { 1 } else { AT_ONCE };
        let text = Printer { json: false, ..*printer };
        let follow = async |run: Run| {
            if run.len() > 1 && self.copy(home, &run, common.as_ref()).await? {
                return Ok(true);
            }
            let mut is_all = true;
            for (index, _) in run {
                let (files, signals) = (self.files(index, common.as_ref()), Signals::default());
                let element = Session::new(home, folder.clone(), &text, true, files, signals);
                is_all &= element.attach(self.element(index), None).await?.1;
            }
            Ok::<bool, Failure>(is_all)
        };
        let news = self.news(home, folder.as_deref());
        tokio::pin!(news);
        let (mut known, mut next) = (HashSet::new(), VecDeque::new());
        let (mut followed, mut ended) = (FuturesUnordered::new(), None);
        let (mut is_complete, mut has_no_gap) = (true, true);
        loop {
            while followed.len() < at_once
                && let Some(run) = next.pop_front()
            {
                followed.push(follow(run));
            }
            if let Some(array) = ended.as_deref().filter(|_| followed.is_empty()) {
                if is_complete && has_no_gap {
                    home.confirm_job(array, true).await;
                }
                // Otherwise the daemon starts another follower.
                if self.is_background
                    && (is_complete && has_no_gap || !home.is_a_server_away().await)
                {
                    home.set_follower(&array.id, None).await;
                }
                printer.value(array, |_| String::new())?;
                return Ok(if is_complete { Exit::of(array) } else { Exit::Failed });
            }
            tokio::select! {
                Some(end) = followed.next() => match end {
                    Ok(is_all) => has_no_gap &= is_all,
                    Err(failure) => {
                        is_complete = false;
                        printer.error(&failure);
                    }
                },
                Some(frame) = news.next(), if ended.is_none() => match frame? {
                    // A file of all elements does not wait for one that runs for long.
                    Frame::Elements(found) if common.is_some() && !found.ended => {}
                    Frame::Elements(found) => next.extend(runs(found, &mut known)),
                    Frame::Ended(array) => ended = Some(array),
                    _ => {}
                },
                signal = signals.next() => {
                    let id = &self.array.id;
                    printer.message(&format!("array {id} continues; its files are not complete"));
                    return Ok(Exit::after_signal(signal));
                }
            }
        }
    }

    fn element(&self, index: u32) -> JobView {
        let id = format!("{}.{index}", self.array.id);
        JobView { id, array: None, ..self.array.clone() }
    }

    /// The files of one element.
    fn files(&self, index: u32, common: Option<&CommonFiles>) -> OutputFiles {
        let array = self.array.array.as_ref().and_then(|array| array.spec.parse::<Array>().ok());
        // With `sbatch`, the element with the highest index has the id of its array.
        let has_id_of_array = !self.array.details.output.is_empty()
            && array.is_some_and(|array| array.indexes.max() == index);
        let files =
            if has_id_of_array { self.files.with_id_of_array() } else { self.files.clone() };
        OutputFiles::new(files, self.is_background).in_common(common.cloned())
    }

    /// Writes the output of elements that have ended in one task. Returns false if not all of it
    /// can be read, and then writes nothing.
    async fn copy(
        &self,
        home: &Client,
        run: &[(u32, Offsets)],
        common: Option<&CommonFiles>,
    ) -> Result<bool, Failure> {
        let [(first, _), .., (last, _)] = run else { return Ok(false) };
        let Ok(stream) = home.joined_logs(&self.element(*first).id, *last).await else {
            return Ok(false);
        };
        let (mut frames, mut output) = (attach::frames(stream), [Vec::new(), Vec::new()]);
        let job = loop {
            match frames.try_next().await {
                Ok(Some(Frame::Stdout(bytes))) => output[0].extend_from_slice(&bytes),
                Ok(Some(Frame::Stderr(bytes))) => output[1].extend_from_slice(&bytes),
                Ok(Some(Frame::OutputStart(_))) => {}
                Ok(Some(Frame::Ended(job))) => break job,
                _ => return Ok(false),
            }
        };
        let mut parts = output.each_ref().map(Vec::as_slice);
        let is_complete = Output::ALL.into_iter().zip(parts).all(|(output, read)| {
            run.iter().map(|(_, written)| written.get(output)).sum::<u64>() == read.len() as u64
        });
        if !is_complete {
            return Ok(false);
        }
        for (index, written) in run {
            let mut files = self.files(*index, common);
            files.open(&JobView { id: self.element(*index).id, ..job.as_ref().clone() })?;
            for (output, left) in Output::ALL.into_iter().zip(&mut parts) {
                let (part, rest) = left.split_at(written.get(output) as usize);
                *left = rest;
                files.of(output).map_or(Ok(false), |file| file.write(part))?;
            }
        }
        Ok(true)
    }

    /// What the daemon says about the elements. After a restart, it begins again with the first.
    fn news(
        &self,
        home: &Client,
        folder: Option<&Path>,
    ) -> impl Stream<Item = Result<Frame, Failure>> {
        unfold(None, move |mut frames| async move {
            loop {
                let mut stream = match frames.take() {
                    Some(stream) => stream,
                    None => match self.connect(home, folder).await {
                        Ok(stream) => attach::frames(stream),
                        Err(failure) => return Some((Err(failure), None)),
                    },
                };
                if let Ok(Some(frame)) = stream.try_next().await {
                    return Some((Ok(frame), Some(stream)));
                }
                clock::sleep_until(Some(clock::now() + FOLLOW_AGAIN)).await;
            }
        })
    }

    async fn connect(&self, home: &Client, folder: Option<&Path>) -> Result<Attached, Failure> {
        let patience = if self.is_background { FOLLOWED_FOR } else { RESTARTS_WITHIN };
        let until = clock::now() + patience;
        loop {
            let error = match home.elements(&self.array.id).await {
                Ok(stream) => return Ok(stream),
                Err(error) => error,
            };
            if folder.is_some_and(|folder| !folder.exists()) {
                let told =
                    format!("array {} is lost: its state directory was deleted", self.array.id);
                return Err(Code::Lost.error(told).into());
            }
            // Another node may be the home until this one has taken the array back.
            if clock::now() >= until || !(self.is_background || error.is_temporary()) {
                return Err(error.into());
            }
            clock::sleep_until(Some(clock::now() + FOLLOW_AGAIN)).await;
        }
    }
}

/// What has to be followed of elements with output. The daemon may name some of them again.
fn runs(found: ElementsWithOutput, known: &mut HashSet<u32>) -> Vec<Run> {
    let ElementsWithOutput { indexes, written, .. } = found;
    let is_new: Vec<bool> = indexes.iter().map(|index| known.insert(*index)).collect();
    let total: u64 = written.iter().map(|written| written.stdout + written.stderr).sum();
    // Of those that have ended together, only the last ones may be known.
    let joined = is_new.iter().take_while(|is_new| **is_new).count();
    let joined = if total <= JOINED_MAX { joined.min(written.len()) } else { 0 };
    let all = indexes.iter().copied().zip(is_new);
    let single = all.skip(joined).filter(|(_, is_new)| *is_new);
    let single = single.map(|(index, _)| vec![(index, Offsets::default())]);
    let joined: Run = indexes.iter().copied().zip(written).take(joined).collect();
    Some(joined).filter(|joined| !joined.is_empty()).into_iter().chain(single).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_elements_are_read_together_and_none_twice() {
        let mut known = HashSet::new();
        let mut indexes_of = |indexes: &[u32], bytes: &[u64]| {
            let written = bytes.iter().map(|stdout| Offsets { stdout: *stdout, stderr: 1 });
            let (indexes, written) = (indexes.to_vec(), written.collect());
            let found = ElementsWithOutput { indexes, ended: !bytes.is_empty(), written };
            let runs = runs(found, &mut known).into_iter();
            runs.map(|run| run.iter().map(|it| it.0).collect::<Vec<_>>()).collect::<Vec<_>>()
        };
        // The last one is still running.
        assert_eq!(indexes_of(&[3], &[]), [[3]]);
        assert_eq!(indexes_of(&[0, 1, 2, 3], &[1, 0, 5, 9]), [[0, 1, 2]]);
        assert!(indexes_of(&[0, 1, 2, 3], &[1, 0, 5, 9]).is_empty());
        assert_eq!(indexes_of(&[4, 5], &[1, JOINED_MAX]), [[4], [5]]);
    }
}
