//! Queries, pauses and destroys domains through direct hypercalls.
//!
//! `xl` can do the same, but running it needs memory, its executable and a responsive xenstore. These calls need none
//! of that and take microseconds. So a guest can be stopped in time on an overloaded node, and domains can be polled
//! cheaply.
#![allow(unsafe_code)] // No crate wraps the ioctl that passes hypercalls to Xen.

use std::fmt;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::str::FromStr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use uuid::Uuid;

use crate::usage::{PAGE_BYTES, Usage};

/// The hypercall device, which works only in the control domain.
pub const DEVICE: &str = "/dev/xen/privcmd";
/// `IOCTL_PRIVCMD_HYPERCALL`: `_IOC(_IOC_NONE, 'P', 0, 48)`.
const PRIVCMD_HYPERCALL: libc::Ioctl = 0x0030_5000;
/// `__HYPERVISOR_domctl`.
const DOMCTL: u64 = 36;

/// The commands of `xen/include/public/domctl.h` used here. Their numbers and arguments, and the flags below, are
/// unchanged since Xen 3.0, but Xen still requires the interface version.
mod command {
    pub const DESTROY: u32 = 2;
    pub const PAUSE: u32 = 3;
    pub const UNPAUSE: u32 = 4;
    pub const GET_INFO: u32 = 5;
}

mod flag {
    pub const DYING: u32 = 1;
    pub const SHUTDOWN: u32 = 1 << 2;
    pub const PAUSED: u32 = 1 << 3;
    /// The position of the shutdown reason, valid with [`SHUTDOWN`].
    pub const REASON_SHIFT: u32 = 16;
}

/// `SHUTDOWN_suspend`: the shutdown reason of a domain that was suspended for saving or migration.
pub const SUSPENDED: u8 = 2;

/// The interface versions to try; Xen 4.17 has 0x15.
const INTERFACES: std::ops::RangeInclusive<u32> = 0x10..=0x2f;
/// Attempts per hypercall. Xen cannot read a buffer whose page the kernel has just migrated.
const ATTEMPTS: usize = 8;

/// The identity of a domain. Its number alone is not enough, because that may be reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DomainId {
    pub number: u16,
    pub uuid: Uuid,
}

/// Formats as `number uuid`. The number comes first, for shell scripts.
impl fmt::Display for DomainId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.number, self.uuid)
    }
}

impl FromStr for DomainId {
    type Err = io::Error;

    fn from_str(text: &str) -> io::Result<DomainId> {
        let parsed = text
            .trim_end()
            .split_once(' ')
            .and_then(|(number, uuid)| Some(DomainId { number: number.parse().ok()?, uuid: uuid.parse().ok()? }));
        parsed.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("{text:?} names no domain")))
    }
}

/// The state of a domain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Info {
    /// It is being destroyed.
    pub dying: bool,
    /// It is paused by the control domain.
    pub paused: bool,
    /// Its shutdown reason (`SHUTDOWN_*` in `sched.h`), if it has shut itself down.
    pub shutdown: Option<u8>,
}

impl Info {
    /// Whether it executes nothing and will not resume by itself. A suspended domain resumes after its checkpoint.
    pub fn is_stopped(self) -> bool {
        self.dying || self.paused || self.shutdown.is_some_and(|why| why != SUSPENDED)
    }

    /// Parses `xen_domctl_getdomaininfo`; `None` if it describes another domain.
    fn parse(answer: &[u8; PAYLOAD], domain: DomainId) -> Option<Info> {
        let number = u16::from_ne_bytes([answer[0], answer[1]]);
        let flags = u32::from_ne_bytes([answer[4], answer[5], answer[6], answer[7]]);
        // The UUID's offset differs between releases.
        let is_it = answer[8..].windows(16).any(|bytes| bytes == domain.uuid.as_bytes());
        (number == domain.number && is_it).then(|| Info {
            dying: flags & flag::DYING != 0,
            paused: flags & flag::PAUSED != 0,
            shutdown: (flags & flag::SHUTDOWN != 0).then_some((flags >> flag::REASON_SHIFT) as u8),
        })
    }
}

