//! Reports for tests.

use super::*;

pub(crate) fn node(number: u8) -> NodeId {
    crate::model::signed::Key::from_seed(&[number; 32]).id()
}

pub(crate) fn gpu(uuid: &str, model: &str, gib: u64) -> Gpu {
    Gpu {
        uuid: GpuUuid(uuid.into()),
        index: 0,
        model: model.into(),
        memory_bytes: gib << 30,
        memory_free_bytes: gib << 30,
        utilization: Some(0),
        ..Gpu::default()
    }
}

/// A process that belongs to no task.
pub(crate) fn process(pid: u32) -> GpuProcess {
    let (user, program) = (Some("ada".into()), Some("python".into()));
    GpuProcess { pid: Some(pid), user, program, memory_bytes: Some(21 << 30) }
}

/// The lease of a running task.
pub(crate) fn lease() -> LeaseView {
    LeaseView {
        job: JobId::from_bits(1),
        attempt: Attempt(1),
        name: "n".into(),
        owner: "o".into(),
        home: NodeId([1; 32]),
        submitter: None,
        since: WallTime(1),
        state: LeaseState::Running,
        max_secs: None,
        array: None,
        machine: MachineNeed::default(),
        share_bytes: None,
        excess_bytes: None,
    }
}

/// The first report of a serving node.
pub(crate) fn report(number: u8, gpus: Vec<Gpu>) -> Report {
    Report {
        node: node(number),
        incarnation: Incarnation(1),
        version: Version(1),
        name: format!("n{number}"),
        labels: BTreeMap::new(),
        priority: 0,
        seniority: u64::from(number),
        state: NodeState::Serving,
        disk_full: None,
        drained: None,
        gpus,
        gpus_note: None,
        gpus_unknown: false,
        isolation: None,
        enforced: Enforced::default(),
        holds_jobs: false,
        runs_arrays: false,
        takes_files: false,
        runs_steps: false,
        unpacks_data: false,
        gives_terminals: false,
        installs: false,
        asks_before_start: false,
        asks_always: false,
        runs_gangs: false,
        shares_gpus: false,
        notifies: false,
        always_on: None,
        allow_users: None,
        cpus: 8,
        memory_bytes: 64 << 30,
        memory_free_bytes: 32 << 30,
        software: "test".into(),
        addresses: Vec::new(),
        proof: Vec::new(),
        gpuless_tasks: Vec::new(),
        gpu_time: Vec::new(),
        gpus_per_user: BTreeMap::new(),
        data: None,
    }
}
