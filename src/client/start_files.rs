//! Decides which files a job starts with.
//!
//! A path of a job has one source: the project, `--data`, the results of an earlier job, or a
//! shared path. [`StartFiles::of`] refuses a job in which two sources claim one path. Nothing is
//! sent without a [`StartFiles`]. This module does no I/O.

use std::collections::BTreeSet;
use std::path::Path;

use super::Error;
use super::job::JobOptions;
use super::links::Links;
use super::project::data::Data;
use super::project::{Additions, Earlier, EarlierJobs, Inherited, Patterns, Project, Role};
use crate::api::Results;
use crate::content::Selection;
use crate::model::files::is_in_or_at;
use crate::model::id::JobId;
use crate::model::order::Order as _;
use crate::model::pipeline::SharedPath;
use crate::model::shell_command::ShellCommand;
use crate::model::text::{escape_glob, printable};
use crate::model::time::WallTime;

/// The sources of a job's files, which do not contradict each other.
#[derive(Debug)]
pub(crate) struct StartFiles {
    named: Named,
    /// The files in the job's own `--out` paths.
    earlier: Option<Earlier>,
    /// The files in the `--out` paths of the jobs that it waits for.
    inherited: Option<Inherited>,
    /// The jobs that it waits for, and whose results it gets from their nodes.
    awaited: BTreeSet<String>,
    /// The same for jobs without `--out`. Its node says if it does not get their files.
    awaited_unnamed: BTreeSet<String>,
    present: Option<PresentVersion>,
}

/// What the options of a job name, and what was inferred for it.
#[derive(Debug, Default)]
pub(super) struct Named {
    pub(super) project: Option<Project>,
    pub(super) data: Vec<Data>,
    pub(super) results: Option<Results>,
    pub(super) shared: Vec<Wish>,
    pub(super) additions: Additions,
    /// Whether gpuvine has chosen the results, and not the user.
    pub(super) infers_results: bool,
}

impl Named {
    /// Where the job has its data.
    pub(super) fn places(&self) -> Vec<&Path> {
        self.data.iter().map(|data| data.at.as_path()).collect()
    }

    /// Which earlier results the job gets.
    pub(super) fn earlier(&self, options: &JobOptions) -> Option<Earlier> {
        let folder = self.project.as_ref().map_or_else(|| Path::new(""), |project| &project.folder);
        let patterns = &self.results.as_ref()?.wanted.patterns;
        let mut earlier =
            Earlier::new(patterns, folder, options.fresh, options.results_bytes_max())?;
        earlier.is_inferred = self.infers_results;
        earlier.named.clone_from(&self.additions.inputs);
        Some(earlier)
    }
}

/// A path of the project that a job should share.
#[derive(Clone, Debug)]
pub(crate) struct Wish {
    pub(super) path: String,
    pub(super) is_folder: bool,
    /// Whether `--out-shared` names it.
    pub(super) is_named: bool,
}

/// What other jobs mean for the files of a new one.
#[derive(Debug, Default)]
pub(super) struct Others {
    /// The jobs that it waits for, directly or not, and the paths that those share.
    pub(super) stages: Vec<EarlierStage>,
    /// The ids of the paths that this machine shares in this project.
    pub(super) records: BTreeSet<JobId>,
    /// Set if the job replaces a version of a service, whose data it has to continue.
    pub(super) present: Option<PresentVersion>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct EarlierStage {
    /// The job that a user would name in `--after`.
    pub(super) job: String,
    /// The ids of that job and of the paths that it has shared.
    pub(super) ids: Vec<String>,
    /// Its `--out` and its `--data`, as patterns from the top of the project.
    pub(super) results: Vec<String>,
    pub(super) data: Vec<String>,
    /// Whether gpuvine has chosen that `--out`.
    pub(super) is_inferred: bool,
    /// Whether it has no `--out`, so that all that it writes is passed on.
    pub(super) is_unnamed: bool,
    /// Whether the user's folder has its results.
    pub(super) is_here: bool,
    /// Whether they will come there without a further command.
    pub(super) is_coming: bool,
    /// Whether the index of the project has those of its results that are here.
    pub(super) is_indexed: bool,
    /// No result of it has an earlier time of change on this machine.
    pub(super) submitted: Option<WallTime>,
}

#[derive(Clone, Debug)]
pub(super) struct PresentVersion {
    pub(super) name: String,
    /// The project from which it was started.
    pub(super) root: String,
    pub(super) shared: Vec<SharedPath>,
}

/// A path, as a pattern from the top of the project, and what wants to supply it.
struct Claim<'a> {
    pattern: String,
    source: Source<'a>,
}

