//! What a home does with notices of unfit nodes, and with the grants of a controller before 0.4.
//!
//! Node 0 is the controller, node 1 the home, and node 2 has the GPUs.

use super::*;
use crate::model::command_line::CommandLine;
use crate::model::compat::features::{Feature, Features};
use crate::model::control::ResourceRequest;
use crate::model::platform::{Requirements, Unfit};
use crate::model::report::Gpu;
use crate::model::task::{TaskSpec, Unprepared};
use crate::model::terms::Terms;
use crate::model::torch::TorchBuild;

const JOB: JobId = JobId::from_bits(1);

fn v100() -> Gpu {
    Gpu { capability: 70, index: 1, ..gpu("old", "V100", 80) }
}

/// Jobs get the smaller GPU first.
fn rtx_5090() -> Gpu {
    Gpu { capability: 120, ..gpu("new", "RTX 5090", 32) }
}

/// A build that can use the V100, and not the RTX 5090.
fn old_torch() -> Requirements {
    Requirements { torch: TorchBuild::new("2.6.0+cu124", None), ..Requirements::default() }
}

fn mesh_with(gpus: Vec<Gpu>) -> Mesh {
    let mut mesh = Mesh::new(&[0, 0, 0]);
    mesh.input(mesh.ids[2], Input::Inventory(gpus, None));
    mesh.run(Duration::from_secs(3));
    mesh
}

impl Mesh {
    fn submit_requiring(&mut self, requirements: Requirements) {
        let mut line = CommandLine::default();
        line.details.requirements = requirements;
        let task = TaskSpec { packages: Some(b"uv.lock".to_vec().into()), ..TaskSpec::default() };
        let spec =
            JobSpec { command_line: Some(line.into()), task: Some(task.into()), ..spec(1, 1) };
        self.input(self.ids[1], Input::Job(jobs::Input::Submit(Box::new(spec), Vec::new())));
    }

    /// Lets five seconds pass, in which the controller reads no terms of requests. Returns the
    /// number of requests.
    fn run_with_old_controller(&mut self) -> usize {
        let mut count = 0;
        for _ in 0..5_000 {
            for (.., input) in &mut self.queue {
                if let Input::Received(_, Message::Control(control::Message::Request(request))) =
                    input
                    && let ResourceRequest { submitter: Some(submitter), .. } = request
                {
                    submitter.terms = Terms::default();
                    count += 1;
                }
            }
            self.run(Duration::from_millis(1));
        }
        count
    }

    fn tell_unfit(&mut self, from: usize, learned: Requirements) {
        let from = self.ids[from];
        let unfit = Unfit { learned, why: "it has no container engine".into() };

        let mut out = Outbox::new();
        let node = self.nodes.get_mut(&from).unwrap();
        node.tell_unfit((self.ids[1], JOB), unfit, (self.now, AT), &mut out);
        out.drain().for_each(|effect| self.perform(from, effect));
        self.run(Duration::from_millis(10));
    }

    /// Ends the only task before its command has begun.
    fn end_unprepared(&mut self) {
        let (task, (node, _)) = self.running.pop_first().unwrap();
        self.input(node, Input::Ledger(ledger::Input::Gone { task }));
        let outcome = Outcome::unprepared("it does not fit".into(), Unprepared::Node);
        self.input(self.ids[1], Input::Job(jobs::Input::Ended { task, outcome, at: AT }));
        self.run(Duration::from_secs(40));
    }

    fn used_gpus(&self) -> Vec<&str> {
        self.running.values().flat_map(|(_, gpus)| gpus).map(|gpu| gpu.0.as_str()).collect()
    }

    fn rejection(&self) -> &str {
        match self.state(1, 1) {
            JobState::Rejected { why: Rejection::Refused { why }, .. } => why,
            state => panic!("{state:?}"),
        }
    }
}

#[test]
fn a_job_that_no_node_fits_is_rejected_with_the_fix_under_any_controller() {
    for is_old in [false, true] {
        let mut mesh = mesh_with(vec![rtx_5090()]);
        mesh.submit_requiring(old_torch());
        if is_old {
            assert_eq!(mesh.run_with_old_controller(), 2);
        }
        mesh.run(Duration::from_secs(1));

        let expected = "no node fits this job: n2 has the GPU RTX 5090, which torch 2.6 for CUDA \
                        12.4 cannot use: use torch 2.16, and add `-e UV_TORCH_BACKEND=cu130`; if \
                        the job uses its GPU without torch, add `-e UV_TORCH_BACKEND=cpu`";
        assert_eq!(mesh.rejection(), expected);
        assert_eq!(mesh.offers, 0);
    }
}

