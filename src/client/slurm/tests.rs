//! Tests of Slurm's options.

use proptest::prelude::*;

use super::*;
use crate::api::ExpectedEnd;
use crate::slurm::processes::Processes;

fn words(line: &str) -> Vec<OsString> {
    shlex::split(line).unwrap().into_iter().map(OsString::from).collect()
}

fn options(line: &str) -> Result<SlurmOptions, String> {
    SlurmOptions::new(&getopt::scan(&SBATCH, &words(line))?.0)
}

fn job(line: &str) -> JobOptions {
    options(line).unwrap().job
}

#[test]
fn a_line_is_split_as_by_getopt() {
    let line = words("-HQ -t5 -J -x --arr 0-3 --nice --comment= job.sh -N2");
    let (given, rest) = getopt::scan(&SBATCH, &line).unwrap();
    let shown = given.iter().map(|it| format!("{}={}", it.name, it.value.display()));
    let expected = "hold= quiet= time=5 job-name=-x array=0-3 nice= comment=";
    assert_eq!(shown.collect::<Vec<_>>().join(" "), expected);
    assert_eq!(rest, ["job.sh", "-N2"]);
    let (given, others) = getopt::scan_all("signal:s= quiet:Q", &words("7 -s 1 8 -Q")).unwrap();
    assert_eq!((given.len(), others), (2, vec!["7".to_owned(), "8".into()]));
}

#[test]
fn gres_overrides_the_gpus_of_each_node_unless_it_asks_for_none() {
    for (gres, count) in [("gpu:1", 1), ("gpu:4", 4), ("gpu:0", 2), ("none", 2)] {
        assert_eq!(job(&format!("--gres={gres} --gpus-per-node=2")).gpu_count(), count);
        assert_eq!(job(&format!("--gpus-per-node=2 --gres={gres}")).gpu_count(), count);
    }
}

#[test]
fn options_of_slurm_mean_the_same() {
    let gpus = |spec: &str| Some(spec.parse::<GpuSpec>().unwrap());
    assert_eq!(job("--gres=gpu").gpus, gpus("1"));
    assert_eq!(job("-G a100:4").shares.gpus_in_all, gpus("a100:4"));
    assert_eq!(job("--gpus-per-node=a100:4").gpus, gpus("a100:4"));
    assert_eq!((job("-N 2-4").nodes, job("-c 8").cpus), (Some(2), Some(8)));
    assert_eq!((job("--mem=4000").mem, job("--mem=0").mem), (Some(4000 << 20), None));
    assert_eq!(
        (job("--mem=8GB").mem, job("--time=UNLIMITED").time.unwrap().secs),
        (Some(8 << 30), 0)
    );
    assert_eq!(job("--export=all,PATH,SURELY_NOT_SET,A=b").env, ["PATH", "A=b"]);
    assert_eq!(job("--tasks-per-node 2").ntasks_per_node, "2".parse::<Processes>().ok());
    assert_eq!(job("-x n[1-2],m").exclude, ["n1", "n2", "m"]);
    let named = job("-C [v100] -w n[0-1]");
    assert_eq!(named.filter.unwrap().to_string(), "v100 & (node = n0 | node = n1)");
    assert_eq!(named.nodes, Some(2));
    let after = job("-d afterok:1:2_5,afternotok:3").after;
    let after: Vec<_> = after.iter().map(|it| (it.job.as_str(), it.end)).collect();
    let (ok, not) = (ExpectedEnd::Success, ExpectedEnd::Failure);
    assert_eq!(after, [("1", ok), ("2.5", ok), ("3", not)]);
    let image = job("--container-image=nvcr.io#nvidia/pytorch:24.07-py3").image;
    assert_eq!(image.unwrap(), "nvcr.io/nvidia/pytorch:24.07-py3");
    let ignored = options("-A lab --mail-user=a").unwrap().ignored;
    assert_eq!(ignored.iter().map(|it| &it.typed).collect::<Vec<_>>(), ["-A", "--mail-user"]);
}

#[test]
fn what_would_change_the_result_is_refused_by_name() {
    for (line, why) in [
        ("--uid=7", "--uid 7: gpuvine has no such option"),
        ("--gres=nvme:1", "--gres nvme:1: a job gets GPUs and nothing else"),
        ("-d afterok:1?afterok:2", "-d afterok:1?afterok:2: aftercorr, `?` and"),
        ("-n 0", "-n 0: it is not a number from 1"),
        ("--gre=gpu:2", "--gre could be --gres, --gres-flags"),
        ("--nosuch", "gpuvine knows no option --nosuch"),
        ("--=1", "gpuvine knows no option --"),
        ("-P x", "gpuvine knows no option -P"),
        ("--hold=1", "--hold takes no value"),
        ("-t", "-t needs a value"),
    ] {
        let told = options(line).unwrap_err();
        assert!(told.starts_with(why), "{told}");
    }
}

proptest! {
    #[test]
    fn no_line_panics(line in prop::collection::vec("-{0,2}[a-zA-Z=é\\[\\],0-9-]{0,8}", 0..5)) {
        let words: Vec<OsString> = line.into_iter().map(OsString::from).collect();
        let _ = getopt::scan(&SBATCH, &words).map(|(given, _)| SlurmOptions::new(&given));
    }
}
