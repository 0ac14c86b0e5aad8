//! What becomes of jobs and services when a machine or a user is gone.

use super::team::{ADA, ALPHA, BOB, ENDLESS, SERVER, Team, has};

#[deadline::test]
async fn the_service_of_an_expelled_laptop_stops_and_keeps_its_data() {
    is_settled_by("expel ada1").await;
}

#[deadline::test]
#[ignore = "slow"]
async fn the_same_holds_for_a_removed_user() {
    is_settled_by("remove ada").await;
}

async fn is_settled_by(ban: &str) {
    let Some(team) = Team::with_python().await else { return };
    let server = format!("-- sh -c 'echo row >pg/rows; exec {} $PORT'", &SERVER[3..]);
    team.run(ADA, &format!("serve --name db --replicas 1 --out-shared pg {server}")).await;
    team.starts(ADA, "sweep", &format!("--array 1-3 {ENDLESS}")).await;
    team.run(ADA, "submit -H -J later true").await;
    let told = team.run(ALPHA, ban).await;
    for part in
        ["service db of ada will stop", "(later) of ada will be rejected", "no further element"]
    {
        has(&told, part);
    }
    team.shows(ALPHA, "why later", "the machine that submitted it was expelled").await;
    team.shows(ADA, "why sweep", "this machine was expelled").await;
    team.run(BOB, "run true").await;
    has(&team.run(ALPHA, "disk --json").await, "undelivered");
    has(&team.run(ALPHA, "why sweep").await, "1 running");
    let cancel = told.split_once("to end them: gpuvine ").unwrap().1.lines().next().unwrap();
    team.run(ALPHA, cancel).await;
    team.run(BOB, "run -G2 true").await;
    team.stop().await;
}

#[deadline::test]
#[ignore = "slow"]
async fn a_job_does_not_wait_for_a_shared_path_on_an_expelled_node() {
    let mut team = Team::new().await;
    let beta = team.join("beta", "", super::GPU).await;
    team.shows(ADA, "gpus", "beta").await;
    team.run(ADA, "submit -H -J shares -w beta --out-shared runs true").await;
    team.run(ADA, "submit -H -J bound -w beta true").await;
    team.run(ALPHA, "reserve ada -G 1 --node beta --until +1d").await;
    team.0.nodes[beta].leave().await.unwrap();
    let told = team.run(ALPHA, "expel beta").await;
    for part in ["can run only on an expelled machine", "the reservation for ada has lost GPUs"] {
        has(&told, part);
    }
    team.shows(ADA, "why shares", "beta has the shared runs, and was expelled").await;
    team.shows(ADA, "why bound", "only when a new node has that name").await;
    // The job asks the controller for the first time. The next job gets its answer after that one.
    team.run(ADA, "release bound").await;
    team.run(ALPHA, "run true").await;
    has(&team.run(ADA, "why bound").await, "only when a new node has that name");
    team.stop().await;
}

#[deadline::test]
#[ignore = "slow"]
async fn jobs_come_to_an_end_when_two_of_their_three_holders_are_expelled() {
    let mut team = Team::new().await;
    let servers =
        [team.join("beta", "", super::GPU).await, team.join("gamma", "", super::GPU).await];
    for name in ["beta", "gamma"] {
        team.shows(ADA, "gpus", name).await;
    }
    // Only alpha has two GPUs, so it becomes the home.
    let gate = super::Gate::new(&team.0);
    let script = shlex::try_quote(&gate.then("echo done >model")).unwrap().into_owned();
    team.starts(ADA, "train", &format!("-G2 --out model -- sh -c {script}")).await;
    team.run(ADA, "submit -J later -G2 true").await;
    team.shows(ALPHA, "why later", "train").await;
    // Both fail at once, so neither is replaced as a holder.
    let [beta, gamma] = team.0.nodes.get_disjoint_mut(servers).unwrap();
    tokio::try_join!(beta.kill(), gamma.kill()).unwrap();
    team.run(ALPHA, "expel beta").await;
    team.run(ALPHA, "expel gamma").await;
    team.shows(ADA, "why later", "most nodes that stored it were expelled").await;
    gate.open();
    team.run(ADA, "wait train").await;
    assert_eq!(super::read(team.0.root(), "project/model"), "done\n");
    team.stop().await;
}

#[deadline::test]
#[ignore = "slow"]
async fn the_service_of_an_expelled_server_leaves_the_list() {
    let Some(mut team) = Team::with_python().await else { return };
    let beta = team.join("beta", "--user ada", super::GPU).await;
    team.run(beta, &format!("serve --name notes -w beta {SERVER} {{port}}")).await;
    team.shows(ALPHA, "services", "notes").await;
    team.0.nodes[beta].kill().await.unwrap();
    team.run(ALPHA, "expel beta").await;
    assert_eq!(team.run(ALPHA, "services --json").await.trim(), "[]");
    team.stop().await;
}

#[deadline::test]
#[ignore = "slow"]
async fn a_replica_frees_its_gpus_when_no_holder_can_take_its_service_over() {
    let Some(mut team) = Team::with_python().await else { return };
    let beta = team.join("beta", "--user ada", super::GPU).await;
    let gamma = team.join("gamma", "", super::GPU).await;
    team.shows(beta, "gpus", "gamma").await;
    team.run(beta, &format!("serve --name notes -G2 {SERVER} {{port}}")).await;
    let [beta, gamma] = team.0.nodes.get_disjoint_mut([beta, gamma]).unwrap();
    tokio::try_join!(beta.kill(), gamma.kill()).unwrap();
    team.run(ALPHA, "expel beta").await;
    team.run(ALPHA, "expel gamma").await;
    has(&team.run(ALPHA, "run -G2 echo started").await, "started");
    team.stop().await;
}