#[derive(Clone, Copy)]
enum Source<'a> {
    /// The project, at the folder in which the command starts.
    Code,
    Data(&'a Data),
    /// The job's own `--out`, as it was typed.
    Out(&'a str),
    Shared(&'a Wish),
    /// An earlier job whose results are not in the user's folder yet.
    Stage(&'a EarlierStage),
}

impl StartFiles {
    pub(super) fn of(
        mut named: Named,
        options: &JobOptions,
        others: Others,
        links: &Links,
    ) -> Result<Self, Error> {
        named.shared = outermost(named.shared);
        named.additions.links = named.data.iter().filter_map(Data::linked).collect();
        let Others { stages, records, present } = others;
        let mut claims = claims(&named, &named.shared);
        let folder = named.project.as_ref().map_or_else(|| Path::new(""), |it| &it.folder);
        for stage in stages.iter().filter(|stage| !stage.is_here) {
            // A job with `--out .` may write anything. The executor sees what it has written.
            let specific = stage.results.iter().filter(|it| !contains(it, &pattern_of(folder)));
            let source = Source::Stage(stage);
            claims.extend(specific.map(|pattern| Claim { pattern: pattern.clone(), source }));
        }
        check(&claims, links)?;
        let max = options.results_bytes_max();
        let results = named.results.as_ref();
        let earlier = named.earlier(options);
        if let Some((results, earlier)) = results.zip(earlier.as_ref())
            && options.fresh
            && named.project.is_some()
            && earlier.includes_code
        {
            let named = printable(&results.named.join(", "));
            let told =
                format!("--fresh: `--out {named}` also means your code, which the job needs");
            return Err(Error::usage(told).hint("name the results, for example --out runs"));
        }
        let mut patterns = Patterns::default();
        for stage in &stages {
            let kind = if stage.is_inferred { &mut patterns.inferred } else { &mut patterns.typed };
            kind.extend(&stage.results);
        }
        let since = stages.iter().filter_map(|it| it.submitted).min();
        let inherited = since.and_then(|since| {
            let ids = stages.iter().flat_map(|stage| stage.ids.clone()).collect();
            let is_indexed =
                stages.iter().all(|stage| stage.is_indexed || stage.results.is_empty());
            Inherited::new(&patterns, folder, EarlierJobs { ids, is_indexed, since }, max)
        });
        let mut awaited = BTreeSet::new();
        let mut awaited_unnamed = BTreeSet::new();
        for stage in stages.iter().filter(|stage| !stage.is_here) {
            if !stage.results.is_empty() {
                awaited.insert(stage.job.clone());
            } else if stage.is_unnamed {
                awaited_unnamed.insert(stage.job.clone());
            }
        }
        let earlier =
            earlier.map(|earlier| earlier.for_command(&options.command, named.project.as_ref()));
        let this = Self { named, earlier, inherited, awaited, awaited_unnamed, present };
        this.check_continues(|present| {
            records.contains(&present.id) && this.shared().iter().any(|it| it.path == present.path)
        })?;
        Ok(this)
    }

    /// Says where the results of the job will differ from those of a local run.
    pub(super) fn warnings(&self, links: &Links) -> impl Iterator<Item = String> {
        let results = self.results().and_then(|it| Selection::new(&it.wanted.patterns).ok());
        let results = if self.named.infers_results { None } else { results };
        let is_among_results = move |data: &&Data| {
            let place = data.at.as_os_str().as_encoded_bytes();
            data.is_in_project
                && data.role == Role::Data
                && results.as_ref().is_some_and(|results| results.reaches(place))
        };
        let in_data = self.data().iter().filter(is_among_results).map(|data| {
            format!(
                "what the job writes into {} will not be downloaded, because --data names it",
                data.named
            )
        });
        let linked = links.in_project.iter().map(|(path, target)| {
            format!(
                "{path} leads to {0} here, but the job gets its own copy of each; to keep them \
                 together, name {0} as the result",
                target.display()
            )
        });
        in_data.chain(linked)
    }

    pub(crate) const fn project(&self) -> Option<&Project> {
        self.named.project.as_ref()
    }

    pub(super) fn data(&self) -> &[Data] {
        &self.named.data
    }

    /// Where the job has its data.
    pub(super) fn places(&self) -> Vec<&Path> {
        self.named.places()
    }

    pub(super) const fn additions(&self) -> &Additions {
        &self.named.additions
    }

    /// Whether the job gets a path of the project as data, or as an addition.
    pub(super) fn supplies(&self, path: &Path) -> bool {
        self.additions().includes(path.as_os_str().as_encoded_bytes())
            || self
                .data()
                .iter()
                .any(|data| path.starts_with(data.link.as_ref().unwrap_or(&data.at)))
    }

    pub(crate) const fn infers_results(&self) -> bool {
        self.named.infers_results
    }

    pub(crate) const fn results(&self) -> Option<&Results> {
        self.named.results.as_ref()
    }

    pub(crate) const fn earlier(&self) -> Option<&Earlier> {
        self.earlier.as_ref()
    }

    pub(super) const fn inherited(&self) -> Option<&Inherited> {
        self.inherited.as_ref()
    }

    pub(crate) fn inherits_from_node(&self, job: &str) -> bool {
        self.awaited.contains(job)
    }

    pub(crate) fn inherits_all_files_of(&self, job: &str) -> bool {
        self.awaited_unnamed.contains(job)
    }

    /// The paths of `--out-shared`.
    pub(crate) fn shared(&self) -> &[Wish] {
        &self.named.shared
    }

    /// All paths that the job shares, with those that were found among its results.
    pub(super) fn shared_with(&self, mut found: Vec<Wish>) -> Result<Vec<Wish>, Error> {
        found.extend_from_slice(self.shared());
        let all = outermost(found);
        check(&claims(&self.named, &all), &Links::default())?;
        Ok(all)
    }

    /// Whether the present version of the job's service keeps its data in this path.
    pub(super) fn continues(&self, id: JobId) -> bool {
        self.present.iter().flat_map(|it| &it.shared).any(|shared| shared.id == id)
    }

    /// Refuses a new version of a service unless it shares each path of the present one.
    pub(super) fn check_continues(
        &self,
        shares: impl Fn(&SharedPath) -> bool,
    ) -> Result<(), Error> {
        let Some(PresentVersion { name, root, shared }) = &self.present else { return Ok(()) };
        let Some(lost) = shared.iter().find(|it| !shares(it)) else { return Ok(()) };
        let (path, node, root) =
            (printable(&lost.path), printable(&lost.node_name), printable(root));
        let told = format!(
            "{name} keeps its data in {path} on {node}, and this version would start without that data"
        );
        let option = ShellCommand::new("--out-shared").arg(&lost.path);
        Err(Error::usage(told)
            .hint(format!(
                "to continue with it, update {name} from the machine that started it, in {root}, \
                 with {option} and options that fit {node}"
            ))
            .hint(format!("to move it, first bring it there: gpuvine services stop {name}"))
            .hint("to start without it, add --fresh"))
    }
}

fn pattern_of(path: &Path) -> String {
    escape_glob(&path.to_string_lossy())
}

/// Whether one pattern is the other, or begins with it.
fn contains(outer: &str, inner: &str) -> bool {
    Path::new(inner).starts_with(outer)
}

/// What the options of a job claim, if it shares these paths.
fn claims<'a>(named: &'a Named, shared: &'a [Wish]) -> Vec<Claim<'a>> {
    let code = named.project.iter().map(|it| (pattern_of(&it.folder), Source::Code));
    let data = named.data.iter();
    let data =
        data.map(|data| (pattern_of(data.link.as_ref().unwrap_or(&data.at)), Source::Data(data)));
    let results = named.results.iter().flat_map(|it| it.wanted.patterns.iter().zip(&it.named));
    let results = results.map(|(pattern, typed)| (pattern.clone(), Source::Out(typed)));
    let shared = shared.iter().map(|it| (escape_glob(&it.path), Source::Shared(it)));
    let all = code.chain(data).chain(results).chain(shared);
    all.map(|(pattern, source)| Claim { pattern, source }).collect()
}

fn check(claims: &[Claim<'_>], links: &Links) -> Result<(), Error> {
    // Each conflict involves the code or data. Those are few, and the stages can be thousands.
    let is_fixed = |claim: &Claim<'_>| matches!(claim.source, Source::Code | Source::Data(_));
    for (at, first) in claims.iter().enumerate().filter(|(_, claim)| is_fixed(claim)) {
        if let Some(error) = claims[at + 1..].iter().find_map(|later| conflict(first, later, links))
        {
            return Err(error);
        }
    }
    Ok(())
}

/// Why two claims cannot both hold. They are in the order of [`Source`].
fn conflict(first: &Claim<'_>, later: &Claim<'_>, links: &Links) -> Option<Error> {
    let is_inside = contains(&first.pattern, &later.pattern);
    let is_around = contains(&later.pattern, &first.pattern);
    let cannot_share = |wish: &Wish, why: &str| {
        let told = format!("jobs cannot share ./{}: {why}", printable(&wish.path));
        (told, "name only the results, for example --out-shared runs".to_owned())
    };
    let (told, hint) = match (first.source, later.source) {
        _ if !is_inside && !is_around && !are_linked(first, later, links) => return None,
        (Source::Code, Source::Shared(wish)) if is_around => {
            cannot_share(wish, "the command starts there, and each job needs its own code")
        }
        (Source::Data(other), Source::Data(data)) => {
            let (named, at) = (&data.named, printable(&data.at.to_string_lossy()));
            (
                format!(
                    "--data {named}: its place in the job, {at}/, is taken by --data {}",
                    other.named
                ),
                "if they differ, link to one in the project under another name".to_owned(),
            )
        }
        (Source::Data(_), Source::Out(typed)) if is_inside => (
            format!(
                "--out {}: --data names it too, and a job can only read its data",
                printable(typed)
            ),
            "let the job write into another directory, and name that with --out".to_owned(),
        ),
        (Source::Data(_), Source::Shared(wish)) => cannot_share(wish, "--data names a part of it"),
        // A job cannot have written into its own data.
        (Source::Data(data), Source::Stage(stage))
            if !stage.data.iter().any(|it| contains(it, &first.pattern)) =>
        {
            stale_data(data, stage)
        }
        (
            Source::Code | Source::Data(_) | Source::Out(_) | Source::Shared(_) | Source::Stage(_),
            _,
        ) => {
            return None;
        }
    };
    Some(Error::usage(told).hint(hint))
}

/// Whether data and the results of a stage are the same files, although their paths differ.
fn are_linked(first: &Claim<'_>, later: &Claim<'_>, links: &Links) -> bool {
    let (Source::Data(data), Source::Stage(_)) = (first.source, later.source) else { return false };
    links.into_data.contains(&(data.at.clone(), later.pattern.clone()))
}

/// The message and the hint for data into which an earlier job writes.
fn stale_data(data: &Data, EarlierStage { job, is_coming, .. }: &EarlierStage) -> (String, String) {
    let told = format!(
        "--data {} would send the files as they are now, but job {job} of --after writes there",
        data.named
    );
    let later = match is_coming {
        true => format!("submit it after `gpuvine wait {job}`"),
        false => format!("run `gpuvine wait {job}; gpuvine pull {job}`, and leave out --after"),
    };
    (told, format!("leave out --data, and the job starts with those results; or {later}"))
}

/// The wishes that are in no other one.
fn outermost(mut wishes: Vec<Wish>) -> Vec<Wish> {
    wishes.order_by(|one, other| Path::new(&one.path).cmp(other.path.as_ref()));
    wishes.dedup_by(|inner, outer| {
        let is_inside = is_in_or_at(inner.path.as_bytes(), outer.path.as_bytes());
        outer.is_named |= is_inside && inner.is_named;
        is_inside
    });
    wishes
}

#[cfg(test)]
mod tests;
