//! Replaces the functions of libc through which Rust's standard library reaches threads, clocks, randomness, disks and sockets.
//!
//! The linker prefers a program's own definitions, so they apply to every crate of this test. A thread that isn't simulated gets
//! the real function. `syscall`, `fcntl` and `open64` are variadic in C; on Linux, x86-64 and arm64 pass their integers like fixed ones.
#![allow(unsafe_code, reason = "it implements C functions")]

use std::ffi::{CStr, c_char, c_int, c_long, c_uint, c_void};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;
use std::sync::atomic::{AtomicPtr, AtomicU32, Ordering};

use libc::{
    clockid_t, epoll_event, iovec, mode_t, off64_t, pid_t, pthread_attr_t, pthread_t, size_t, sockaddr_in, socklen_t, ssize_t,
    timespec,
};

use super::network::{self, network, object_of};
use super::scheduler::{self, Baton, Event, NEVER};
use super::{disk, process};

/// The monotonic clock at the start, µs; programs may subtract from it.
const BOOTED_US: u64 = 1_000_000_000;
/// The wall clock at the start, µs since 1970.
const WALL_US: u64 = 1_800_000_000_000_000;

/// Those of each host.
const CPUS: usize = 3;

/// Each thread's stack has a range of this size, from [`STACKS_ADDRESS`] on, where nothing else is mapped.
const STACK_RANGE_BYTES: usize = 1 << 30;
const STACKS_ADDRESS: usize = 1 << 45;
const GUARD_BYTES: usize = 4096;

type StartRoutine = extern "C" fn(*mut c_void) -> *mut c_void;

/// Defines each function with the given body for simulated threads, and `real::NAME`, which calls libc's.
macro_rules! replace {
    ($(fn $name:ident($($argument:ident: $type:ty),*) -> $result:ty $body:block)*) => {
        mod real {
            use super::*;

            $(pub unsafe fn $name($($argument: $type),*) -> $result {
                static ADDRESS: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());
                let address = look_up(&ADDRESS, concat!(stringify!($name), "\0"));
                // SAFETY: libc's function of this name has this signature, and the caller keeps its contract.
                unsafe { std::mem::transmute::<*mut c_void, unsafe extern "C" fn($($type),*) -> $result>(address)($($argument),*) }
            })*
        }

        $(#[unsafe(no_mangle)]
        unsafe extern "C" fn $name($($argument: $type),*) -> $result {
            // SAFETY: the caller keeps the contract of libc's function, and the bodies use their arguments only as that would.
            unsafe { if scheduler::is_simulated() $body else { real::$name($($argument),*) } }
        })*
    };
}

