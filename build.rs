//! How the programs of both packages are linked.

use std::env;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// Links the unwinder into the program, which then loads one library less at each start.
const STATIC_UNWINDER: &str = "-Wl,--push-state,--whole-archive,-l:libgcc_eh.a,--pop-state";

/// Keeps together the code that a short command executes, which then has far fewer page faults.
const HOT_CODE: &str = "packaging/hot-code.ld";

fn main() {
    // `fuzz/run` sets it.
    println!("cargo::rustc-check-cfg=cfg(fuzzing)");
    println!("cargo::rustc-check-cfg=cfg(quick_start)");
    // Cargo looks at this file anyway.
    println!("cargo::rerun-if-env-changed=CARGO_CFG_TARGET_FEATURE");
    println!("cargo::rerun-if-env-changed=GPUVINE_PIE");
    // At a fixed address: a position-independent program has forty thousand pointers to mend at
    // each start, which is half of what the start of a short `gpuvine run` costs. Libraries, stack
    // and heap still lie elsewhere each time. Who wants the program itself to as well sets
    // GPUVINE_PIE=1 when building it.
    let is = |name: &str, wanted: &str| env::var(name).is_ok_and(|value| value == wanted);
    let is_static = env::var("CARGO_CFG_TARGET_FEATURE")
        .is_ok_and(|features| features.split(',').any(|feature| feature == "crt-static"));
    let is_glibc = is("CARGO_CFG_TARGET_OS", "linux") && is("CARGO_CFG_TARGET_ENV", "gnu");
    if is_glibc && !is_static && !is("GPUVINE_PIE", "1") {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
    if !is_glibc || is_static || !is("CARGO_PKG_NAME", "gpuvine") {
        return;
    }
    // `src/quick_start.rs` needs this option. zig, which links the packages, takes only one dash.
    if links_with("-Wl,-wrap,unused").unwrap_or(false) {
        println!("cargo::rustc-link-arg-bins=-Wl,-wrap,pthread_getattr_np");
        println!("cargo::rustc-cfg=quick_start");
    }
    if is("PROFILE", "release") {
        println!("cargo::rerun-if-changed={HOT_CODE}");
        let script = std::path::absolute(HOT_CODE).unwrap_or_default();
        for argument in [STATIC_UNWINDER, &format!("-T{}", script.display())] {
            if links_with(argument).unwrap_or(false) {
                println!("cargo::rustc-link-arg-bins={argument}");
            }
        }
    }
}

/// Whether the linker of this build takes an argument. gold and mold cannot read a linker script
/// that adds a section, and not each C compiler has the unwinder of GCC.
fn links_with(argument: &str) -> Option<bool> {
    let folder = PathBuf::from(env::var_os("OUT_DIR")?);
    std::fs::write(folder.join("empty.rs"), "fn main() {}").ok()?;
    let flags = env::var("CARGO_ENCODED_RUSTFLAGS").unwrap_or_default();
    let mut rustc = Command::new(env::var_os("RUSTC")?);
    rustc.arg(folder.join("empty.rs")).arg("--out-dir").arg(&folder);
    rustc.arg("--target").arg(env::var_os("TARGET")?).arg(format!("-Clink-arg={argument}"));
    rustc.args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
    rustc.args(flags.split('\x1f').filter(|flag| !flag.is_empty()));
    Some(rustc.stderr(Stdio::null()).status().ok()?.success())
}
