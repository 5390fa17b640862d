//! A cached process ID that stays correct across forks.
//!
//! Leases and token generation must detect a forked child. Each lock checks at least four times,
//! and the system call takes about 0.2 us on a virtual machine. On Linux, the ID is therefore
//! cached in a page that the kernel zeroes in every child, whether created by `fork`, `clone`
//! without shared memory, or a raw system call. Zero means that the ID must be read again.
//!
//! Without such a page (other systems, no memory, or Linux before 4.14), every call asks the
//! kernel. This code runs in children of multi-threaded processes, so it must not allocate or
//! block.
#![cfg_attr(target_os = "linux", allow(unsafe_code))]

/// Returns the ID of this process.
pub(crate) fn process_id() -> u32 {
    #[cfg(target_os = "linux")]
    if let Some(kept) = kept::slot() {
        let mut process = kept.load(std::sync::atomic::Ordering::Relaxed);
        if process == 0 {
            process = std::process::id();
            kept.store(process, std::sync::atomic::Ordering::Relaxed);
        }
        return process;
    }

    std::process::id()
}

#[cfg(target_os = "linux")]
mod kept {
    use std::{
        ptr,
        sync::atomic::{AtomicPtr, AtomicU32, Ordering},
    };

    use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap_anonymous, munmap};

    /// Null until first use. Points to [`NO_PAGE`] if the system has no wipe-on-fork pages.
    static PAGE: AtomicPtr<AtomicU32> = AtomicPtr::new(ptr::null_mut());
    /// Only its address is used.
    static NO_PAGE: AtomicU32 = AtomicU32::new(0);
    /// The minimum page size. The kernel rounds up.
    const PAGE_BYTES: usize = 4_096;

    /// Returns the slot that caches the process ID, or `None` if caching is unavailable.
    pub(super) fn slot() -> Option<&'static AtomicU32> {
        let mut page = PAGE.load(Ordering::Acquire);
        if page.is_null() {
            page = make();
        }

        // SAFETY: it points to `NO_PAGE`, or to the page of `make`, which is never unmapped once it
        // is in `PAGE`, has the size and alignment of an atomic, and is only used as one.
        let slot: &'static AtomicU32 = unsafe { &*page };
        if ptr::eq(slot, &NO_PAGE) { None } else { Some(slot) }
    }

    #[cold]
    fn make() -> *mut AtomicU32 {
        let made = map().unwrap_or(ptr::from_ref(&NO_PAGE).cast_mut());
        // A lock would deadlock a child that was forked while another thread held it.
        match PAGE.compare_exchange(ptr::null_mut(), made, Ordering::AcqRel, Ordering::Acquire) {
            Ok(_) => made,
            Err(first) => {
                if !ptr::eq(made, &NO_PAGE) {
                    // SAFETY: `map` just created this mapping, and it was never published.
                    let _unmapped = unsafe { munmap(made.cast(), PAGE_BYTES) };
                }
                first
            }
        }
    }

    fn map() -> Option<*mut AtomicU32> {
        let access = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: the kernel chooses the address, so no existing mapping is affected.
        let page =
            unsafe { mmap_anonymous(ptr::null_mut(), PAGE_BYTES, access, MapFlags::PRIVATE) };
        let page = page.ok()?;

        // SAFETY: this function owns the page, which is still zeroed.
        match unsafe { madvise(page, PAGE_BYTES, Advice::LinuxWipeOnFork) } {
            Ok(()) => Some(page.cast()),
            Err(_) => {
                // SAFETY: the mapping was never published.
                let _unmapped = unsafe { munmap(page, PAGE_BYTES) };
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_id_matches_the_kernel() {
        for _ in 0..3 {
            assert_eq!(process_id(), std::process::id());
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn process_id_is_cached() {
        process_id();
        let slot = kept::slot().expect("the kernel supports wipe-on-fork pages");
        assert_eq!(slot.load(std::sync::atomic::Ordering::Relaxed), std::process::id());
    }
}
