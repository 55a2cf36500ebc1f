//! Makes the CPU's time-stamp counter return the virtual time.
//!
//! RDTSC traps. That is slow, so the first trap at an address replaces the instruction with a jump to equivalent code.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use kernel::host::CLOCK_READING;
use kernel::with;

const RDTSC: [u8; 2] = [0x0f, 0x31];
/// Without ASLR, this address is free and within a 32-bit jump of the executable.
const STUBS: usize = 0x5555_5000_0000;
const STUBS_BYTES: usize = 1 << 16;
const JUMP_BYTES: usize = 5;
const ANY_ACCESS: i32 = libc::PROT_READ | libc::PROT_WRITE | libc::PROT_EXEC;

static NEXT_STUB: AtomicUsize = AtomicUsize::new(STUBS);

unsafe extern "C" {
    fn __sigaction(signal: i32, new: *const libc::sigaction, old: *mut libc::sigaction) -> i32;
}

/// Makes RDTSC raise SIGSEGV, whose handler emulates it.
pub unsafe fn trap() {
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_FIXED_NOREPLACE;
    assert_eq!(
        libc::mmap(STUBS as _, STUBS_BYTES, ANY_ACCESS, flags, -1, 0) as usize,
        STUBS
    );
    let action = libc::sigaction {
        sa_sigaction: on_fault as *const () as usize,
        sa_flags: libc::SA_SIGINFO | libc::SA_NODEFER,
        ..std::mem::zeroed()
    };
    __sigaction(libc::SIGSEGV, &raw const action, std::ptr::null_mut());
    assert_eq!(libc::prctl(libc::PR_SET_TSC, libc::PR_TSC_SIGSEGV), 0);
}

/// Keeps the server from replacing that handler.
#[unsafe(no_mangle)]
unsafe extern "C" fn sigaction(
    signal: i32,
    new: *const libc::sigaction,
    old: *mut libc::sigaction,
) -> i32 {
    let new = if signal == libc::SIGSEGV {
        std::ptr::null()
    } else {
        new
    };
    __sigaction(signal, new, old)
}

unsafe extern "C" fn on_fault(_: i32, info: &libc::siginfo_t, context: &mut libc::ucontext_t) {
    let registers = &mut context.uc_mcontext.gregs;
    if info.si_code != libc::SI_KERNEL
        || *(registers[libc::REG_RIP as usize] as *const [u8; 2]) != RDTSC
    {
        libc::signal(libc::SIGSEGV, libc::SIG_DFL); // a real fault, which now repeats and ends the process
        return;
    }
    if patch(registers[libc::REG_RIP as usize] as usize).is_some() {
        return;
    }
    let ticks = with(|kernel| {
        kernel.now += CLOCK_READING;
        kernel.now as i64
    });
    registers[libc::REG_RAX as usize] = ticks & 0xffff_ffff;
    registers[libc::REG_RDX as usize] = ticks >> 32;
    registers[libc::REG_RIP as usize] += RDTSC.len() as i64;
}

/// Redirects the RDTSC at `site` to a stub. The jump also overwrites the next instruction, so that must be a known one.
unsafe fn patch(site: usize) -> Option<()> {
    let following = *((site + RDTSC.len()) as *const [u8; 4]);
    let displaced = match following {
        [0x48, 0xc1, 0xe2, 0x20] => &following[..], // shl rdx, 32
        [0x48 | 0x49, 0x89, 0xc0..=0xff, _] => &following[..3], // mov between registers
        _ => return None,
    };
    let stub = NEXT_STUB.load(Relaxed);
    let mut code = vec![0x48, 0xb8]; // mov rax, &now
    code.extend(with(|kernel| &raw mut kernel.now as usize).to_le_bytes());
    code.extend([0x48, 0x8b, 0x10]); // mov rdx, [rax]
    code.extend([0x48, 0x8d, 0x92]); // lea rdx, [rdx + CLOCK_READING], which keeps the flags
    code.extend((CLOCK_READING as u32).to_le_bytes());
    code.extend([0x48, 0x89, 0x10]); // mov [rax], rdx
    code.extend([0x8b, 0x50, 0x04]); // mov edx, [rax + 4]
    code.extend([0x8b, 0x00]); // mov eax, [rax]
    code.extend(displaced);
    code.extend(jump(
        stub + code.len(),
        site + RDTSC.len() + displaced.len(),
    )?);
    let entry = jump(site, stub)?;
    assert!(stub + code.len() <= STUBS + STUBS_BYTES);
    NEXT_STUB.store(stub + code.len(), Relaxed);
    (stub as *mut u8).copy_from(code.as_ptr(), code.len());
    let page = site & !0xfff;
    assert_eq!(
        libc::mprotect(page as _, site + JUMP_BYTES - page, ANY_ACCESS),
        0
    );
    *(site as *mut [u8; JUMP_BYTES]) = entry;
    Some(())
}

fn jump(from: usize, to: usize) -> Option<[u8; JUMP_BYTES]> {
    let distance = i32::try_from(to as isize - (from + JUMP_BYTES) as isize).ok()?;
    let [a, b, c, d] = distance.to_le_bytes();
    Some([0xe9, a, b, c, d])
}
