//! The encodings are those of version 0.2.0. The files in `golden/` have the variables of jobs that
//! a daemon of that version has stored.

use std::collections::BTreeMap;

use serde_bytes::ByteBuf;

use super::features::{Feature, Release};
use super::folder_id::FolderId;
use super::reasons::{Fault, Omission, PeerRefusal};
use super::sentences::{Drain, Sentence};
use super::task::{Encoded, ResultFiles, Steps, TaskOptions, from_fields};
use super::terms::Terms;
use super::variables::is_for_node;
use crate::model::cbor::encode;
use crate::model::id::{Attempt, JobId};
use crate::model::report::Loan;
use crate::model::report::testing::report;
use crate::model::task::{SharedSpec, TaskId, TaskSpec};
use crate::model::terms::{GRACE_SECS_MAX, LeaseTerms, RequestTerms};

/// A task with these variables, one in each line.
fn task(lines: &str) -> TaskSpec {
    let variables = lines.lines().map(|line| line.split_once('=').unwrap());
    let env = variables.map(|(name, value)| (ByteBuf::from(name), ByteBuf::from(value))).collect();
    TaskSpec { env, ..TaskSpec::default() }
}

/// Reads the options of a golden file, and checks that writing them gives the same bytes.
fn golden(lines: &str) -> TaskOptions {
    let task = task(lines);
    let options = task.options();
    assert_eq!(BTreeMap::from_iter(options.variables()), BTreeMap::from_iter(task.env));
    options
}

#[test]
fn the_options_of_a_step_of_a_pipeline_are_written_and_read_as_ever() {
    let options = golden(include_str!("golden/pipeline.env"));
    assert_eq!(options.grace_secs, Some(45));
    assert!(options.refreshes && !options.tells_written);
    assert_eq!(options.steps, Some(Steps::OnAllNodes));
    assert_eq!(options.data_paths, [("sets".to_owned(), "/tmp/g/sets".to_owned())].into());
    assert_eq!(options.project_dir, Some(ByteBuf::from("/tmp/g/project")));
    assert_eq!(options.venv, Some(ByteBuf::from(".venv")));
    let Some(ResultFiles::Named(wanted)) = &options.results else { panic!("{options:?}") };
    assert_eq!(wanted.patterns, ["runs/*.pt", "db"]);

    let plan = options.verified_plan().unwrap();
    let inputs = &plan.value().inputs;
    assert_eq!(inputs.root, "/tmp/g/project");
    assert_eq!((inputs.stages.len(), inputs.shared[0].path.as_str()), (1, "db"));
    assert_eq!(encode(plan.value()), plan.bytes());
    assert_eq!(Some(Encoded::new(&plan)), options.plan);
    let shared = &inputs.shared[0];
    assert_eq!(shared.task().to_string(), format!("{}.0", shared.id));
    assert_eq!(FolderId::read(shared.task()), FolderId::SharedPath(shared.id));

    let passes = options.calls.as_ref().unwrap().decode().unwrap();
    assert_eq!(passes[0].value().service, ("ada".to_owned(), "chat".to_owned()));
    assert_eq!(encode(passes[0].value()), passes[0].bytes());
    assert_eq!(Some(Encoded::new(&passes)), options.calls);
}

#[test]
fn the_options_of_other_jobs_are_written_and_read_as_ever() {
    let service = golden(include_str!("golden/service.env")).serves.unwrap();
    assert_eq!((service.name.as_str(), service.idle_secs), ("chat", 600));
    assert_eq!(service.allow, ["bob"]);
    assert_eq!(golden(include_str!("golden/copies.env")).steps, Some(Steps::OnOwnNode));
    assert!(golden(include_str!("golden/attached.env")).tells_written);
    assert_eq!(golden("GPUVINE_USES_STEPS=in-place").steps, Some(Steps::InPlace));
    assert_eq!(golden("GPUVINE_RESULTS=outcomes").results, Some(ResultFiles::Unnamed));
    assert_eq!(golden(""), TaskOptions::default());
}

#[test]
fn the_last_value_counts_except_for_the_path_of_the_project() {
    let twice = "GPUVINE_PROJECT_DIR=\nGPUVINE_VENV=a\nGPUVINE_PROJECT_DIR=/p\nGPUVINE_VENV=b";
    let options = task(twice).options();
    assert_eq!(options.project_dir, Some(ByteBuf::new()));
    assert_eq!(options.venv, Some(ByteBuf::from("b")));
}

