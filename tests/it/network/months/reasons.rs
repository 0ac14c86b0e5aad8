//! A job waits only for a true reason, and all views name the same one.

use gpuvine::api::mesh::JobsQuery;

use super::team::{ADA, ALPHA, BOB, ENDLESS, SERVER, Team, has};

/// Sends one request to the service `chat`, and prints the status and the body.
const CALL: &str = "--service chat -- python3 -c 'import http.client, os
it = http.client.HTTPConnection(os.environ[\"GPUVINE_SERVICE_CHAT\"]); it.request(\"GET\", \"/input\")
it = it.getresponse(); print(it.status, it.read()); exit(it.status != 200)'";

const IGNORES_TERM: &str = "-- sh -c 'trap \"\" TERM; echo ready; exec tail -f /dev/null'";

async fn with_sleeping_service(options: &str) -> Option<Team> {
    let team = Team::with_python().await?;
    team.run(ADA, &format!("serve --name chat {options} {SERVER} {{port}}")).await;
    team.shows(ADA, "services", "idle").await;
    Some(team)
}

#[deadline::test]
async fn all_views_name_the_same_obstacle() {
    let team = Team::new().await;
    team.run(BOB, "submit -H -J kept --preemptible true").await;
    let agree = async |job: &str, options: &str, sentence: &str| {
        for view in [&format!("why {job}"), "jobs --json", &format!("run --explain {options} true")]
        {
            team.shows(BOB, view, sentence).await;
        }
    };
    for line in ["lend", "reclaim"] {
        team.run(ALPHA, line).await;
    }
    team.run(BOB, "release kept").await;
    agree("kept", "--preemptible", "alpha is taken back by its owner").await;
    team.shows(BOB, "gpus", "alpha is taken back by its owner").await;
    has(&team.run(BOB, "gpus --free").await, "no GPUs");
    has(&team.run(ALPHA, "gpus --free").await, "A100");
    for line in ["drain --reason driver", "lend --unset"] {
        team.run(ALPHA, line).await;
    }
    team.run(BOB, "submit -J plain true").await;
    agree("plain", "", "alpha accepts no new jobs (drained: driver)").await;
    for line in ["lend", "undrain"] {
        team.run(ALPHA, line).await;
    }
    agree("plain", "", "alpha is a workstation, and takes only --preemptible jobs").await;
    team.shows(BOB, "gpus", "alpha is a workstation").await;
    team.run(BOB, "hold plain").await;
    team.shows(ALPHA, "why plain", "held").await;
    team.run(ALPHA, "lend --unset").await;
    for (line, back) in [("lend", "lend --unset"), ("drain", "undrain")] {
        has(&team.run(ALPHA, line).await, "(plain) of bob");
        team.run(ALPHA, back).await;
    }
    let told = team.run(ALPHA, "reserve ada -G 2 --until +1d").await;
    has(&told, "(plain) of bob cannot start: GPUs of alpha are reserved for ada");
    team.run(BOB, "release plain").await;
    agree("plain", "", "GPUs of alpha are reserved for ada from").await;
    team.run(BOB, "submit -J next true").await;
    let told = team.shows(BOB, "why next", "are reserved for ada").await;
    assert!(!told.contains("ahead"), "{told}");
    let mut squeue = crate::support::program().command();
    squeue.arg0("squeue").args(["-n", "plain"]).env("GPUVINE_DIR", &team.0.nodes[BOB].dir);
    has(&crate::support::text(&squeue.output().await.unwrap().stdout), "ReqNodeNotAvail");
    has(&team.run(ALPHA, "limits set ada --gpus 1").await, "2 GPUs, but ada may have only 1");
    has(&team.run(ALPHA, "reserve").await, "2 GPUs, but ada may have only 1");
    team.stop().await;
}

#[deadline::test]
async fn explain_names_the_gpu_that_a_job_gets_beside_a_reservation_and_a_limit() {
    let team = Team::new().await;
    team.run(ALPHA, "reserve ada -G 1 --until +1d").await;
    for (laptop, index) in [(ADA, 0), (BOB, 1)] {
        let line = ["run", "--no-upload", "--explain", "--json", "true"];
        let told = team.0.nodes[laptop].output(&line).await.unwrap();
        let told: serde_json::Value = serde_json::from_str(&told).unwrap();
        assert_eq!(told["nodes"][0]["gpus"], serde_json::json!([index]), "{told}");
        has(&team.run(laptop, "run true").await, &format!("alpha, GPU {index}"));
    }
    team.run(ALPHA, "limits set ada --gpus 1").await;
    team.starts(ADA, "first", ENDLESS).await;
    team.shows(ADA, "run --explain true", "you use 1 of the 1 GPU").await;
    team.shows(BOB, "gpus", "first").await;
    has(&team.fails(BOB, "forward first 80").await, "belongs to ada");
    has(&team.fails(BOB, "forward first 80").await, "gpuvine serve");
    team.stop().await;
}

#[deadline::test]
async fn a_longer_time_limit_does_not_pass_a_reservation() {
    let team = Team::new().await;
    team.run(ALPHA, "reserve ada -G 2 --from +2h --until +1d").await;
    team.starts(BOB, "short", &format!("--time 10m {ENDLESS}")).await;
    for time in ["10h", "0"] {
        has(&team.fails(BOB, &format!("update short --time {time}")).await, "reserved for ada");
    }
    team.run(BOB, "update short --time 1h").await;
    has(&team.run(ALPHA, "drain").await, "(short) of bob");
    team.stop().await;
}

#[deadline::test]
#[ignore = "slow"]
async fn an_account_with_the_name_of_a_user_gets_none_of_their_reservations() {
    let mut team = Team::new().await;
    let shared = team.join("shared", "", "none").await;
    team.run(shared, "run -J first true").await;
    let name = team.0.nodes[shared].client().job("first").await.unwrap().owner;
    team.run(ALPHA, &format!("limits set @lab --members {name}")).await;
    for holder in ["@lab", &name] {
        team.run(ALPHA, &format!("reserve {holder} -G 1 --until +1d")).await;
    }
    team.run(shared, "run -G2 true").await;
    let own = team.join("own", &format!("--user {name}"), "none").await;
    team.run(shared, "submit -J second true").await;
    team.shows(shared, "why second", "are reserved for").await;
    team.run(own, "run -G2 true").await;
    team.stop().await;
}

#[deadline::test]
async fn no_job_gives_way_to_one_that_the_node_would_refuse() {
    let team = Team::new().await;
    team.starts(ADA, "training", &format!("-G2 --preemptible {ENDLESS}")).await;
    for folder in ["/nowhere", "/root"] {
        has(&team.fails(BOB, &format!("run -D {folder} true")).await, folder);
    }
    let job = team.0.nodes[ADA].client().job("training").await.unwrap();
    assert!(job.earlier.is_empty() && job.state == gpuvine::api::JobStatus::Running, "{job:?}");
    team.run(BOB, "run -D /usr true").await;
    team.shows(ADA, "why training", "preempted by a job of bob").await;
    team.stop().await;
}

#[deadline::test]
#[ignore = "slow"]
async fn an_admin_and_an_owner_cap_the_grace() {
    let team = Team::new().await;
    team.run(ALPHA, "limits set bob --max-time 2s").await;
    let told = team.fails(BOB, &format!("run --preemptible --grace 30m {IGNORES_TERM}")).await;
    has(&told, "only 2s to save its work: an admin has capped --grace");
    team.starts(ADA, "early", &format!("--preemptible --grace 30m {IGNORES_TERM}")).await;
    let told = team.run(ALPHA, "lend").await;
    assert_eq!(told.contains("which files"), !rustix::process::geteuid().is_root(), "{told}");
    let uncapped = team.run(ADA, "run --preemptible --grace 30m true").await;
    assert!(!uncapped.contains("capped"), "{uncapped}");

    team.run(ALPHA, "lend --max-grace 1m").await;
    team.starts(ADA, "late", &format!("--preemptible --grace 30m {IGNORES_TERM}")).await;
    team.shows(ADA, "logs late", "only 1m to save its work").await;
    team.shows(ADA, "logs early", "ready").await;
    for line in ["lend --max-grace 1s", "reclaim"] {
        team.run(ALPHA, line).await;
    }
    team.stop().await;
}

#[deadline::test]
async fn the_waiting_elements_of_a_running_array_are_in_the_queue() {
    let team = Team::new().await;
    team.starts(ADA, "sweep", &format!("--array 1-10 {ENDLESS}")).await;
    team.shows(ADA, "why sweep", "0 of 2 matching GPUs free").await;
    let (client, mut query) = (team.0.nodes[ALPHA].client(), JobsQuery::default());
    query.state = Some("waiting".into());
    let queue = client.mesh_jobs(&query).await.unwrap().jobs;
    let places: Vec<_> = queue.iter().map(|it| (it.job.name.as_str(), it.position)).collect();
    assert_eq!(places, [("sweep", Some(1))]);
    assert_eq!(client.mesh(None).await.unwrap().jobs_waiting, 1);
    team.stop().await;
}

#[deadline::test]
#[ignore = "slow"]
async fn a_service_wakes_under_a_new_cap() {
    let Some(team) = with_sleeping_service("--idle 1s").await else { return };
    has(&team.run(ALPHA, "limits set '*' --max-time 3d").await, "service chat of ada");
    has(&team.run(ADA, &format!("run -G0 {CALL}")).await, "200 b'weights");
    team.stop().await;
}

#[deadline::test]
#[ignore = "slow"]
async fn a_caller_hears_of_the_reservation_that_keeps_a_service_asleep() {
    let Some(team) = with_sleeping_service("--idle 5s --max-wait 4s").await else { return };
    let told = team.run(ALPHA, "reserve bob -G 2 --from +20h --until +2d").await;
    has(&told, "service chat of ada cannot start");
    let call = format!("run -G0 {CALL}");
    let (answer, _) =
        tokio::join!(team.fails(ADA, &call), team.shows(ADA, "services", "reserved for bob"));
    assert!(answer.contains("503") && answer.contains("reserved for bob"), "{answer}");
    team.stop().await;
}

#[deadline::test]
#[ignore = "slow"]
async fn a_service_gets_its_gpu_before_its_callers() {
    let Some(team) = with_sleeping_service("--idle 10s --max-wait 20s").await else { return };
    team.run(ADA, &format!("submit -J callers --array 1-4 {CALL}")).await;
    team.run(ADA, "wait callers").await;
    team.stop().await;
}

#[deadline::test]
#[ignore = "slow"]
async fn a_refusal_ends_as_soon_as_the_port_is_free() {
    let Some(team) = Team::with_python().await else { return };
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port();
    team.run(ADA, &format!("serve -d --name chat --port {port} {SERVER} {port}")).await;
    team.shows(ADA, "services", "is in use").await;
    drop(taken);
    team.shows(ADA, "services", "ready").await;
    team.stop().await;
}

#[deadline::test]
#[ignore = "slow"]
async fn a_service_gives_way_to_one_that_needs_its_port() {
    let Some(team) = Team::with_python().await else { return };
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let rest = format!("-G2 --replicas 1 --port {port} {SERVER} {port}");
    team.run(ADA, &format!("serve --name first --preemptible {rest}")).await;
    team.run(BOB, &format!("serve -d --name second {rest}")).await;
    team.shows(BOB, "services", "ready").await;
    team.stop().await;
}

#[deadline::test]
#[ignore = "slow"]
async fn a_caller_on_all_gpus_does_not_take_turns_with_its_service() {
    let Some(team) = with_sleeping_service("--idle 1s").await else { return };
    assert_eq!(team.run(ADA, "run -q -G2 --service chat printenv GPUVINE_ATTEMPT").await, "1\n");
    team.stop().await;
}
