//! Reads the jobs of a cluster from CSV, as spreadsheets save it, or from `sacct --parsable2`.

use std::io::Read as _;
use std::ops::Range;
use std::path::Path;
use std::time::UNIX_EPOCH;

use csv::{ReaderBuilder, StringRecord, Trim};
use gpuvine::model::saved_text::plain;
use gpuvine::model::text::{printable, shorten};
use gpuvine::model::time::Duration;

const BYTES_MAX: u64 = 1 << 30;

/// The longest job, and the longest time between the first submission and the last.
const SPAN_MAX: Duration = Duration::from_hours(10 * 366 * 24);

/// The names that each column can have, the best first.
const SUBMITTED: &[&str] = &["submit_s", "eligible", "submit"];
const RUNS: &[&str] = &["duration_s", "elapsedraw", "elapsed"];
const GPUS: &[&str] = &["gpus", "alloctres", "reqtres", "allocgres", "reqgres"];
const USER: &[&str] =
    &["user", "username", "user_name", "user name", "owner", "login", "uid", "userid", "user_id"];

/// The user of all jobs in a file without users.
pub(super) const NO_USER: &str = "all";

/// The numbers with which spreadsheets store the days of this century.
const DAY_NUMBERS: Range<u64> = 36_526..73_051;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Job {
    pub(super) line: u64,
    pub(super) user: String,
    /// Counted from the first submission.
    pub(super) submitted: Duration,
    pub(super) runs: Duration,
    /// On all nodes together.
    pub(super) gpus: u32,
    pub(super) nodes: u32,
    pub(super) limit: Option<Duration>,
    pub(super) is_preemptible: bool,
    /// Set if it has `--share` without a size: the memory that it takes of its GPU.
    pub(super) shared_mib: Option<u32>,
    /// How long it has waited in its cluster.
    pub(super) waited: Option<Duration>,
}

impl Job {
    pub(super) const fn gpus_per_node(&self) -> u32 {
        self.gpus.div_ceil(self.nodes)
    }
}

/// The jobs in the order of submission, and how many others have not run on GPUs.
pub(super) fn read(path: &Path) -> Result<(Vec<Job>, usize), String> {
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path).and_then(|it| it.take(BYTES_MAX).read_to_end(&mut bytes));
    match read.map_err(|error| format!("cannot read it: {error}"))? as u64 {
        BYTES_MAX => Err("it has more than 1 GiB: take a shorter period".into()),
        _ => parse(&bytes),
    }
}

pub(super) fn parse(bytes: &[u8]) -> Result<(Vec<Job>, usize), String> {
    if [&b"PK\x03\x04"[..], b"\x1f\x8b", b"\xd0\xcf"].iter().any(|it| bytes.starts_with(it)) {
        return Err("it is a workbook or an archive: save it as CSV, or unpack it".into());
    }
    // Spreadsheets on Windows save names in Latin-1.
    let latin = |bytes: &[u8]| bytes.iter().copied().map(char::from).collect();
    let text = String::from_utf8(plain(bytes)).unwrap_or_else(|it| latin(it.as_bytes()));
    let is_row = |line: &str| line.contains(char::is_alphanumeric) && !line.starts_with('#');
    let mut lines = (1..).zip(text.lines()).filter(|(_, it)| is_row(it) && !it.starts_with("sep="));
    // A spreadsheet may have a title above its header.
    let is_header =
        |line: &str| [SUBMITTED, GPUS].iter().all(|names| names.iter().any(|it| line.contains(it)));
    let header = lines.clone().take(20).find(|(_, it)| is_header(&it.to_lowercase()));
    let (first, header) = header.or_else(|| lines.next()).ok_or("it is empty")?;
    let count = |delimiter: &u8| header.matches(char::from(*delimiter)).count();
    let delimiter = b"|\t;,".iter().copied().max_by_key(count).unwrap_or(b',');
    let mut reader = ReaderBuilder::new();
    reader.delimiter(delimiter).quoting(delimiter != b'|').trim(Trim::All);
    let mut reader = reader.has_headers(false).flexible(true).from_reader(text.as_bytes());
    let (mut names, mut jobs, mut left_out) = (Vec::new(), Vec::new(), 0);
    for cells in reader.records() {
        let cells = cells.map_err(|error| error.to_string())?;
        // The position of a record is before the empty lines that precede it.
        let empty = |at: u64| text.bytes().skip(at as usize).take_while(|it| *it == b'\n').count();
        let line = cells.position().map_or(0, |at| at.line() + empty(at.byte()) as u64);
        let at_line = |why: String| format!("line {line}: {why}");
        let has_error = cells.len() > 1 && is_formula_error(&cells[0]);
        if line < first || !has_error && !is_row(cells.as_slice()) {
            continue;
        }
        if names.is_empty() {
            names = columns(&cells).map_err(at_line)?;
        }
        let row = Row { names: &names, cells: &cells, delimiter };
        if !row.is_header() && !row.is_step() {
            match row.job().map_err(at_line)? {
                Some(job) => jobs.push(Job { line, ..job }),
                None => left_out += 1,
            }
        }
    }
    Ok((from_zero(jobs)?, left_out))
}

