//! CPU prefetching of bytes that will be read soon. The intrinsic requires `unsafe`.

/// How many rows ahead a copy loop prefetches.
pub const ROWS_AHEAD: usize = 12;

/// Prefetches up to 192 bytes; the hardware prefetcher handles the rest. No branch depends on the length.
#[inline(always)]
pub fn prefetch(bytes: &[u8]) {
    for at in [0, 64, 128, 192] {
        line(bytes.as_ptr().wrapping_add(bytes.len().min(at)));
    }
}

/// For a walk over short records, where each length must be read to find the next: prefetches a few records further on in `rest`.
#[inline(always)]
pub fn prefetch_walk(rest: &[u8]) {
    const BYTES_AHEAD: usize = 2048;
    for at in [0, 64, 128, 192, 256, 320] {
        line(rest.as_ptr().wrapping_add(BYTES_AHEAD + at));
    }
}

#[cfg(all(target_arch = "x86_64", not(miri)))]
#[expect(unsafe_code, reason = "an instruction of the processor")]
#[inline(always)]
fn line(at: *const u8) {
    // SAFETY: a prefetch never faults and changes nothing that the program can see, at any address.
    unsafe { std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(at.cast()) }
}

#[cfg(not(all(target_arch = "x86_64", not(miri))))]
fn line(_at: *const u8) {}
