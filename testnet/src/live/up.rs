//! `testnet up`: a mesh that runs until Ctrl-C.

use anyhow::{Result, ensure};
use clap::Args;
use fake_nvml::{FakeNvml, Gpu, Scenario};
use gpuvine::loopback::Mesh;

use super::mesh::Program;
use super::report::print;
use super::talk::Talk;

/// The mesh to start.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Number of nodes.
    #[arg(long, default_value_t = 3, value_name = "N")]
    nodes: usize,
    /// Simulated GPUs of each node, for example 4xA100-80G,2xRTX4090-24G; `none` for none.
    #[arg(long, default_value = "2xA100-80G", value_name = "SPEC")]
    gpus: String,
    /// Give each node two GPUs of a fake NVIDIA driver instead. Its answers are in a file that you
    /// can change, to see what happens when a GPU fails.
    #[arg(long, conflicts_with = "gpus")]
    driver: bool,
}

/// The most nodes that one machine can run.
const NODES_MAX: usize = 100;

/// Starts the mesh, prints how to use it, and waits for an interrupt.
pub(crate) async fn run(program: &Program, arguments: &Arguments) -> Result<()> {
    ensure!(
        (1..=NODES_MAX).contains(&arguments.nodes),
        "--nodes {} is out of range: 1 to {NODES_MAX} nodes fit on one machine",
        arguments.nodes
    );
    let gpus = match arguments.gpus.as_str() {
        "none" => "none".to_owned(),
        spec => format!("sim:{}", spec.trim_start_matches("sim:")),
    };
    let talk = Talk::new(false);
    let mut mesh = Mesh::new(program.prefix.clone())?;
    let mut drivers = Vec::new();
    for number in 1..=arguments.nodes {
        let name = format!("n{number}");
        talk.step(&format!("starting {name}"));
        let mut options = vec!["--always-on", "true"];
        if arguments.driver {
            drivers.push(add_driver(&mesh, &name)?);
        } else {
            options.extend(["--gpus", &gpus]);
        }
        mesh.add(&name, "ada", &options).await?;
    }
    let controller = mesh.settle().await?;
    talk.done(&format!("{} nodes see each other; {controller} is the controller", arguments.nodes));
    print(&instructions(&mesh, program, arguments.nodes))?;
    if arguments.driver {
        let file = mesh.root().join("n1/nvml.json");
        print(&format!(
            "The driver of n1 answers from {}. To lose a GPU, set its \"errors\" to {{\"*\": 15}}.",
            file.display()
        ))?;
    }
    std::future::pending().await
}

/// Gives a node that has not started yet a fake of NVIDIA's driver with two GPUs.
fn add_driver(mesh: &Mesh, node: &str) -> Result<FakeNvml> {
    let folder = mesh.folder(node);
    std::fs::create_dir(&folder)?;
    let gpus = [0, 1].map(|index| Gpu::new(&format!("GPU-{node}-{index}")));
    let driver = FakeNvml::new(&folder, &Scenario::new(gpus))?;
    let settings = format!("nvml_library = {:?}\n", driver.library());
    std::fs::write(folder.join("config.toml"), settings)?;
    Ok(driver)
}

fn instructions(mesh: &Mesh, program: &Program, nodes: usize) -> String {
    let prefix: Vec<_> = program.prefix.iter().map(|word| word.to_string_lossy()).collect();
    let root = mesh.root().display();
    format!(
        "\nThe mesh runs until Ctrl-C, which removes it with its tasks and files. In another \
         terminal:\n\n  \
         alias gpuvine='{} {}'\n  \
         gpuvine --dir {root}/n1 gpus\n  \
         gpuvine --dir {root}/n1 run --gpus 1 -- \
         sh -c 'echo GPU $CUDA_VISIBLE_DEVICES of $GPUVINE_NODE'\n  \
         gpuvine --dir {root}/n1 status\n\n\
         Each node has a folder in {root}, n1 to n{nodes}, and a log beside it.",
        program.path.display(),
        prefix.join(" "),
    )
}
