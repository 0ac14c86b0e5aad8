//! Small traces whose waits can be worked out by hand.

use super::*;

const CLEAN: &str = "submit_s,duration_s,gpus,user\n0,7200,4,ada\n60,600,8,bob\n120,60.5,1,zoë\n";

fn jobs(bytes: &[u8]) -> Vec<Job> {
    trace::parse(bytes).unwrap().0.into_iter().map(|job| Job { line: 0, nodes: 1, ..job }).collect()
}

fn secs(waits: &[Duration]) -> Vec<u64> {
    waits.iter().map(Duration::as_secs).collect()
}

#[test]
fn a_small_job_passes_a_large_one_except_in_the_order_of_submission() {
    let jobs = jobs(CLEAN.as_bytes());
    assert_eq!(secs(&baselines::replay(&jobs, &[8], Order::Submission)), [0, 7_140, 7_680]);
    assert_eq!(secs(&baselines::replay(&jobs, &[8], Order::LeastGpuTime)), [0, 7_140, 0]);
    let (waits, _) = cluster::replay(&jobs, &[8], &ProgressBar::hidden()).unwrap();
    assert_eq!(secs(&waits), [0, 7_140, 0]);
}

#[test]
fn an_interruption_costs_a_minute_and_the_time_of_the_other_job() {
    let mut jobs = jobs(CLEAN.as_bytes());
    jobs[0].is_preemptible = true;
    let (waits, interruptions) = cluster::replay(&jobs[..2], &[8], &ProgressBar::hidden()).unwrap();
    assert_eq!((secs(&waits), interruptions), (vec![660, 30], 1));
}

#[test]
fn spreadsheets_save_the_same_jobs() {
    let german = "\u{feff}sep=;\r\nUser;GPUs;Submit_s;Duration_s;\r\nbob;8;60;600;\r\n\
                  \"ada\";4,0;0;7.200;\r\n\r\nzoë;1;120;60,5;\r\n;;;;\r\n";
    let wide = format!("\u{feff}{}", CLEAN.replace(',', "\t"));
    let wide = wide.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let latin = CLEAN.replace("7200", "\"7,200\"").chars().map(|it| it as u8).collect();
    let titled = format!("Jobs of September,,,\n\n{CLEAN}").into_bytes();
    let renamed = CLEAN.replace("user", "UserName").into_bytes();
    let commented = format!("{CLEAN}# Left out, for now\n#5,5,1,ada\n").into_bytes();
    for bytes in [german.as_bytes().to_vec(), wide, latin, titled, renamed, commented] {
        assert_eq!(jobs(&bytes), jobs(CLEAN.as_bytes()));
    }
}

#[test]
fn a_bad_row_is_named_by_its_line() {
    for row in ["1,-5,1,a", "1,NaN,1,a", "1,5,1.5,a", "1,,1,a", "1,5", "1,5,5,1,a", "1,1e12,1,a"] {
        let why = trace::parse(format!("{CLEAN}\n{row}\n").as_bytes()).unwrap_err();
        assert!(why.starts_with("line 6: "), "{row}: {why}");
    }
}

#[test]
fn what_a_spreadsheet_has_changed_is_refused_with_the_cause() {
    for (rows, cause) in [
        ("46266.25,60,1,a\n46267.5,60,1,a", "line 2: 46266.25 looks like a spreadsheet's day"),
        ("0,0.0417,1,a", "line 2: elapsed is `0.0417`, which looks like days"),
        ("0,60,1,a\n#DIV/0!,60,1,a", "line 3: submit is `#DIV/0!`"),
        ("#####,60,1,a", "line 2: submit is `#####`"),
        ("0,60,1,#N/A", "line 2: user is `#N/A`"),
    ] {
        let why = trace::parse(format!("Submit,Elapsed,GPUs,User\n{rows}").as_bytes()).unwrap_err();
        assert!(why.starts_with(cause), "{why}");
    }
}

#[test]
fn sacct_counts_jobs_with_gpus_but_not_their_steps() {
    let times = "2026-09-01T08:00:00|2026-09-01T08:10:00|1-00:00:05";
    let text = format!(
        "JobID|User|Submit|Start|Elapsed|Timelimit|AllocTRES\n\
         7_1|ada|{times}|2-00:00:00|cpu=8,gres/gpu:a100=2,gres/gpu=2,gres/gpumem=9G\n\
         7_1.batch||{times}||cpu=8,gres/gpu=2\n\
         8|bob|{times}|UNLIMITED|cpu=8\n\
         9|bob|2026-09-01T09:00:00|None|00:00:00|10:00|\n"
    );
    let (jobs, left_out) = trace::parse(text.as_bytes()).unwrap();
    let [job] = &jobs[..] else { panic!("{jobs:?}") };
    assert_eq!((job.gpus, left_out), (2, 2));
    assert_eq!(secs(&[job.runs, job.limit.unwrap(), job.waited.unwrap()]), [86_405, 172_800, 600]);
}

/// The waits on one node with 8 GPUs.
fn waits_of(rows: &str, are_preemptible: bool) -> Vec<u64> {
    let mut jobs =
        trace::parse(format!("submit_s,duration_s,gpus,user {rows}").replace(' ', "\n").as_bytes())
            .unwrap()
            .0;
    jobs.iter_mut().for_each(|job| (job.nodes, job.is_preemptible) = (1, are_preemptible));
    secs(&cluster::replay(&jobs, &[8], &ProgressBar::hidden()).unwrap().0)
}

#[test]
fn light_jobs_share_their_gpu_and_slow_each_other_down() {
    let rows = b"submit_s,duration_s,gpus,user\n0,970,1,ada\n0,940,1,ada\n100,600,1,ada";
    let mut jobs = trace::parse(rows).unwrap().0;
    for (job, gib) in jobs.iter_mut().zip([20, 20, 70]) {
        (job.nodes, job.shared_mib) = (1, Some(gib << 10));
    }
    // The third one joins them, too, does not fit, and is repeated alone.
    assert_eq!(
        secs(&cluster::replay(&jobs, &[1], &ProgressBar::hidden()).unwrap().0),
        [61, 91, 931]
    );
}

#[test]
fn an_old_backlog_does_not_end_the_fair_share() {
    for (backlog, submitted) in [(4, 140_400), (12, 8 * 144_000 - 3_600)] {
        let rows = format!("{}{submitted},600,1,bob", "0,144000,8,ada ".repeat(backlog));
        assert_eq!(waits_of(&rows, false)[backlog], 3_600);
    }
}

#[test]
fn no_gpu_stays_empty_beside_a_task_that_has_run_for_days() {
    for submitted in [133_200, 8 * 86_400] {
        let rows = format!("0,864000,1,ada 60,3600,8,bob {submitted},600,1,cyd");
        assert_eq!(waits_of(&rows, false), [0, 863_940, 0]);
    }
}

#[test]
fn a_young_task_does_not_make_a_large_job_go_first() {
    let rows = "0,72000,1,ada 60,172800,8,ada 71000,3000,1,bob 72060,600,1,cyd";
    assert_eq!(waits_of(rows, false), [0, 73_940, 0, 0]);
}

#[test]
fn a_job_that_has_given_way_does_not_wait_for_the_end_of_a_long_one() {
    let waits = waits_of("0,86400,8,ada 82800,108000,1,bob", true);
    assert!(waits[0] < 25 * 60 && waits[1] < 65 * 60, "{waits:?}");
}
