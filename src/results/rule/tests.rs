//! The rule, against a model of one path in one local directory.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

fn content(number: u8) -> FileHash {
    FileHash([number; 32])
}

fn arrived(number: Option<u8>, writer: Writer) -> Option<Arrived> {
    Some(Arrived { content: number.map(content), writer, is_unasked: true })
}

#[test]
fn the_table_of_the_manual() {
    use Verdict::{KeepBoth, SetAside, Skip, Write};

    let given = [content(1)];
    let sent = Facts { given: &given, was_sent: true, ..Facts::default() };
    let local = |number| Local::Content(content(number));
    let of =
        |writer| Facts { local: local(2), arrived: arrived(Some(2), writer), ..Facts::default() };
    for (facts, verdict, is_deleted) in [
        (Facts::default(), Write, false),
        (Facts { local: local(1), ..sent }, Write, true),
        (of(Writer::Same), Write, true),
        (of(Writer::Earlier), SetAside, false),
        (of(Writer::Later), Skip, false),
        (of(Writer::Concurrent), KeepBoth(Conflict::Unsent), false),
        (Facts { is_pulled: true, ..of(Writer::Concurrent) }, SetAside, false),
        (Facts { is_fresh: true, ..of(Writer::Earlier) }, KeepBoth(Conflict::Unsent), false),
        (Facts { is_cut: true, ..of(Writer::Earlier) }, KeepBoth(Conflict::Cut), false),
        (Facts { local: local(3), ..of(Writer::Earlier) }, KeepBoth(Conflict::Unsent), false),
        (Facts { local: local(3), ..sent }, KeepBoth(Conflict::Changed), false),
        (Facts { local: Local::Other, ..sent }, KeepBoth(Conflict::Changed), false),
        (sent, KeepBoth(Conflict::Deleted), false),
        (Facts { is_pulled: true, ..sent }, Write, false),
    ] {
        assert_eq!((on_write(&facts), may_delete(&facts)), (verdict, is_deleted), "{facts:?}");
    }
}

/// What the user does to the file, or a job that changes it.
#[derive(Clone, Copy, Debug)]
enum Step {
    Edit,
    Delete,
    Submit {
        is_given: bool,
    },
    /// The unfinished job with this position writes the file, or deletes it.
    End {
        position: usize,
        deletes: bool,
    },
}

struct Job {
    number: usize,
    given: Vec<FileHash>,
    /// The jobs that had ended at its submission.
    earlier: Vec<usize>,
}

/// One path of a directory. Each write has a content of its own.
#[derive(Default)]
struct Model {
    local: Option<FileHash>,
    /// The contents under other names.
    beside: Vec<FileHash>,
    /// The last download: its job and its content.
    index: Option<(usize, Option<FileHash>)>,
    running: Vec<Job>,
    ended: Vec<usize>,
}

impl Model {
    fn end(&mut self, job: &Job, written: Option<FileHash>) {
        let arrived = self.index.map(|(writer, content)| {
            let is_earlier = job.earlier.contains(&writer);
            let writer = if is_earlier { Writer::Earlier } else { Writer::Concurrent };
            Arrived { content, writer, is_unasked: false }
        });
        let local = self.local.map_or(Local::Absent, Local::Content);
        let facts = Facts { local, given: &job.given, was_sent: true, arrived, ..Facts::default() };

        let takes_name = match written.map(|_| on_write(&facts)) {
            None => may_delete(&facts),
            Some(Verdict::Write) => true,
            Some(Verdict::SetAside) => {
                self.beside.extend(self.local);
                true
            }
            Some(Verdict::KeepBoth(_)) => {
                self.beside.extend(written);
                false
            }
            Some(Verdict::Skip) => false,
        };
        if takes_name {
            self.local = written;
            self.index = Some((job.number, written));
        }
        self.ended.push(job.number);
    }

    fn has(&self, content: FileHash) -> bool {
        self.local == Some(content) || self.beside.contains(&content)
    }
}

fn any_step() -> impl Strategy<Value = Step> {
    let ends = (0..3_usize, any::<bool>());
    prop_oneof![
        1 => Just(Step::Edit),
        1 => Just(Step::Delete),
        3 => any::<bool>().prop_map(|is_given| Step::Submit { is_given }),
        3 => ends.prop_map(|(position, deletes)| Step::End { position, deletes }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::with_cases(1_000)
    })]

    #[test]
    fn only_what_a_job_was_given_disappears_and_each_result_arrives(
        steps in proptest::collection::vec(any_step(), 0..30),
    ) {
        let mut model = Model::default();
        for (number, step) in steps.into_iter().enumerate() {
            let new = content(number as u8 + 1);
            match step {
                Step::Edit => model.local = Some(new),
                Step::Delete => model.local = None,
                Step::Submit { is_given } => {
                    let given = Vec::from_iter(model.local.filter(|_| is_given));
                    model.running.push(Job { number, given, earlier: model.ended.clone() });
                }
                Step::End { position, deletes } if position < model.running.len() => {
                    let job = model.running.remove(position);
                    let before = model.local;
                    model.end(&job, (!deletes).then_some(new));

                    prop_assert!(deletes || model.has(new));
                    if let Some(old) = before {
                        prop_assert!(model.has(old) || job.given.contains(&old));
                    }
                }
                Step::End { .. } => {}
            }
        }
    }

    /// A job that was not given the file cannot delete it.
    #[test]
    fn jobs_in_a_row_leave_what_they_would_leave_locally(
        jobs in proptest::collection::vec(any::<(bool, bool)>(), 0..12),
    ) {
        let mut model = Model::default();
        for (number, (is_given, deletes)) in jobs.into_iter().enumerate() {
            let given = Vec::from_iter(model.local.filter(|_| is_given));
            let written = (!deletes || given.is_empty()).then(|| content(number as u8));

            model.end(&Job { number, given, earlier: model.ended.clone() }, written);
            prop_assert_eq!(model.local, written);
        }
    }
}