#[test]
fn a_value_that_cannot_be_read_does_not_hide_the_other_options() {
    let names = ["PREEMPTIBLE", "DATA_PATHS", "SERVES", "PLAN", "OPTIONS", "REFRESH"];
    let options = task(&names.map(|name| format!("GPUVINE_{name}=?\n")).concat()).options();
    assert_eq!(options.verified_plan(), None);
    let expected = TaskOptions { refreshes: true, ..TaskOptions::default() };
    assert_eq!(TaskOptions { plan: None, ..options }, expected);
}

#[test]
fn options_of_a_later_version_are_ignored() {
    // The value is `{"later": true}`.
    let options = task("GPUVINE_OPTIONS=oWVsYXRlcvU=\nGPUVINE_TELL_WRITTEN=1").options();
    assert_eq!(options, TaskOptions { tells_written: true, ..TaskOptions::default() });
}

#[test]
fn a_later_option_that_cannot_be_read_does_not_hide_the_others() {
    #[derive(Debug, Default, PartialEq, serde::Deserialize)]
    #[serde(default)]
    struct Later {
        count: u32,
        is_on: bool,
    }
    let fields = [("count", "many".into()), ("is_on", true.into()), ("unknown", 1.into())];
    let fields = fields.map(|(name, value)| (name.to_owned(), value));
    assert_eq!(from_fields::<Later>(fields.into()), Later { count: 0, is_on: true });
}

#[test]
fn a_task_gets_no_signed_option() {
    let names = ["PLAN", "CALLS", "SERVES", "OPTIONS", "PREEMPTIBLE", "VENV"];
    let hidden = names.map(|name| is_for_node(format!("GPUVINE_{name}").as_bytes()));
    assert_eq!(hidden, [true, true, true, true, false, false]);
}

#[test]
fn only_the_submission_makes_a_task_preemptible() {
    let inherited = task("GPUVINE_PREEMPTIBLE=999999\nA=b");
    assert_eq!(SharedSpec::from(inherited.clone()).grace_secs(), Some(GRACE_SECS_MAX));
    assert_eq!(inherited.clone().with_grace(None), task("A=b"));
    assert_eq!(inherited.with_grace(Some(5)), task("A=b\nGPUVINE_PREEMPTIBLE=5"));
}

#[test]
fn replaced_options_leave_the_variables_of_the_user() {
    let mut replaced = task("GPUVINE_USES_STEPS=1\nA=b\nGPUVINE_REFRESH=1");
    replaced.set_options(&TaskOptions { steps: None, ..replaced.options() });
    assert_eq!(replaced, task("A=b\nGPUVINE_REFRESH=1"));
}

#[test]
fn sentences_begin_as_ever() {
    let sentences = [
        (Sentence::AwaitsResults, "waiting for the results of "),
        (Sentence::FilesRemoved, "files removed "),
        (Sentence::LostWithNode, "it was lost with its node"),
        (Sentence::NotAdmitted, "not yet admitted to mesh "),
        (Sentence::NotIsolated, "not isolated: "),
        (Sentence::UsersShare, "users share "),
    ];
    for (sentence, start) in sentences {
        assert_eq!(sentence.with("x"), format!("{start}x"));
        assert_eq!(Sentence::of(&format!("{start}x")), Some(sentence));
        assert_eq!(Sentence::of(&format!("x{start}")), None);
        assert_eq!(sentence.find_in(&format!("x; {start}")), Some(start));
    }
}

#[test]
fn drains_and_loans_are_written_and_read_as_ever() {
    let mut report = report(1, Vec::new());
    let drains = [
        (Drain::Stopping, "it stops"),
        (Drain::OnTrial, "it tries a new version"),
        (Drain::ByOperator("new fans"), "new fans"),
    ];
    for (drain, text) in drains {
        assert_eq!(drain.text(), text);
        report.drained = Some(text.into());
        assert_eq!(report.drain(), Some(drain));
    }
    for (is_open, key) in [(true, "gpuvine.lent-by"), (false, "gpuvine.taken-back-by")] {
        report.set_loan(Some(&Loan { owner: "ada".into(), is_open }));
        assert_eq!(report.labels, [(key.to_owned(), "ada".to_owned())].into());
        assert_eq!(report.loan(), Some(Loan { owner: "ada", is_open }));
    }
}