replace! {
    fn pthread_create(thread: *mut pthread_t, attributes: *const pthread_attr_t, main: StartRoutine, data: *mut c_void) -> c_int {
        let (id, baton) = scheduler::add_thread();
        let start = Box::into_raw(Box::new(Start { main, data, baton }));
        let attributes = with_fixed_stack(attributes, id);
        assert_eq!(real::pthread_create(thread, &raw const attributes, run_thread, start.cast()), 0, "cannot start a thread");
        // The real handle is joined as soon as the thread ends, and may then be reused.
        *thread = id as pthread_t;
        0
    }

    fn pthread_join(thread: pthread_t, result: *mut *mut c_void) -> c_int {
        scheduler::join(thread as usize);
        0
    }

    fn pthread_detach(thread: pthread_t) -> c_int {
        0
    }

    // `std` insists on a guard page. The unmapped gap below each stack is one.
    fn pthread_attr_getguardsize(attributes: *const pthread_attr_t, bytes: *mut size_t) -> c_int {
        *bytes = GUARD_BYTES;
        0
    }

    fn sched_getaffinity(thread: pid_t, bytes: size_t, cpus: *mut libc::cpu_set_t) -> c_int {
        cpus.cast::<u8>().write_bytes(0, bytes);
        for cpu in 0..CPUS {
            libc::CPU_SET(cpu, &mut *cpus);
        }
        0
    }

    fn sched_yield() -> c_int {
        scheduler::pause();
        0
    }

    fn syscall(number: c_long, a: usize, b: usize, c: usize, d: usize, e: usize, f: usize) -> c_long {
        match number {
            libc::SYS_futex => futex(a as *const AtomicU32, b as c_int, c as u32, d as *const timespec),
            libc::SYS_getrandom => getrandom(a as *mut c_void, b, c as c_uint) as c_long,
            // The kernel would complete operations in an order of its own; storage falls back to threads.
            libc::SYS_io_uring_setup => failed(libc::ENOSYS).into(),
            _ => real::syscall(number, a, b, c, d, e, f),
        }
    }

    fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
        // Every loop of a core reads the clock, so even a busy one lets the others run.
        scheduler::pause_now_and_then();
        *time = now(clock == libc::CLOCK_REALTIME);
        0
    }

    fn clock_nanosleep(clock: clockid_t, flags: c_int, time: *const timespec, rest: *mut timespec) -> c_int {
        scheduler::wait(None, deadline_us(time.as_ref(), flags & libc::TIMER_ABSTIME != 0, clock == libc::CLOCK_REALTIME));
        0
    }

    fn getrandom(buffer: *mut c_void, len: size_t, flags: c_uint) -> ssize_t {
        scheduler::random(|random| {
            for at in 0..len {
                buffer.cast::<u8>().add(at).write(random.next()as u8);
            }
        });
        len as ssize_t
    }

    fn getpid() -> pid_t {
        scheduler::process() as pid_t + 100
    }

    fn open64(path: *const c_char, flags: c_int, mode: mode_t) -> c_int {
        // Only some kernels allow it on tmpfs.
        if flags & libc::O_DIRECT != 0 {
            return failed(libc::EINVAL);
        }
        let name = text(path);
        // The memory of the real machine must not matter.
        if ["/proc/self/cgroup", "/proc/self/status", "/proc/meminfo"].contains(&name.as_str()) {
            return failed(libc::ENOENT);
        }
        if flags & libc::O_CREAT == 0 {
            disk::await_open();
            return disk::opened(real::open64(path, flags, mode), name);
        }

        let created = disk::create(&name).map(|()| disk::opened(real::open64(path, flags, mode), name));
        created.map_or_else(failed, |file| touched(file, file))
    }

    fn mkdir(path: *const c_char, mode: mode_t) -> c_int {
        disk::create(&text(path)).map_or_else(failed, |()| real::mkdir(path, mode))
    }

    fn rename(from: *const c_char, to: *const c_char) -> c_int {
        disk::change("rename", &text(from));
        real::rename(from, to)
    }

    fn unlink(path: *const c_char) -> c_int {
        disk::change("remove", &text(path));
        real::unlink(path)
    }

    fn unlinkat(folder: c_int, path: *const c_char, flags: c_int) -> c_int {
        disk::change("remove", &text(path));
        real::unlinkat(folder, path, flags)
    }

    fn write(file: c_int, data: *const c_void, len: size_t) -> ssize_t {
        if object_of(file).is_some() {
            return send(file, data, len, 0);
        }
        disk::write(file, len, None).map_or_else(|errno| failed(errno) as ssize_t, |len| touched(file, real::write(file, data, len)))
    }

    fn pwrite64(file: c_int, data: *const c_void, len: size_t, offset: off64_t) -> ssize_t {
        disk::write(file, len, Some(offset as u64)).map_or_else(|errno| failed(errno) as ssize_t, |len| touched(file, real::pwrite64(file, data, len, offset)))
    }

    fn fsync(file: c_int) -> c_int {
        disk::sync(file).map_or_else(failed, |()| 0)
    }

    fn fdatasync(file: c_int) -> c_int {
        fsync(file)
    }

    fn statvfs(path: *const c_char, result: *mut libc::statvfs) -> c_int {
        let (capacity_bytes, free_bytes) = disk::space();
        *result = std::mem::zeroed();
        (*result).f_frsize = 1;
        (*result).f_blocks = capacity_bytes;
        (*result).f_bavail = free_bytes;
        0
    }

    fn close(file: c_int) -> c_int {
        network().close(file);
        real::close(file)
    }

    fn fcntl(file: c_int, command: c_int, argument: usize) -> c_int {
        let result = real::fcntl(file, command, argument);
        object_of(file).filter(|_| command == libc::F_DUPFD_CLOEXEC).map_or(result, |object| network().open(result, Some(object)))
    }

    // A real one reserves the number of each simulated descriptor.
    fn eventfd(count: c_uint, flags: c_int) -> c_int {
        network().open(real::eventfd(0, 0), None)
    }

    fn epoll_create1(flags: c_int) -> c_int {
        eventfd(0, 0)
    }

    fn epoll_ctl(epoll: c_int, operation: c_int, file: c_int, event: *mut epoll_event) -> c_int {
        match object_of(epoll).zip(object_of(file)) {
            Some((_, object)) if operation == libc::EPOLL_CTL_DEL => network().unwatch(object, file),
            Some((epoll, object)) => network().watch(object, epoll, file, (*event).u64),
            // Tokio's pipe for signals is real, and stays silent.
            None => {}
        }
        0
    }

    fn socketpair(domain: c_int, kind: c_int, protocol: c_int, files: *mut [c_int; 2]) -> c_int {
        *files = [eventfd(0, 0), eventfd(0, 0)];
        let sockets = (*files).map(|file| object_of(file).unwrap());
        network().pair(sockets);
        0
    }

    fn epoll_wait(epoll: c_int, events: *mut epoll_event, events_max: c_int, timeout_ms: c_int) -> c_int {
        let deadline_us = u64::try_from(timeout_ms).map_or(NEVER, |ms| scheduler::now_us() + ms * 1_000);
        let found = network::poll(object_of(epoll).unwrap(), events_max as usize, deadline_us);
        events.copy_from(found.as_ptr(), found.len());
        found.len() as c_int
    }

    fn socket(domain: c_int, kind: c_int, protocol: c_int) -> c_int {
        if domain == libc::AF_INET { eventfd(0, 0) } else { failed(libc::EAFNOSUPPORT) }
    }

    fn setsockopt(file: c_int, level: c_int, name: c_int, value: *const c_void, len: socklen_t) -> c_int {
        0
    }

    fn getsockopt(file: c_int, level: c_int, name: c_int, value: *mut c_int, len: *mut socklen_t) -> c_int {
        let is_refused = name == libc::SO_ERROR && object_of(file).is_some_and(|socket| network().is_refused(socket));
        *value = if is_refused { libc::ECONNREFUSED } else { 0 };
        0
    }

    fn bind(file: c_int, address: *const sockaddr_in, len: socklen_t) -> c_int {
        let is_taken = object_of(file).is_some_and(|socket| !network().bind(socket, address_of(*address)));
        if is_taken { failed(libc::EADDRINUSE) } else { 0 }
    }

    fn listen(file: c_int, backlog: c_int) -> c_int {
        0
    }

    fn connect(file: c_int, address: *const sockaddr_in, len: socklen_t) -> c_int {
        if let Some(socket) = object_of(file) {
            network().connect(socket, address_of(*address));
        }
        failed(libc::EINPROGRESS)
    }

    fn accept4(file: c_int, address: *mut sockaddr_in, len: *mut socklen_t, flags: c_int) -> c_int {
        let Some(socket) = object_of(file).and_then(|listener| network().accept(listener)) else { return failed(libc::EAGAIN) };
        getsockname(file, address, len);
        network().open(real::eventfd(0, 0), Some(socket))
    }

    fn getsockname(file: c_int, address: *mut sockaddr_in, len: *mut socklen_t) -> c_int {
        let own = object_of(file).and_then(|socket| network().address(socket)).unwrap_or(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0));
        let sin_port = own.port().to_be();
        let sin_addr = libc::in_addr { s_addr: own.ip().to_bits().to_be() };
        *address = sockaddr_in { sin_family: libc::AF_INET as _, sin_port, sin_addr, sin_zero: [0; 8] };
        *len = size_of::<sockaddr_in>() as socklen_t;
        0
    }

    fn getpeername(file: c_int, address: *mut sockaddr_in, len: *mut socklen_t) -> c_int {
        getsockname(file, address, len)
    }

    fn send(file: c_int, data: *const c_void, len: size_t, flags: c_int) -> ssize_t {
        writev(file, &iovec { iov_base: data.cast_mut(), iov_len: len }, 1)
    }

    fn writev(file: c_int, parts: *const iovec, count: c_int) -> ssize_t {
        let Some(object) = object_of(file) else { return real::writev(file, parts, count) };
        let bytes = |part: &iovec| std::slice::from_raw_parts(part.iov_base.cast::<u8>(), part.iov_len);
        let data = Vec::from_iter(std::slice::from_raw_parts(parts, count as usize).iter().map(bytes)).concat();
        let len = data.len();
        network().send(object, data);
        len as ssize_t
    }

    fn recv(file: c_int, buffer: *mut u8, len: size_t, flags: c_int) -> ssize_t {
        let Some(socket) = object_of(file) else { return real::recv(file, buffer, len, flags) };
        let received = network().receive(socket, std::slice::from_raw_parts_mut(buffer, len));
        received.map_or_else(|errno| failed(errno) as ssize_t, |len| len as ssize_t)
    }

    fn shutdown(file: c_int, how: c_int) -> c_int {
        if let Some(socket) = object_of(file) {
            network().shut_down(socket);
        }
        0
    }
}

