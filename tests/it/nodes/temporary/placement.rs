//! Which jobs a pod gets.

use std::os::unix::fs::PermissionsExt as _;

use super::{GPU, Lab, has};
use crate::live::mesh::Program;
use crate::support::program;

/// The program with these variables, as in a container or an allocation.
fn with_variables(variables: &[&str]) -> Program {
    let prefix = variables.iter().map(Into::into).chain([program().path.into()]);
    Program { path: "/usr/bin/env".into(), prefix: prefix.collect() }
}

#[deadline::test]
async fn a_pod_gets_jobs_while_the_server_is_busy() {
    let mut lab = Lab::new(GPU).await;
    lab.add_pod("pod", &["--always-on", "false"]).await;

    has(&lab.run("gpuvine run --explain true").await, "only while the other nodes are busy");
    assert_eq!(lab.run("gpuvine run -q printenv GPUVINE_NODE").await, "server\n");

    let started = lab.fifo("started");
    lab.run("gpuvine submit -q --node server sh train.sh $ROOT/started").await;
    started.written().await;
    assert_eq!(lab.run("gpuvine run -q printenv GPUVINE_NODE").await, "pod\n");

    for (name, option) in [("private", "--no-temporary"), ("shared", "--out-shared runs")] {
        lab.run(&format!("gpuvine submit -q -J {name} {option} true")).await;
        has(&lab.run(&format!("! gpuvine run --explain {option} true")).await, "pod is temporary");
    }
    let after_them =
        "gpuvine run -q true; gpuvine jobs | grep -E 'private|shared' | grep -c waiting";
    assert_eq!(lab.run(after_them).await, "2\n");
    lab.run("gpuvine cancel sh; gpuvine wait private shared").await;
}

#[deadline::test]
async fn a_pod_of_one_user_gets_only_jobs_of_that_user() {
    let mut lab = Lab::new(GPU).await;
    lab.invite(&["--user", "ada"]).await;
    lab.add_pod("pod", &["--allow-users", "*"]).await;

    assert_eq!(lab.run("gpuvine run -q --node pod printenv GPUVINE_NODE").await, "pod\n");
    has(&lab.run("! on server run --node pod true").await, "do not allow jobs of admin");
}

#[deadline::test]
async fn a_job_waits_for_a_pod_that_has_yet_to_join() {
    let mut lab = Lab::new("cpu").await;
    lab.invite(&[]).await;

    let told = lab.run("gpuvine submit -J early printenv GPUVINE_NODE").await;
    has(&told, "a temporary node may still join");
    lab.until_why("early", "temporary").await;
    lab.add_pod("pod", &[]).await;

    assert_eq!(lab.run("quietly wait early; gpuvine logs early").await, "pod\n");
}

#[deadline::test]
async fn a_job_finds_the_programs_and_libraries_of_the_image() {
    let mut lab = Lab::new("cpu").await;
    let tool = lab.mesh.root().join("conda/bin/tool");
    std::fs::create_dir_all(tool.parent().unwrap()).unwrap();
    std::fs::write(&tool, "#!/bin/sh\necho $LD_LIBRARY_PATH").unwrap();
    std::fs::set_permissions(&tool, std::fs::Permissions::from_mode(0o755)).unwrap();
    let path = format!("PATH={}:/usr/bin:/bin", tool.parent().unwrap().display());
    lab.add_pod_with(&with_variables(&[&path, "LD_LIBRARY_PATH=/opt/cuda"]), "pod", &[]).await;

    assert_eq!(lab.run("gpuvine run -q tool").await, "/opt/cuda\n");
}

#[deadline::test]
async fn a_job_gets_no_allocation_that_is_too_short_or_too_small() {
    let mut lab = Lab::new("cpu").await;
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let end = format!("SLURM_JOB_END_TIME={}", now + 12 * 3600);
    let allocation = with_variables(&["SLURM_JOB_ID=7", &end, "SLURM_MEM_PER_NODE=1024"]);
    lab.add_pod_with(&allocation, "pod", &[]).await;
    has(&lab.run("gpuvine nodes").await, "temporary, until 20");

    lab.run("gpuvine submit -q -J long --time 12h true; gpuvine submit -q -J large --mem 8G true")
        .await;
    lab.until_why("long", "before the job's --time would be over").await;
    lab.run("gpuvine run -q --time 11h --mem 512M true").await;

    assert_eq!(lab.run("gpuvine jobs | grep -c waiting").await, "2\n");
    lab.run("gpuvine update long --time 11h; gpuvine wait long").await;
}