/// Whether a spreadsheet has saved `#DIV/0!`, `#N/A`, `###` or the like in place of a value.
fn is_formula_error(cell: &str) -> bool {
    let Some(name) = cell.strip_prefix('#') else { return false };
    let is_plain = |letter: char| letter.is_lowercase() || letter == ' ';
    name.starts_with(|first: char| first.is_uppercase() || "#¡¿".contains(first))
        && !name.contains(is_plain)
}

fn from_zero(mut jobs: Vec<Job>) -> Result<Vec<Job>, String> {
    jobs.sort_by_key(|job| job.submitted);
    let Job { submitted: zero, line, .. } =
        *jobs.first().ok_or("it has no job that ran on GPUs")?;
    let is_day = |job: &Job| {
        DAY_NUMBERS.contains(&job.submitted.as_secs())
            && (job.submitted - zero).as_secs() <= SPAN_MAX.as_secs() / 86_400
    };
    if jobs.len() > 1 && jobs.iter().all(is_day) {
        return Err(format!(
            "line {line}: {} looks like a spreadsheet's day number; format the column as \
             2026-09-01 08:00:00, or as seconds from 0",
            zero.as_secs_f64()
        ));
    }
    for job in &mut jobs {
        job.submitted -= zero;
        if job.submitted.max(job.runs) > SPAN_MAX {
            return Err(format!(
                "line {}: it ends over 10 years after line {line} begins; times must be in seconds",
                job.line
            ));
        }
    }
    Ok(jobs)
}

fn columns(header: &StringRecord) -> Result<Vec<String>, String> {
    let names: Vec<String> = header.iter().map(str::to_lowercase).collect();
    let has = |name: &&str| names.iter().any(|it| it == name);
    let has_both_ends = ["start", "end"].iter().all(has);
    for (known, in_sacct) in [(SUBMITTED, "Submit"), (RUNS, "Elapsed"), (GPUS, "AllocTRES")] {
        if !(known.iter().any(has) || known == RUNS && has_both_ends) {
            return Err(format!(
                "no column is named {}, or {in_sacct} as in sacct; see --help",
                known[0]
            ));
        }
    }
    Ok(names)
}

struct Row<'a> {
    names: &'a [String],
    cells: &'a StringRecord,
    delimiter: u8,
}

