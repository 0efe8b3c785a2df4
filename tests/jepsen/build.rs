//! Sets `cfg(fuse)` if this machine can mount a FUSE file system. Otherwise the tests that need one are reported as ignored.

/// Bit of CAP_SYS_ADMIN in a process's capabilities, which mounting needs.
const SYS_ADMIN: u64 = 1 << 21;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(fuse)");
    let status = fs_err::read_to_string("/proc/self/status").unwrap_or_default();
    let capabilities =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("CapEff:")?.trim(), 16).ok());
    if capabilities.is_some_and(|bits| bits & SYS_ADMIN != 0) && fs_err::File::open("/dev/fuse").is_ok() {
        println!("cargo::rustc-cfg=fuse");
    }
}