fn address_of(address: sockaddr_in) -> SocketAddrV4 {
    SocketAddrV4::new(Ipv4Addr::from_bits(u32::from_be(address.sin_addr.s_addr)), u16::from_be(address.sin_port))
}

fn look_up(cached: &AtomicPtr<c_void>, name: &str) -> *mut c_void {
    if cached.load(Ordering::Relaxed).is_null() {
        // SAFETY: the name ends with a zero.
        cached.store(unsafe { libc::dlsym(libc::RTLD_NEXT, name.as_ptr().cast()) }, Ordering::Relaxed);
    }
    cached.load(Ordering::Relaxed)
}

/// Hash maps derive their seeds from the address of the stack, so it must be the same in each run.
unsafe fn with_fixed_stack(requested: *const pthread_attr_t, thread: usize) -> pthread_attr_t {
    let address = std::ptr::without_provenance_mut(STACKS_ADDRESS + thread * STACK_RANGE_BYTES);
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE | libc::MAP_STACK | libc::MAP_FIXED_NOREPLACE;
    // SAFETY: `std` always passes attributes, and the mapping replaces nothing.
    unsafe {
        let mut attributes = std::mem::zeroed();
        let mut bytes = 0;
        libc::pthread_attr_getstacksize(requested, &raw mut bytes);
        let stack = libc::mmap(address, bytes, libc::PROT_READ | libc::PROT_WRITE, flags, -1, 0);
        assert_eq!(stack, address, "cannot map a stack");
        libc::pthread_attr_init(&raw mut attributes);
        libc::pthread_attr_setstack(&raw mut attributes, stack, bytes);
        attributes
    }
}