impl Row<'_> {
    /// Files that were joined repeat it.
    fn is_header(&self) -> bool {
        self.cells.iter().zip(self.names).all(|(cell, name)| cell.to_lowercase() == *name)
    }

    fn is_step(&self) -> bool {
        self.cell(&["jobid", "jobidraw"]).is_some_and(|(_, id)| id.contains('.'))
    }

    /// The first of these columns that has a value.
    fn cell(&self, known: &[&'static str]) -> Option<(&'static str, &str)> {
        known.iter().find_map(|name| {
            let cell = self.cells.get(self.names.iter().position(|it| it == name)?)?;
            (!["", "None", "Unknown"].contains(&cell)).then_some((*name, cell))
        })
    }

    fn value<T>(
        &self,
        known: &[&'static str],
        expected: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<T>, String> {
        let Some((name, cell)) = self.cell(known) else { return Ok(None) };
        let wrong = || format!("{name} is `{}`; write {expected}", shorten(printable(cell), 40));
        parse(cell).map(Some).ok_or_else(wrong)
    }

    /// `None` if it has not run on GPUs.
    fn job(&self) -> Result<Option<Job>, String> {
        let named = self.names.iter().rposition(|it| !it.is_empty()).map_or(0, |last| last + 1);
        let cells = self.cells.len();
        if cells < named || self.cells.iter().skip(self.names.len()).any(|it| !it.is_empty()) {
            return Err(format!("it has {cells} cells, but there are {named} columns"));
        }
        if self.cell(USER).is_some_and(|(_, user)| user.contains('\n')) {
            return Err("a quote is not closed".into());
        }
        let mut needed = [SUBMITTED[0], RUNS[0], GPUS[0]].into_iter();
        if let Some(name) =
            needed.find(|it| self.names.iter().any(|name| name == it) && self.cell(&[it]).is_none())
        {
            return Err(format!("{name} has no value"));
        }
        let time = |known| {
            self.value(known, "seconds, or a time such as 2026-09-01T08:00:00", |it| {
                self.seconds(it).or_else(|| date(it))
            })
        };
        let (submitted, start, end) = (time(SUBMITTED)?, time(&["start"])?, time(&["end"])?);
        let submitted = submitted.ok_or("the time of its submission is missing")?;
        let runs = self.value(RUNS, "seconds, or a duration such as 1-02:30:00", |it| {
            self.seconds(it).or_else(|| elapsed(it))
        })?;
        if let Some(("elapsed", cell)) = self.cell(RUNS)
            && runs.is_some_and(|runs| !runs.is_zero() && runs.as_secs() == 0)
        {
            return Err(format!(
                "elapsed is `{cell}`, which looks like days; format it as [h]:mm:ss"
            ));
        }
        let runs = runs.or_else(|| end?.checked_sub(start?)).unwrap_or_default();
        let gpus = self.value(GPUS, "a whole number", |it| self.gpus(it))?.unwrap_or(0);
        let in_minutes = || self.seconds(self.cell(&["timelimitraw"])?.1)?.checked_mul(60);
        let user =
            self.value(USER, "a name", |it| (!is_formula_error(it)).then(|| printable(it)))?;
        let job = Job {
            user: shorten(user.unwrap_or_else(|| NO_USER.into()), 64),
            limit: self.cell(&["timelimit"]).and_then(|it| elapsed(it.1)).or_else(in_minutes),
            waited: start.map(|start| start.saturating_sub(submitted)),
            submitted,
            runs,
            gpus,
            ..Job::default()
        };
        Ok((gpus > 0 && !runs.is_zero()).then_some(job))
    }

    /// Where cells are separated by `;`, a comma begins the decimals, and dots group thousands.
    fn number(&self, text: &str) -> Option<f64> {
        let text = text.replace([' ', '\u{a0}', '\u{202f}', '\''], "");
        let (thousands, decimals) = if self.delimiter == b';' { ('.', ',') } else { (',', '.') };
        let mut groups = text.split(decimals).next()?.split(thousands);
        let is_grouped = groups.next().is_some_and(|it| it.len() <= 3 && it != "0")
            && groups.all(|it| it.len() == 3);
        let text = if is_grouped { text.replace(thousands, "") } else { text };
        text.replace(',', ".").parse().ok()
    }

    fn seconds(&self, text: &str) -> Option<Duration> {
        Duration::try_from_secs_f64(self.number(text)?).ok()
    }

    /// A number, or resources as in `cpu=8,gres/gpu:a100=2,gres/gpu=2` or `gpu:a100:2`.
    fn gpus(&self, text: &str) -> Option<u32> {
        if !text.contains(['=', ':']) {
            let number = self.number(text)?;
            return (f64::from(number as u32) == number).then_some(number as u32);
        }
        let mut of_models = 0_u32;
        for (name, count) in text.split(',').filter_map(|it| it.rsplit_once(['=', ':'])) {
            match name.trim_start_matches("gres/") {
                "gpu" => return count.parse().ok(),
                name if name.starts_with("gpu:") => {
                    of_models = of_models.checked_add(count.parse().ok()?)?;
                }
                _ => {}
            }
        }
        Some(of_models)
    }
}

/// Spreadsheets drop the seconds.
fn date(text: &str) -> Option<Duration> {
    let parse = humantime::parse_rfc3339_weak;
    parse(text).or_else(|_| parse(&format!("{text}:00"))).ok()?.duration_since(UNIX_EPOCH).ok()
}

/// `[DAYS-][HOURS:]MINUTES:SECONDS`
fn elapsed(text: &str) -> Option<Duration> {
    let (days, clock) = text.split_once('-').unwrap_or(("0", text));
    let number = |text: &str| text.parse::<u32>().ok().map(u64::from);
    let secs = match clock.split(':').map(number).collect::<Option<Vec<_>>>()?[..] {
        [minutes, secs] => minutes * 60 + secs,
        [hours, minutes, secs] => (hours * 60 + minutes) * 60 + secs,
        _ => return None,
    };
    Some(Duration::from_secs(number(days)? * 86_400 + secs))
}
