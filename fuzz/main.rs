//! Connects one target of `gpuvine::fuzzing` to libFuzzer, and limits the memory of each input.

#![no_main]

use std::alloc::{GlobalAlloc, Layout, System};
use std::path::Path;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::{env, fs, process};

use gpuvine::fuzzing::{Mutator, TARGETS, Target};
use libfuzzer_sys::{fuzz_mutator, fuzz_target, fuzzer_mutate};

/// Bytes that an input of at most 64 KiB may make its reader hold at once.
const MEMORY_MAX: usize = 32 * 1024 * 1024;

static TARGET: LazyLock<Target> = LazyLock::new(|| {
    let name = env::var("GPUVINE_FUZZ_TARGET").unwrap_or_default();
    TARGETS.into_iter().find(|target| target.name == name).unwrap_or_else(|| {
        println!("{}", TARGETS.map(|target| target.name).join("\n"));
        process::exit(if name.is_empty() { 0 } else { 2 })
    })
});
static SEEDS: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| (TARGET.seeds)());
static MUTATOR: LazyLock<Mutator> = LazyLock::new(|| Mutator::new(&SEEDS));

static ALLOCATED: AtomicUsize = AtomicUsize::new(0);
static PEAK: AtomicUsize = AtomicUsize::new(0);

/// libFuzzer's own limit sees allocations only with a sanitizer, which stable Rust lacks.
struct Counting;

// SAFETY: every call goes to the system's allocator unchanged.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        PEAK.fetch_max(ALLOCATED.fetch_add(layout.size(), Relaxed) + layout.size(), Relaxed);
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        ALLOCATED.fetch_sub(layout.size(), Relaxed);
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fn save_seeds() {
    LazyLock::force(&TARGET);
    let Some(corpus) = env::var_os("GPUVINE_FUZZ_CORPUS") else { return };
    fs::create_dir_all(&corpus).unwrap();
    for (index, seed) in SEEDS.iter().enumerate() {
        assert!((TARGET.run)(seed), "seed {index} is refused: its format has changed");
        fs::write(Path::new(&corpus).join(format!("seed-{index}")), seed).unwrap();
    }
}

/// libFuzzer's own mutation, which knows the values that the target has compared.
fn mutate_bytes(bytes: &mut Vec<u8>) {
    let length = bytes.len();
    let room = length + 64;
    bytes.resize(room, 0);
    let length = fuzzer_mutate(bytes, length, room);
    bytes.truncate(length);
}

fuzz_target!(init: save_seeds(), |input: &[u8]| {
    let before = ALLOCATED.load(Relaxed);
    PEAK.store(before, Relaxed);
    (TARGET.run)(input);
    let used = PEAK.load(Relaxed) - before;
    assert!(used <= MEMORY_MAX, "an input of {} bytes needs {used} bytes", input.len());
});

fuzz_mutator!(|buffer: &mut [u8], length: usize, room: usize, seed: u32| {
    let mutated = MUTATOR.mutate(&buffer[..length], seed.into(), Some(mutate_bytes));
    let length = mutated.len().min(room);
    buffer[..length].copy_from_slice(&mutated[..length]);
    length
});
