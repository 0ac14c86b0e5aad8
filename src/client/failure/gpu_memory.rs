//! The hint for a job that has run out of GPU memory.

use crate::api::client::Client;
use crate::api::{GpuStatus, GpuView, JobView, messages};
use crate::client::history::advice;
use crate::model::card::is_amd;
use crate::model::gpu_spec::GpuSpec;
use crate::model::order::Order as _;

/// What CUDA, PyTorch, JAX, TensorFlow, CuPy, llama.cpp and vLLM print, in lower case.
const SIGNS: [&str; 12] = [
    "cublas_status_alloc_failed",
    "cuda error: out of memory",
    "cuda out of memory",
    "cuda_error_out_of_memory",
    "cudaerrormemoryallocation",
    "cudamalloc failed: out of memory",
    "cupy.cuda.memory.outofmemoryerror",
    "hip out of memory",
    "no available memory for the cache blocks",
    "oom when allocating tensor",
    "resource_exhausted: out of memory",
    "resourceexhaustederror",
];

/// A GPU counts as larger only if it has this much more memory. Cards of one size differ a little.
const LARGER_BY_BYTES: u64 = 2 << 30;

const USE_LESS: &str = "use a smaller batch, or spread the model over several GPUs";

pub(super) fn has_run_out(error_line: &str) -> bool {
    let line = error_line.to_lowercase();
    SIGNS.iter().any(|sign| line.contains(sign))
}

/// `task` is the job, or its element or rank that has failed.
pub(super) async fn hint(job: &JobView, task: &JobView, client: &Client) -> String {
    let gpus = client.gpus().await.unwrap_or_default();
    advise(job, task, &gpus, advice::can_repeat(&job.id))
}

fn advise(job: &JobView, task: &JobView, gpus: &[GpuView], can_repeat: bool) -> String {
    // The home of a large array forgets the GPUs of ended elements, but not their nodes.
    let was_used = |gpu: &&GpuView| match task.gpu_uuids.as_slice() {
        [] => task.node.as_ref() == Some(&gpu.node),
        uuids => uuids.contains(&gpu.uuid),
    };
    let Some(used) = gpus.iter().filter(was_used).min_by_key(|gpu| gpu.memory_bytes) else {
        return "the GPU ran out of memory; `gpuvine gpus` lists the GPUs that --gpu-mem can ask for"
            .into();
    };
    let had_bytes = task.gpu_share_bytes.unwrap_or(used.memory_bytes);
    let start = format!("the job ran out of its {} of GPU memory", messages::gib(had_bytes));

    let larger = larger_gpus(gpus, used, had_bytes, job.gpus_needed);
    let Some(smallest) = larger.first() else {
        return format!("{start}, and the mesh has no larger GPU for it; {USE_LESS}");
    };
    let describe = |same: &[&GpuView]| {
        let mut nodes: Vec<&str> = same.iter().map(|gpu| gpu.node_name.as_str()).collect();
        nodes.dedup();
        let model = messages::gpu_model(&same[0].uuid, &same[0].model);
        format!("{model} ({}) on {}", messages::gib(same[0].memory_bytes), messages::list(nodes))
    };
    let models = larger.chunk_by(|one, other| one.model == other.model).map(describe);
    let models = models.take(3).collect::<Vec<_>>().join("; ");

    let option = format!("--gpu-mem {}G", smallest.memory_bytes >> 30);
    let how = match obstacles(task, smallest).join(",") {
        _ if !can_repeat => format!("submit the job with {option}"),
        none if none.is_empty() => format!("gpuvine rerun {} {option}", job.id),
        obstacles => format!("gpuvine rerun {} {option} --without {obstacles}", job.id),
    };
    format!("{start}; larger GPUs: {models}; to ask for one: {how}")
}

/// The working GPUs of the same maker on nodes that have enough of them, the smallest first.
fn larger_gpus<'a>(
    gpus: &'a [GpuView],
    used: &GpuView,
    had_bytes: u64,
    needed: u32,
) -> Vec<&'a GpuView> {
    let is_candidate = |gpu: &&GpuView| {
        gpu.memory_bytes >= had_bytes.saturating_add(LARGER_BY_BYTES)
            && is_amd(&gpu.model) == is_amd(&used.model)
            && gpu.node_state.is_none_or(|state| state.is_alive())
            && !matches!(gpu.state, GpuStatus::Broken | GpuStatus::Quarantined)
    };
    let candidates: Vec<&GpuView> = gpus.iter().filter(is_candidate).collect();
    let by_node = candidates.chunk_by(|one, other| one.node == other.node);
    let mut larger: Vec<&GpuView> =
        by_node.filter(|of_node| of_node.len() >= needed as usize).flatten().copied().collect();
    larger.order_by_key(|gpu| (gpu.memory_bytes, gpu.model.clone()));
    larger
}

/// The options of a job that may keep it from this GPU, or from all of its memory.
fn obstacles(task: &JobView, gpu: &GpuView) -> Vec<&'static str> {
    let words = task.command_line.iter().flat_map(|line| &line.words);
    let obstacle = |word: &String| match word.split_once('=').unwrap_or((word, "")) {
        ("--gpus", value) => {
            let model = value.parse::<GpuSpec>().ok()?.model?;
            (!gpu.model.to_lowercase().contains(&model.to_lowercase())).then_some("gpu-model")
        }
        ("--node", node) if node != gpu.node_name => Some("node"),
        ("--share", _) => Some("share"),
        ("--where", _) => Some("where"),
        _ => None,
    };
    words.take_while(|word| *word != "--").filter_map(obstacle).collect()
}
