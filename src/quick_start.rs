//! Stands in for a few functions of glibc, which would take a tenth of the time of `sbatch` before
//! it begins. This is a module of the program, so programs that use the library are not affected.

#![expect(unsafe_code, reason = "these are functions of the C library")]

use std::ffi::{CStr, c_int};

use nix::libc::{self, pthread_attr_t, pthread_t};
use rustix::process::{Resource, getpid, getrlimit};

// Without these three, each start would load libm for them alone.

// SAFETY: it has the signature and the meaning of the C function.
#[unsafe(no_mangle)]
extern "C" fn log(x: f64) -> f64 {
    libm::log(x)
}

// SAFETY: it has the signature and the meaning of the C function.
#[unsafe(no_mangle)]
extern "C" fn log10(x: f64) -> f64 {
    libm::log10(x)
}

// SAFETY: it has the signature and the meaning of the C function.
#[unsafe(no_mangle)]
extern "C" fn pow(x: f64, y: f64) -> f64 {
    libm::pow(x, y)
}

/// The optimizer sees no calls of these, because it makes them only from its own instructions.
#[used]
static KEPT: ([extern "C" fn(f64) -> f64; 2], extern "C" fn(f64, f64) -> f64) = ([log, log10], pow);

unsafe extern "C" {
    fn __real_pthread_getattr_np(thread: pthread_t, attributes: *mut pthread_attr_t) -> c_int;
}

/// Rust asks at each start where the stack ends, to name a later overflow. For the main thread,
/// glibc would parse `/proc/self/maps`. `build.rs` lets the linker send the calls here.
///
/// # Safety
/// As for `pthread_getattr_np`: the thread exists, and `attributes` can be written.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_pthread_getattr_np(
    thread: pthread_t,
    attributes: *mut pthread_attr_t,
) -> c_int {
    // SAFETY: see above. The attributes only hold the address; nobody reads or writes there.
    unsafe {
        let is_main = thread == libc::pthread_self() && rustix::thread::gettid() == getpid();
        if let Some((lowest, size)) = is_main.then(main_stack).flatten()
            && libc::pthread_attr_init(attributes) == 0
        {
            return libc::pthread_attr_setstack(attributes, lowest as *mut _, size);
        }
        __real_pthread_getattr_np(thread, attributes)
    }
}

/// The lowest address to which the stack of the main thread can grow, and its size then. `None` if
/// it has no limit. Linux puts the path of the program at its top, followed by a null pointer.
fn main_stack() -> Option<(usize, usize)> {
    // SAFETY: `getauxval` has no conditions, and returns 0 for an unknown entry.
    let [path, page] = [libc::AT_EXECFN, libc::AT_PAGESZ].map(|it| unsafe { libc::getauxval(it) });
    // SAFETY: this entry is a C string, which lasts as long as the process.
    let length = (path != 0).then(|| unsafe { CStr::from_ptr(path as *const _) }.count_bytes())?;
    let (end, page) = (path as usize + length + 1 + size_of::<usize>(), page as usize);
    let limit = usize::try_from(getrlimit(Resource::Stack).current?).ok()?;
    let size = limit - limit.checked_rem(page)?;
    Some((end.checked_next_multiple_of(page)?.checked_sub(size)?, size))
}