#[test]
fn the_grant_of_an_old_controller_for_an_unfit_node_is_given_back() {
    let mut mesh = mesh_with(vec![rtx_5090()]);
    mesh.input(mesh.ids[0], Input::Inventory(vec![v100()], None));
    mesh.run(Duration::from_secs(3));

    mesh.submit_requiring(old_torch());
    assert_eq!(mesh.run_with_old_controller(), 2);
    assert_eq!((mesh.used_gpus(), mesh.offers), (vec!["old"], 1));
}

/// Before the fix, the home excluded the whole node, and rejected the job.
#[test]
fn an_old_controller_gets_to_the_model_that_fits_on_a_node_with_two() {
    let mut mesh = mesh_with(vec![rtx_5090(), v100()]);
    mesh.submit_requiring(old_torch());
    assert_eq!(mesh.run_with_old_controller(), 2);
    assert_eq!((mesh.used_gpus(), mesh.offers), (vec!["old"], 1));
}

#[test]
fn a_missing_feature_is_named() {
    let mut mesh = mesh_with(Vec::new());
    let mut config = config(3, None);
    config.facts.software = "0.3.0".into();
    let old = Node::new(config, mesh.now);
    let id = old.id();
    mesh.nodes.insert(id, old);
    mesh.input(id, Input::Inventory(vec![v100()], None));
    for other in mesh.ids.clone() {
        mesh.input(id, Input::Linked(other));
        mesh.input(other, Input::Linked(id));
    }
    mesh.run(Duration::from_secs(3));

    let features = Features::only(Feature::EntryPoints);
    mesh.submit_requiring(Requirements { features, ..Requirements::default() });
    mesh.run(Duration::from_secs(1));
    let expected = "no node fits this job: n3 runs an earlier version of gpuvine, without \
                    --entrypoint: update it";
    assert_eq!(mesh.rejection(), expected);
}

#[test]
fn a_node_with_two_models_stays_open_when_it_finds_that_one_does_not_fit() {
    let mut mesh = mesh_with(vec![rtx_5090(), v100()]);
    mesh.submit_requiring(Requirements::default());
    mesh.run(Duration::from_secs(1));
    assert_eq!(mesh.used_gpus(), ["new"]);

    mesh.tell_unfit(2, old_torch());
    mesh.end_unprepared();
    assert_eq!(mesh.used_gpus(), ["old"]);
}

#[test]
fn a_job_is_rejected_with_the_reason_of_its_only_node() {
    let mut mesh = mesh_with(vec![v100()]);
    mesh.submit_requiring(Requirements::default());
    mesh.run(Duration::from_secs(1));

    mesh.tell_unfit(2, Requirements::default());
    mesh.end_unprepared();
    assert_eq!(mesh.rejection(), "no node fits this job: it has no container engine");
}

#[test]
fn the_notice_of_a_node_without_a_task_of_the_job_is_ignored() {
    let mut mesh = mesh_with(vec![rtx_5090()]);
    mesh.submit_requiring(Requirements::default());
    mesh.run(Duration::from_secs(1));

    mesh.tell_unfit(0, old_torch());
    let jobs = mesh.nodes[&mesh.ids[1]].jobs();
    assert_eq!(jobs.find(JOB).unwrap().spec.details().requirements, Requirements::default());
    assert!(jobs.excluded(JOB).is_empty());
}

/// Such a node would drop the requirement when it takes the job over.
#[test]
fn a_node_before_0_4_holds_no_job_that_avoids_temporary_nodes() {
    let mut mesh = Mesh::new(&[0, 1, 1]);
    let home = mesh.ids[0];
    let old = mesh.ids[1];
    let mut line = CommandLine::default();
    line.details.requirements.avoids_temporary = true;
    let plain = JobSpec { detached: true, ..spec(1, 1) };
    let avoiding = JobSpec { command_line: Some(line.into()), ..plain.clone() };
    assert_eq!(mesh.nodes[&home].holders_of_new(&avoiding).len(), 3);

    let before = mesh.nodes[&old].report().clone();
    let report = Report { software: "0.3.0".into(), version: before.version.next(), ..before };
    mesh.input(home, Input::Gossiped(Gossip::Report(Key::from_seed(&[2; 32]).sign(report))));
    assert_eq!(mesh.nodes[&home].holders_of_new(&avoiding), [home, mesh.ids[2]]);
    assert_eq!(mesh.nodes[&home].holders_of_new(&plain).len(), 3);
}