/// Returns a domain's state, or `None` if it is gone, even if its number has been reused.
pub fn info(domain: DomainId) -> io::Result<Option<Info>> {
    let mut call = Domctl::new(command::GET_INFO, domain.number);
    match call.execute() {
        // For an unused number Xen returns the next domain.
        Ok(()) => Ok(Info::parse(&call.payload, domain)),
        Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns a domain's memory in MiB, rounded up, if Xen reports it.
pub fn memory_mib(domain: DomainId) -> Option<u64> {
    usage(domain).map(|usage| usage.resident_bytes.div_ceil(1 << 20))
}

/// Returns a domain's usage, if Xen reports it.
pub fn usage(domain: DomainId) -> Option<Usage> {
    let mut call = Domctl::new(command::GET_INFO, domain.number);
    call.execute().ok()?;
    let is_stopped = Info::parse(&call.payload, domain)?.is_stopped();
    let field = |offset: usize| call.payload[offset..].first_chunk().copied().map(u64::from_ne_bytes);
    let (tot_pages, cpu_time) = (field(8)?, field(56)?);
    Some(Usage { cpu: Duration::from_nanos(cpu_time), resident_bytes: tot_pages * PAGE_BYTES, is_stopped })
}

/// Pauses a domain. Pauses are counted, and each needs its own [`unpause`].
pub fn pause(domain: DomainId) -> io::Result<()> {
    command(domain, command::PAUSE)
}

/// Undoes one [`pause`].
pub fn unpause(domain: DomainId) -> io::Result<()> {
    command(domain, command::UNPAUSE)
}

/// Destroys a domain. Blocks while its memory is freed, which takes seconds for a large one. The toolstack's state
/// remains until `xl destroy`.
pub fn destroy(domain: DomainId) -> io::Result<()> {
    command(domain, command::DESTROY)
}

/// Executes a command on a domain. Succeeds if the domain is gone.
fn command(domain: DomainId, command: u32) -> io::Result<()> {
    if info(domain)?.is_none() {
        return Ok(());
    }
    match Domctl::new(command, domain.number).execute() {
        Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Ok(()),
        outcome => outcome,
    }
}

/// Checks that hypercalls work.
pub fn check() -> io::Result<()> {
    // Query the control domain, which always exists.
    Domctl::new(command::GET_INFO, 0).execute()
}

const PAYLOAD: usize = 496;

/// `struct xen_domctl`, with a larger payload than current releases use.
#[repr(C, align(16))]
struct Domctl {
    command: u32,
    interface: u32,
    domain: u16,
    padding: [u16; 3],
    payload: [u8; PAYLOAD],
}

/// `struct privcmd_hypercall`.
#[repr(C)]
struct Hypercall {
    operation: u64,
    arguments: [u64; 5],
}

impl Domctl {
    fn new(command: u32, domain: u16) -> Domctl {
        Domctl { command, interface: 0, domain, padding: [0; 3], payload: [0; PAYLOAD] }
    }

    fn execute(&mut self) -> io::Result<()> {
        static INTERFACE: AtomicU32 = AtomicU32::new(0);
        let known = INTERFACE.load(Ordering::Relaxed);
        if known != 0 {
            self.interface = known;
            return self.call();
        }
        for interface in INTERFACES {
            self.interface = interface;
            match self.call() {
                // Wrong interface version; the call had no effect.
                Err(error) if error.raw_os_error() == Some(libc::EACCES) => {}
                outcome => {
                    INTERFACE.store(interface, Ordering::Relaxed);
                    return outcome;
                }
            }
        }
        Err(io::Error::new(io::ErrorKind::Unsupported, "this Xen release has an unsupported domctl interface version"))
    }

    fn call(&mut self) -> io::Result<()> {
        let device = device()?;
        let mut attempts = 0;
        loop {
            let hypercall = Hypercall { operation: DOMCTL, arguments: [&raw mut *self as u64, 0, 0, 0, 0] };
            // SAFETY: the kernel reads `hypercall`; Xen reads and writes `self`, which is at least as long as its structure
            // and borrowed for us alone. None of the commands above has a pointer in its payload.
            let done = unsafe { libc::ioctl(device.as_raw_fd(), PRIVCMD_HYPERCALL, &raw const hypercall) };
            if done >= 0 {
                return Ok(());
            }
            let error = io::Error::last_os_error();
            attempts += 1;
            if error.raw_os_error() != Some(libc::EFAULT) || attempts == ATTEMPTS {
                return Err(error);
            }
            // Touch the page to fault it back in. SAFETY: this rewrites the field with the value that it has.
            unsafe { std::ptr::write_volatile(&raw mut self.padding, [0; 3]) };
        }
    }
}

/// Returns the device, which is opened once so that later calls need no path lookup.
fn device() -> io::Result<&'static File> {
    static OPEN: OnceLock<File> = OnceLock::new();
    if let Some(device) = OPEN.get() {
        return Ok(device);
    }
    let device = File::options().read(true).write(true).open(DEVICE)?;
    Ok(OPEN.get_or_init(|| device))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Xen 4.17's reply for domain 1, created and still paused.
    const PAUSED: &str = "010000000800ffff00800000000000000081000000000000000000000000000000000000000000000000000000000000\
                          f570050000000000000000000000000001000000000000000000000011111111222233334444555555555555000000002800";

    fn answer(flags: u32) -> [u8; PAYLOAD] {
        let mut answer = [0; PAYLOAD];
        for (byte, pair) in answer.iter_mut().zip(PAUSED.as_bytes().chunks(2)) {
            *byte = u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
        }
        answer[4..8].copy_from_slice(&flags.to_ne_bytes());
        answer
    }

    fn domain() -> DomainId {
        "1 11111111-2222-3333-4444-555555555555\n".parse().unwrap()
    }

    #[test]
    fn xens_answer_is_read() {
        let read = |flags| Info::parse(&answer(flags), domain()).unwrap();
        assert_eq!(read(0xffff_0008), Info { dying: false, paused: true, shutdown: None });
        assert_eq!(read(0xffff_0010), Info { dying: false, paused: false, shutdown: None });
        assert!(!read(0xffff_0010).is_stopped());
        assert_eq!(read(0x0003_0014).shutdown, Some(3));
        assert!(read(0x0000_0005).is_stopped());
    }

    #[test]
    fn another_domain_with_the_same_number_is_not_it() {
        let other = DomainId { uuid: Uuid::from_u128(1), ..domain() };
        assert_eq!(Info::parse(&answer(0), other), None);
        assert_eq!(Info::parse(&answer(0), DomainId { number: 2, ..domain() }), None);
    }

    #[test]
    fn a_domains_name_is_read_as_it_is_written() {
        assert_eq!(domain().to_string().parse::<DomainId>().unwrap(), domain());
        assert!("1".parse::<DomainId>().is_err() && "x y".parse::<DomainId>().is_err());
    }
}
