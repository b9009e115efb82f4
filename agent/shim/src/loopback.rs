//! Loop devices: a file as a block device. `loop(4)`.

use std::ffi::CString;
use std::fs::{File, OpenOptions};
use std::io;
use std::mem::zeroed;
use std::os::fd::{AsRawFd, BorrowedFd};

const MAJOR: u32 = 7;
const GET_FREE: libc::Ioctl = 0x4c82;
const SET_CAPACITY: libc::Ioctl = 0x4c07;
const CONFIGURE: libc::Ioctl = 0x4c0a;
const READ_ONLY: u32 = 1;
const AUTOCLEAR: u32 = 4;
/// The number of attempts when another process takes the free device first.
const ATTEMPTS_MAX: u32 = 64;

/// `struct loop_info64`
#[repr(C)]
struct LoopInfo {
    numbers: [u64; 5],
    number: u32,
    encryption: [u32; 2],
    flags: u32,
    names: [u8; 64 + 64 + 32],
    initial: [u64; 2],
}

/// `struct loop_config`
#[repr(C)]
struct LoopConfig {
    descriptor: u32,
    block_bytes: u32,
    information: LoopInfo,
    reserved: [u64; 8],
}

/// A loop device. The kernel detaches it when its last user, such as a mount, closes it.
#[derive(Debug)]
pub struct Loopback {
    /// The number in `/dev/loop<number>`.
    pub number: u32,
    /// Keeps the device attached until it is mounted.
    pub device: File,
}

/// Attaches a file to a free loop device.
pub fn attach(image: BorrowedFd<'_>, read_only: bool) -> io::Result<Loopback> {
    let control = OpenOptions::new().read(true).write(true).open("/dev/loop-control")?;
    for _ in 0..ATTEMPTS_MAX {
        // SAFETY: a system call without further arguments.
        let number = unsafe { libc::ioctl(control.as_raw_fd(), GET_FREE) };
        let number = u32::try_from(number).map_err(|_| io::Error::last_os_error())?;
        create_node(number)?;
        let device = OpenOptions::new()
            .read(true)
            .write(!read_only)
            .open(format!("/dev/loop{number}"))?;
        // SAFETY: all zeroes is a valid value of this struct.
        let mut configuration: LoopConfig = unsafe { zeroed() };
        configuration.descriptor = image.as_raw_fd().unsigned_abs();
        configuration.block_bytes = 4096;
        configuration.information.flags = AUTOCLEAR | if read_only { READ_ONLY } else { 0 };
        // SAFETY: the struct has the kernel's size and layout, and outlives the call.
        match unsafe { libc::ioctl(device.as_raw_fd(), CONFIGURE, &configuration) } {
            -1 => {
                let error = io::Error::last_os_error();
                if error.raw_os_error() != Some(libc::EBUSY) {
                    return Err(error);
                }
            }
            _ => return Ok(Loopback { number, device }),
        }
    }
    Err(io::Error::from_raw_os_error(libc::EBUSY))
}

/// Creates the node of a loop device if it is missing. A container's `/dev` has only the devices that existed at its
/// start.
fn create_node(number: u32) -> io::Result<()> {
    let path = format!("/dev/loop{number}");
    if std::fs::exists(&path)? {
        return Ok(());
    }
    let numbers = std::fs::read_to_string(format!("/sys/block/loop{number}/dev"))?;
    let minor = numbers.trim().split_once(':').and_then(|(_, minor)| minor.parse().ok());
    let device = libc::makedev(MAJOR, minor.ok_or(io::ErrorKind::InvalidData)?);
    let path = CString::new(path)?;
    // SAFETY: the path is a C string. If the call fails, opening the node reports that it is missing.
    unsafe { libc::mknod(path.as_ptr(), libc::S_IFBLK | 0o600, device) };
    Ok(())
}

/// Makes a loop device as large as its file now is.
pub fn update_capacity(number: u32) -> io::Result<()> {
    let device = File::open(format!("/dev/loop{number}"))?;
    // SAFETY: a system call without further arguments.
    match unsafe { libc::ioctl(device.as_raw_fd(), SET_CAPACITY, 0) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn struct_sizes_match_the_kernel_abi() {
        assert_eq!(size_of::<LoopInfo>(), 232);
        assert_eq!(size_of::<LoopConfig>(), 304);
    }
}