struct Start {
    main: StartRoutine,
    data: *mut c_void,
    baton: Arc<Baton>,
}

extern "C" fn run_thread(start: *mut c_void) -> *mut c_void {
    // SAFETY: `pthread_create` has passed this box to this thread alone.
    let (start, own) = unsafe { (Box::from_raw(start.cast::<Start>()), libc::pthread_self()) };
    // SAFETY: nobody else has the thread's real handle.
    let reap = move || _ = unsafe { real::pthread_join(own, std::ptr::null_mut()) };
    scheduler::run_thread(&start.baton, || _ = (start.main)(start.data), Box::new(reap));
    std::ptr::null_mut()
}

/// All locks, channels and parked threads of `std` wait here.
unsafe fn futex(word: *const AtomicU32, operation: c_int, value: u32, timeout: *const timespec) -> c_long {
    let event = Event::Address(word.addr());
    match operation & libc::FUTEX_CMD_MASK {
        libc::FUTEX_WAKE | libc::FUTEX_WAKE_BITSET => {
            let woken = scheduler::wake(event, value as usize);
            scheduler::pause_now_and_then();
            woken as c_long
        }
        kind @ (libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET) => {
            // SAFETY: a wait passes a live word, and a valid timeout or none.
            let (current, timeout) = unsafe { ((*word).load(Ordering::SeqCst), timeout.as_ref()) };
            if current != value {
                return failed(libc::EAGAIN).into();
            }
            let until_us = deadline_us(timeout, kind == libc::FUTEX_WAIT_BITSET, operation & libc::FUTEX_CLOCK_REALTIME != 0);
            if scheduler::wait(Some(event), until_us) { 0 } else { failed(libc::ETIMEDOUT).into() }
        }
        other => panic!("futex operation {other} is not simulated"),
    }
}

fn origin_us(is_wall_clock: bool) -> u64 {
    if is_wall_clock { WALL_US.saturating_add_signed(process::clock_skew_us()) } else { BOOTED_US }
}

fn now(is_wall_clock: bool) -> timespec {
    let us = origin_us(is_wall_clock) + scheduler::now_us();
    timespec { tv_sec: (us / 1_000_000) as _, tv_nsec: (us % 1_000_000 * 1_000) as _ }
}

/// Gives a file the virtual time, in place of the real one that a call has just given it. Passes on that call's `result`.
fn touched<T>(file: c_int, result: T) -> T {
    if file > libc::STDERR_FILENO {
        // SAFETY: the array has the two times that it reads.
        unsafe { libc::futimens(file, [now(true); 2].as_ptr()) };
    }
    result
}

fn deadline_us(time: Option<&timespec>, is_absolute: bool, is_wall_clock: bool) -> u64 {
    let Some(time) = time else { return NEVER };
    let us = (time.tv_sec as u64).saturating_mul(1_000_000).saturating_add((time.tv_nsec as u64).div_ceil(1_000));
    if is_absolute { us.saturating_sub(origin_us(is_wall_clock)) } else { us.saturating_add(scheduler::now_us()) }
}

unsafe fn text(path: *const c_char) -> String {
    // SAFETY: the caller passes a C string.
    unsafe { CStr::from_ptr(path) }.to_string_lossy().into_owned()
}

fn failed(errno: c_int) -> c_int {
    // SAFETY: each thread has its own `errno`.
    unsafe { *libc::__errno_location() = errno };
    -1
}

/// Releases the lock of a file, as the end of its process would.
pub(super) fn unlock(file: c_int) {
    // SAFETY: it touches no memory, and merely fails if the descriptor is closed.
    unsafe { libc::flock(file, libc::LOCK_UN) };
}