#[test]
fn terms_are_written_as_ever() {
    let request = RequestTerms {
        grace_secs: Some(1),
        ran_secs: 2,
        waited_mins: 3,
        is_element: true,
        ..RequestTerms::default()
    };
    let bytes = b"\xa4\x6agrace_secs\x01\x68ran_secs\x02\x6bwaited_mins\x03\x6ais_element\xf5";
    assert_eq!(encode(&Terms::from(request)), bytes);
    let lease = LeaseTerms { grace_secs: Some(1), protected_secs: 2, gives_way: true, run: None };
    let bytes = b"\xa3\x6agrace_secs\x01\x6eprotected_secs\x02\x69gives_way\xf5";
    assert_eq!(encode(&Terms::from(lease)), bytes);
}

#[test]
fn a_real_task_is_no_shared_path() {
    let task = TaskId { job: JobId::from_bits(7), attempt: Attempt(1), rank: 0 };
    assert_eq!(FolderId::read(task), FolderId::Task(task));
}

#[test]
fn versions_are_compared_by_their_numbers() {
    let mut report = report(1, Vec::new());
    for (version, has_services) in
        [("0.1.9", false), ("0.2.0", true), ("0.10.0", true), ("1.0.0-rc.1", true), ("", true)]
    {
        report.software = version.into();
        assert_eq!(report.supports(Feature::Services), has_services, "{version}");
    }
    assert!(Release::of(env!("CARGO_PKG_VERSION")) > Release::V0_2);
}

#[test]
fn omissions_are_written_and_read_as_released() {
    for (written, released, omission) in [
        (Omission::BEING_WRITTEN, "the job is writing it", Omission::BeingWritten),
        (Omission::LINK_LEADS_OUT, "a link that leads out of the directory", Omission::Link),
        (
            Omission::LINK_TO_NO_FILE,
            "a link, and not to a file: name what it leads to",
            Omission::Link,
        ),
    ] {
        assert_eq!(written, released);
        assert_eq!(Omission::parse(released), omission);
    }
    assert_eq!(Omission::parse("not a file"), Omission::Other);
}

#[test]
fn an_expulsion_is_written_and_read_as_released() {
    let released =
        "it was expelled from the mesh: it can join only as a new node, with a new ticket";
    assert_eq!(PeerRefusal::EXPELLED, released);
    assert_eq!(PeerRefusal::parse(&format!("refused: {released}")), PeerRefusal::Expelled);
    assert_eq!(PeerRefusal::parse("its ticket has expired"), PeerRefusal::Other);
}

#[test]
fn each_released_message_names_only_its_own_fault() {
    let released = [
        (Fault::AmdDriverNotLoaded, "the kernel's driver amdgpu is not loaded"),
        (Fault::AppArmor, "AppArmor forbids namespaces without root: Permission denied"),
        (Fault::ComputeModeProhibited, "its compute mode allows no programs: run `sudo nvidia-smi"),
        (Fault::CudaTimeout, "no answer in time"),
        (Fault::DriverDenied, "no permission to use the NVIDIA driver"),
        (Fault::DriverMissing, "no NVIDIA driver is installed"),
        (Fault::DriverNotLoaded, "the NVIDIA driver is not loaded"),
        (Fault::DriverUpdated, "the NVIDIA driver was updated: reload it or restart the machine"),
        (Fault::GpuDenied, "no permission to use it"),
        (Fault::GpuLost, "lost: it no longer responds to its driver"),
        (Fault::MaskHidesAll, "the daemon's CUDA_VISIBLE_DEVICES hides all GPUs"),
        (Fault::MigWithoutSlices, "MIG is enabled, but there are no slices: create some"),
        (Fault::NeedsReset, "needs a reset, says its driver"),
        (Fault::NftMissing, "nft is missing: install nftables"),
        (Fault::Xid, "it has fallen off the bus (XID 79)"),
    ];
    for (expected, message) in released {
        for (fault, _) in released {
            assert_eq!(fault.is_in(message), fault == expected, "{fault:?} in `{message}`");
        }
    }
}
