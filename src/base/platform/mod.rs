//! What only Linux has, and what stands in for it on other systems. No other code asks which system it runs on.

use std::time::Duration;

#[cfg(target_os = "linux")]
mod linux;
#[cfg(any(test, not(target_os = "linux")))]
#[cfg_attr(target_os = "linux", expect(dead_code, reason = "only tests use it on Linux"))]
mod portable;

#[cfg(target_os = "linux")]
pub use linux::*;
#[cfg(not(target_os = "linux"))]
pub use portable::*;

/// The resources of a process. What the system does not tell is `None`.
#[derive(Debug, Default)]
pub struct Usage {
    /// Of all its threads, since its start.
    pub cpu: Duration,
    pub resident_bytes: u64,
    pub written_bytes: Option<u64>,
    pub threads: Option<u64>,
    pub open_files: Option<u64>,
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn the_portable_forms_say_the_same_of_a_process() -> std::io::Result<()> {
        let script = "echo; read line";
        let mut child = Command::new("sh").args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        std::io::Read::read_exact(child.stdout.as_mut().expect("a pipe"), &mut [0])?;
        let pid = child.id();
        assert_eq!([command_line(pid)?, portable::command_line(pid)?], [0, 0].map(|_| format!("sh -c {script}")));
        let (own, other) = (usage(pid)?, portable::usage(pid)?);
        assert!(other.resident_bytes > 0 && own.resident_bytes.abs_diff(other.resident_bytes) < 1 << 20);
        assert_eq!(own.cpu.as_secs(), other.cpu.as_secs());
        child.wait()?;
        assert!(usage(pid).is_err() && portable::usage(pid).is_err() && portable::command_line(pid).is_err());
        Ok(())
    }

    #[test]
    fn the_times_of_ps_are_read_in_the_forms_of_macos_and_of_posix() {
        let read = ["0:01.25", "61:00.00", "01:02:03", "2-00:00:01", "soon"].map(portable::cpu_time);
        assert_eq!(read, [Some(1.25), Some(3660.0), Some(3723.0), Some(172_801.0), None]);
    }
}
