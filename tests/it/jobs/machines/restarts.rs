//! Nothing starts again from zero, or reports success, because a disk is full.

use super::{GPU, Site, has};
use crate::live::mesh::Node;
use crate::support::small_disk::SmallDisk;
use crate::support::{kind, program, skipped};

/// Adds a server without GPUs whose state is on a disk of 64 MiB.
async fn add_small_server(site: &mut Site) -> Option<SmallDisk> {
    let mesh = &mut site.desk.mesh;
    let disk = SmallDisk::mount(&mesh.root().join("small"), 64);
    let disk = disk.inspect_err(|error| skipped(&format!("tests of full disks: {error}"))).ok()?;
    mesh.join(Node::new(&program(), mesh.root(), "small", &kind("cpu"))).await.unwrap();
    mesh.settle().await.unwrap();
    Some(disk)
}

#[deadline::test]
#[ignore = "slow"]
async fn a_job_whose_home_cannot_store_its_checkpoint_fails_with_the_cause() {
    let script = "[ ! -e runs/big ] || exec echo resumed
        mkdir -p runs; head -c 80000000 /dev/zero >runs/big; echo fresh; exit 1";
    let mut site = Site::of_servers(&[("alpha", GPU)], &[("big.sh", script)]).await;
    let Some(_disk) = add_small_server(&mut site).await else { return };

    for (name, options) in [("one", ""), ("sweep", "--array 0 --preemptible")] {
        let told = site
            .run(&format!(
                "on small submit -q -J {name} {options} --retries 1 --out runs sh big.sh
                fails on small wait {name} 2>/dev/null; rm -rf runs; on small logs {name}"
            ))
            .await;
        assert_eq!(told.matches("fresh").count(), 1, "{told}");
        let id = if options.is_empty() { name } else { "sweep.0" };
        has(&site.run(&format!("on small show {id}")).await, "cannot store its results");
    }
    site.desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn sync_fails_if_no_other_server_can_store_the_edits() {
    let mut site = Site::of_servers(&[("alpha", GPU)], &[]).await;
    let Some(_disk) = add_small_server(&mut site).await else { return };
    site.run("on alpha submit -q -J train --hold sh train.sh").await;

    let told = site.run("head -c 70000000 /dev/urandom >table.py; fails on alpha sync train").await;

    has(&told, "no other node that stores the job has room");
    site.desk.mesh.stop().await.unwrap();
}
