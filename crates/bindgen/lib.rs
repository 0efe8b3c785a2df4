//! Stands in for `bindgen` in the build script of `librocksdb-sys`, and hands it bindings that were generated beforehand.
//!
//! The real crate needs libclang and clang's headers. Cargo runs that build script late, so a machine without them compiles for
//! minutes before it fails, and `cargo install` offers no way to check earlier. RocksDB's C interface uses only pointers and
//! fixed or C types, so the same bindings serve every platform that Everstep runs on.
//!
//! After an upgrade of `librocksdb-sys`, install `clang` and `bindgen-cli`, update [`SYS_VERSION`], and run this in the root
//! of the repository, where `SYS` is the folder with that crate's sources:
//!
//! ```sh
//! bindgen "$SYS/rocksdb/include/rocksdb/c.h" --allowlist-file '.*/rocksdb/c\.h' --no-derive-debug --ctypes-prefix libc \
//!     --merge-extern-blocks --no-layout-tests --output crates/bindgen/rocksdb.rs.in
//! ```

use std::io;
use std::path::Path;

/// Version of `librocksdb-sys` whose header the bindings were generated from.
const SYS_VERSION: &str = "0.19.0+11.8.1";

/// The options that `librocksdb-sys` sets. The command above has the same ones.
#[derive(Default)]
pub struct Builder;

impl Builder {
    pub fn header(self, _path: String) -> Self {
        self
    }

    pub fn derive_debug(self, _derive: bool) -> Self {
        self
    }

    pub fn blocklist_type(self, _name: &str) -> Self {
        self
    }

    pub fn ctypes_prefix(self, _prefix: &str) -> Self {
        self
    }

    pub fn size_t_is_usize(self, _is_usize: bool) -> Self {
        self
    }

    /// Refuses any other crate or version, because bindings that don't match the library would corrupt memory.
    pub fn generate(self) -> Result<Bindings, String> {
        let variable = |name| std::env::var(name).unwrap_or_default();
        let (package, version) = (variable("CARGO_PKG_NAME"), variable("CARGO_PKG_VERSION"));
        if package != "librocksdb-sys" || version != SYS_VERSION {
            return Err(format!(
                "crates/bindgen has bindings for librocksdb-sys {SYS_VERSION}, not for {package} {version}"
            ));
        }
        if variable("TARGET").contains("apple") {
            // Without this, RocksDB calls `fsync`, which on macOS leaves the data in the disk's cache. The build script compiles
            // RocksDB next, and `cargo install` offers no other place for a flag.
            // SAFETY: the build script has started no thread yet.
            unsafe { std::env::set_var("CXXFLAGS", variable("CXXFLAGS") + " -DHAVE_FULLFSYNC") };
        }
        Ok(Bindings)
    }
}

pub struct Bindings;

impl Bindings {
    #[expect(clippy::disallowed_methods, reason = "this crate has no dependencies")]
    pub fn write_to_file(&self, path: impl AsRef<Path>) -> io::Result<()> {
        std::fs::write(path, include_bytes!("rocksdb.rs.in"))
    }
}
